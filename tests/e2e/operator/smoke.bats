#!/usr/bin/env bats
# The short test of the operator on real nodes: a restart and the guide's drain, under traffic.
# node-a is the active gateway and node-b the standby. The drain comes last, as it removes node-a.

source "$BATS_TEST_DIRNAME/../helpers.bash"
source "$BATS_TEST_DIRNAME/../guide.bash"

setup_file() { deploy_for_guide; }

@test "restart of Open vSwitch keeps traffic flowing" {
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside' 'ping-only:vm2>vm3'
  open_connections download=2 remapped=2

  restart_daemonsets ovs

  assert_connections_work
  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS" "ping-only=$MAX_ARP_LOSS"
}

@test "drain by the guide keeps traffic flowing" {
  assert_guide_works
}
