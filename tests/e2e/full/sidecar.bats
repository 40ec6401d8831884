#!/usr/bin/env bats
# The example in manifests/sidecar. The drain comes last, as it removes node-a.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

setup_file() {
  install_daemons
  set_roles 'node-a node-b node-c' 'node-a node-b'
  create_topology
  ensure_gateways node-a:30 node-b:20
}

@test "deleted pod keeps its Chassis row" {
  row=$(chassis_uuid node-c)

  delete_pods node-c

  assert_output 'the row is the same' "$row" chassis_uuid node-c
  eventually 60 'vm3 reaches vm2' can_reach vm3 vm2
}

@test "park keeps traffic flowing" {
  assert_park_keeps_traffic
}

@test "uplink failure moves traffic away and back" {
  assert_fails_over set_carrier "$MAX_FAILOVER_LOSS"
}

@test "drain by the guide keeps traffic flowing" {
  assert_drain_keeps_traffic
}
