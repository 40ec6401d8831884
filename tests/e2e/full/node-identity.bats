#!/usr/bin/env bats
# The admission policy that keeps a node's own identity from writing our labels and annotations.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

setup_file() {
  install_controller
  print_example | kubectl apply -f -
  set_roles node-a ''
}

# patch_as_node_c NAME[/status] BODY: prints the response.
patch_as_node_c() {
  lab_curl --cert "$LAB/pki/node-c.crt" --key "$LAB/pki/node-c.key" -X PATCH -d "$2" \
    -H 'Content-Type: application/merge-patch+json' "https://$LAB_HOST/api/v1/nodes/$1"
}

# response_kind COMMAND...: prints the kind of the Kubernetes object that COMMAND prints as JSON.
response_kind() { "$@" | jq -r .kind; }

node_field() { kubectl get node node-c -o jsonpath="$1"; }
chassis_label() { node_field '{.metadata.labels.openstack\.c5c3\.io/chassis}'; }
heartbeat_time() { node_field '{.status.conditions[?(@.type=="Ready")].lastHeartbeatTime}'; }
lease_time() { kubectl -n kube-node-lease get lease node-c -o jsonpath='{.spec.renewTime}'; }
node_ready() { kubectl wait --for=condition=Ready node/node-c --timeout=1s; }

# register_with [--node-labels=LABELS]: restarts the kubelet of node-c with this flag.
register_with() {
  KUBELET_LABELS=${1-}
  restart_kubelet node-c "$KUBELET_LABELS"
}

restore_kubelet() {
  if [ -n "${KUBELET_LABELS-}" ]; then
    register_with
  fi
}

@test "node cannot change its own role" {
  for path in node-c node-c/status; do
    assert_output_matches "nodes/$path rejects our label" \
      'may not write its label openstack.c5c3.io/chassis' \
      patch_as_node_c $path '{"metadata": {"labels": {"openstack.c5c3.io/chassis": "true"}}}'
    assert_output_matches "nodes/$path rejects our annotation" \
      'may not write its annotation ovn.openstack.c5c3.io/system-id' \
      patch_as_node_c $path \
      '{"metadata": {"annotations": {"ovn.openstack.c5c3.io/system-id": "x"}}}'
    assert_output "nodes/$path accepts other annotations" Node \
      response_kind patch_as_node_c $path '{"metadata": {"annotations": {"example.com/own": "1"}}}'
  done

  # The policy does not get in the kubelet's way: it renews its lease, registers with
  # --node-labels, and restarts without them.
  before=$(lease_time)
  eventually 60 'the lease is renewed' output_differs "$before" lease_time

  kubectl delete node node-c
  defer restore_kubelet
  register_with "--node-labels=$CHASSIS_LABEL=true"
  eventually 120 'node-c registers' node_ready
  assert_output 'node-c has the chassis label' true chassis_label
  eventually 180 'node-c joins' nodes_ready 2

  before=$(heartbeat_time)
  register_with
  eventually 120 'the node status is updated' output_differs "$before" heartbeat_time
  eventually 60 'node-c is Ready' node_ready
  assert_output 'node-c keeps the chassis label' true chassis_label
}
