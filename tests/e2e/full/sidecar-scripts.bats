#!/usr/bin/env bats
# The example in manifests/sidecar with hostPID, a liveness probe, and a script that runs
# ovs-vswitchd in the background and cleans up on SIGTERM. It selects the chassis label, and so stops
# before its node is drained. The last test removes node-a.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

SCRIPT="rm -f /run/openvswitch/dead; trap 'ovs-appctl exit --cleanup' TERM"
SCRIPT+='; /usr/share/openvswitch/scripts/ovs-ctl start --no-ovsdb-server --no-mlockall; sleep infinity'
PROBE='{exec: {command: [test, "!", -e, /run/openvswitch/dead]}, timeoutSeconds: 30, failureThreshold: 1}'
EXAMPLE_FILTER="s|^( *)hostNetwork: true|&\n\1hostPID: true|
  s|ovn.openstack.c5c3.io/chassis-owner|$CHASSIS_LABEL|
  s|^( *)args: .ovs-vswitchd.*|\1args: [sh, -c, \"$SCRIPT\"]\n\1livenessProbe: $PROBE|"

setup_file() { deploy_nodes; }

@test "failed liveness probe of a gateway keeps its connections" {
  assert_stop_keeps_traffic guest-exec -n node-a 'touch /run/openvswitch/dead'
  assert_return_keeps_traffic
}

@test "script keeps the flows of a deleted pod" {
  use_static_arp
  start_flows 'east-west:vm3>vm2' 'north-south:vm3>outside'

  delete_pods node-c

  assert_loss east-west=0 north-south=0
}

@test "gateway that loses its chassis label keeps its connections" {
  id=$(system_id node-a)

  assert_stop_keeps_traffic kubectl label node node-a "$CHASSIS_LABEL-"

  eventually 180 'no row of node-a is left' output_is 0 count_rows "$id"
  assert_connections_work
  assert_loss "north-south=$MAX_PLANNED_LOSS"
  assert_clean_stops
}
