#!/usr/bin/env bats
# What an agent can do with the node-bound token that the kubelet gave it.

source "$BATS_TEST_DIRNAME/helpers.bash"

kubectl_as_agent() {
  ip netns exec "$LAB_NETNS" "$LAB_BIN/kubectl" --kubeconfig /dev/null -n "$NAMESPACE" \
    --server "https://$LAB_HOST" --certificate-authority "$LAB/pki/ca.crt" --token "$token" "$@"
}

# patch_as_agent NAME[/status] BODY: prints the response. Uses curl because kubectl reads a
# subresource before it patches it, which the agent may not do.
patch_as_agent() {
  local api=https://$LAB_HOST/apis/ovn.openstack.c5c3.io/v1alpha1
  lab_curl -H "Authorization: Bearer $token" -H 'Content-Type: application/merge-patch+json' \
    -X PATCH -d "$2" "$api/namespaces/$NAMESPACE/ovnchassisnodes/$1"
}

@test "agent writes only its own status" {
  set_roles 'node-a node-b node-c' ''
  pod=$(pod_on node-a ovs | cut -d' ' -f1)
  token=$(k exec "$pod" -c agent -- cat /var/run/secrets/kubernetes.io/serviceaccount/token)
  patch='{"status":{"appliedHash":"0000000000000000"}}'

  assert_output 'it can read its OVNChassisNode' node-a \
    kubectl_as_agent get ocn node-a -o jsonpath='{.metadata.name}'
  assert_output 'it can write its status' OVNChassisNode \
    response_kind patch_as_agent node-a/status "$patch"

  assert_output_matches "it cannot write another node's status" \
    'the agent of node node-a may not write' \
    patch_as_agent node-b/status "$patch"
  assert_output_matches 'it cannot write status.drain' \
    "status.drain is the controller's" \
    patch_as_agent node-a/status '{"status":{"drain":{"phase":"Evacuated","remainingBindings":7}}}'
  assert_output_matches 'it cannot write its spec' 'cannot patch resource' \
    patch_as_agent node-a '{"spec":{"leaving":true}}'

  for resource in secrets nodes ovnchassis; do
    if response=$(kubectl_as_agent get $resource 2>&1); then
      fail "it can list $resource: $response"
    fi
    assert_matches "it cannot list $resource" '[Ff]orbidden|denied' "$response"
  done
}
