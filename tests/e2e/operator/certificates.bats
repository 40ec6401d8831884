#!/usr/bin/env bats
# Per-node certificates, set up as described in docs/operator/security.md.

source "$BATS_TEST_DIRNAME/../helpers.bash"

# The Southbound port on which clients get the RBAC role ovn-controller.
NODE_PORT=16642

setup_file() {
  build-cert-manager
  install-operator
  set_roles 'node-a node-b' ''
}

southbound_appctl() {
  local socket
  for socket in "$LAB"/central/sb*.ctl; do
    ovs-appctl -t "$socket" "$@"
  done
}

# Creates a CA for the nodes that only the Southbound database trusts.
create_node_ca() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 \
    -subj /CN=ovn-nodes -keyout "$LAB/nodes-ca.key" -out "$LAB/nodes-ca.crt" \
    -addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,keyCertSign,cRLSign \
    2>/dev/null
  cat "$LAB/nodes-ca.crt" >>"$LAB/central/sb-ca.crt"
}

start_cert_manager() {
  kubectl apply --server-side -f "$(dirname "$LAB_CERT_MANAGER")/crds"
  eventually 60 'the CRDs are established' kubectl wait --for=condition=established \
    crd/issuers.cert-manager.io crd/certificaterequests.cert-manager.io
  in_background cert-manager env KUBECONFIG="$LAB/pki/admin.kubeconfig" "$LAB_CERT_MANAGER"
}

create_issuer() {
  k create secret tls ovn-nodes --cert="$LAB/nodes-ca.crt" --key="$LAB/nodes-ca.key"
  k apply -f - <<'YAML'
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: ovn-nodes}
spec: {ca: {secretName: ovn-nodes}}
YAML
}

pods_use_node_certificates() {
  k get pods -l app.kubernetes.io/component=ovn-controller -o json | jq -e '.items
    | length == 2 and all(any(.spec.containers[].env[]; .name == "OVN_CHASSIS_CERTIFICATE_DIR"))'
}

both_nodes_connected() {
  local connections
  connections=$(ip netns exec "$LAB_NETNS" ss -Htn state established sport = :$NODE_PORT) || return
  echo "$connections"
  [ "$(grep -c . <<<"$connections")" -ge 2 ]
}

key_checksum() { guest-exec -n "$1" 'sha256sum /run/ovn-chassis/tls/tls.key'; }

# Counts the chassis that have caught up with the Northbound database.
count_synced_chassis() {
  sbctl --bare --columns=name find Chassis_Private "nb_cfg=$(nbctl get NB_Global . nb_cfg)" | wc -w
}

@test "certificate renewal loses no packets" {
  "$BENCH/topology/install-traffic"
  create_node_ca
  southbound_appctl ovsdb-server/add-remote db:OVN_Southbound,SB_Global,connections
  sbctl set-connection role=ovn-controller pssl:$NODE_PORT
  start_cert_manager
  create_issuer

  patch_chassis '{"nodeCertificates": {"issuerRef": {"name": "ovn-nodes"}}}'
  k wait ocn/node-a ocn/node-b --for=condition=CertificateReady --timeout=60s
  eventually 240 'both nodes use their own certificate' pods_use_node_certificates
  patch_chassis "$(southbound_for_nodes "$(lab_remotes $NODE_PORT)")"
  eventually 180 'both nodes verify the new address' rollout_is_complete
  eventually 60 'both nodes use the RBAC port' both_nodes_connected
  eventually 60 'both nodes are ready' nodes_ready 2

  create_host_ports
  eventually 60 'node-a reaches node-b' guest-exec -n node-a 'busybox ping -c 1 -W 1 192.168.30.2'
  start_ping node-a 192.168.30.2 10000

  for node in node-a node-b; do
    checksum=$(key_checksum $node)
    # Age the key beyond two thirds of its lifetime, then trigger a reconcile of the agent.
    guest-exec -n $node "touch -d '-61 days' /run/ovn-chassis/tls/tls.key"
    k annotate ocn $node reconcile=now
    eventually 60 "$node has a new key" output_differs "$checksum" key_checksum $node
  done

  # Dropping all connections makes ovn-controller authenticate with the new certificate.
  southbound_appctl ovsdb-server/reconnect
  eventually 60 'both nodes reconnect' both_nodes_connected
  nbctl --wait=sb sync
  eventually 60 'both nodes catch up' output_is 2 count_synced_chassis
  result=$(stop_ping)
  assert_no_loss 100 "$result"
}
