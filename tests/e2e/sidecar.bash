# Fixtures for sidecar mode, and what both of its examples have to pass. node-a is the active gateway
# and node-b the standby.

source "$(dirname "${BASH_SOURCE[0]}")/helpers.bash"
source "$REPO/benches/packet-loss/strategies/sidecar.bash"

# pod_field NODE JSONPATH
pod_field() { get_pods --field-selector "spec.nodeName=$1" -o jsonpath="{.items[*]$2}"; }

assert_park_keeps_traffic() {
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'
  open_connections download=2 remapped=2

  ovn-chassis park node-a
  assert_connections_work
  connections open download=2 remapped=2
  assert_output 'node-b hosts the port' "$(chassis_uuid node-b)" active_chassis
  ovn-chassis unpark node-a
  wait_for_recovery

  assert_connections_work
  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
}

# assert_fails_over set_carrier|set_forwarding MAX_LOST
assert_fails_over() {
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'

  defer "$1" node-a up
  "$1" node-a down
  eventually 60 'node-b hosts the port' output_is "$(chassis_uuid node-b)" active_chassis
  eventually 60 'vm3 reaches the provider network without node-a' can_reach vm3 outside
  "$1" node-a up
  wait_for_recovery

  assert_loss east-west=0 "north-south=$2"
}
