#!/usr/bin/env bats
# The short test of the example in manifests/sidecar on real nodes: a rollout, an uplink failure and
# the guide's drain, under traffic. The drain comes last, as it removes node-a.

source "$BATS_TEST_DIRNAME/sidecar.bash"
source "$BATS_TEST_DIRNAME/guide.bash"

# The OVNChassis has nothing but databases, pods and selectors.
EXAMPLE_FILTER=/probe:/d

setup_file() { deploy_for_guide; }

@test "rollout of the sidecar example keeps traffic flowing" {
  use_static_arp
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'
  open_connections download=2 remapped=2

  restart_example

  assert_connections_work
  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
  # The connections would also work again if the port had failed over and back without them.
  assert_output_matches 'the connections were transferred' 'node-a: transferred [1-9]' \
    event_messages ConnectionsTransferred
  assert_clean_stops
  # A node that has lost the rules of its provider bridge still forwards.
  for node in $LAB_NODES; do
    assert_output_matches "$node reports no problem" '^True' node_condition "$node" ChecksPassed
  done
}

@test "uplink failure moves traffic away and back" {
  assert_fails_over set_carrier "$MAX_FAILOVER_LOSS"
}

@test "drain by the guide keeps traffic flowing" {
  assert_guide_works
}
