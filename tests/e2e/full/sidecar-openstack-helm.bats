#!/usr/bin/env bats
# The example in manifests/sidecar-openstack-helm, beside pods that are shaped like those of the
# charts. The tests build on each other.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

EXAMPLE=sidecar-openstack-helm
# Unlike the charts' databases, those of the lab need a certificate.
EXAMPLE_FILTER='s/^  central:/&\n    clientSecretName: ovn-client/'
CHASSIS=chassis
CHASSIS_LABEL=openvswitch
GATEWAY_LABEL=l3-agent

add_gateway_role() { kubectl label --overwrite node "$1" l3-agent=enabled; }

setup_file() {
  install_controller
  kubectl apply -f "$REPO/manifests/sidecar/secret-rbac.yaml"
  kubectl label nodes --all openvswitch=enabled
  kubectl label nodes node-a node-b l3-agent=enabled
  adapt_manifests "$REPO/tests/e2e/openstack-helm-pods.yaml" | k apply -f -
  k rollout status ds/ovn-controller --timeout=480s
  for node in $LAB_NODES; do
    eventually 120 "$node is registered" output_matches . system_id "$node"
  done

  create_topology
  nbctl lsp-set-options provider network_name=external
  set_gateway_chassis node-a:30 node-b:20
  eventually 90 'node-a hosts the port' gateways_match node-a:30 node-b:20
  eventually 90 'the BFD sessions are up' bfd_sessions_up node-a:30 node-b:20
}

# Prints the PIDs of the daemons, and what the charts have configured.
print_daemons() {
  local node
  guest-exec 'pgrep -x "ovsdb-server|ovs-vswitchd|ovn-controller"'
  for node in $LAB_NODES; do
    guest-exec -n "$node" 'ovs-vsctl --columns=external_ids,other_config,bridges list open'
  done
}

install_example() {
  print_example | kubectl apply -f -
  eventually 360 'all nodes are ready' all_nodes_ready
}

@test "installing and uninstalling restart no daemon and lose no packet" {
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'
  before=$(print_daemons)

  install_example
  assert_output 'nothing has changed' "$before" print_daemons
  uninstall_daemons
  eventually 120 'the agents are gone' \
    output_is '' k get pods -l component=ovn-chassis-agent -o name

  assert_output 'nothing has changed' "$before" print_daemons
  assert_loss east-west=0 north-south=0
}

@test "park keeps traffic flowing" {
  install_example
  assert_park_keeps_traffic
}

@test "support bundle has the state of the nodes" {
  take_bundle
  assert_bundle_is_complete
}

@test "uplink failure moves traffic away and back" {
  assert_fails_over set_carrier "$MAX_FAILOVER_LOSS"
}

@test "unanswered probe moves traffic away and back" {
  # Unlike a lost carrier, missing answers take seconds to detect.
  assert_fails_over set_forwarding $((MAX_FAILOVER_LOSS + 3 * PACKETS_PER_SECOND))
}

@test "drain by the guide keeps traffic flowing" {
  id=$(system_id node-a)
  start_flows 'east-west:vm2>vm3' 'north-south:vm3>outside'

  drain_by_guide node-a

  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
  assert_output 'ovn-controller has stopped' '' daemon_pids node-a ovn-controller
  assert_output 'no row of node-a is left' 0 count_rows "$id"
  assert_output_matches 'the other nodes are ready' '2 of 2 nodes ready' ovn-chassis status
}
