#!/usr/bin/env bats
# The short test of sidecar mode on real nodes: a rollout of the example, with nothing but kubectl.

source "$BATS_TEST_DIRNAME/sidecar.bash"

setup_file() { deploy_example; }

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
}
