#!/usr/bin/env bats
# Open vSwitch before 3.5.3 can lose its meters in a crash.
#
# lab: LAB_OVS_SUITE=trixie

source "$BATS_TEST_DIRNAME/../helpers.bash"

setup_file() {
  install-operator
  set_roles 'node-a node-b node-c' ''
  create_topology
}

@test "lost meters are reported, and the remedy restores them" {
  max_meters() {
    guest-exec -n node-c 'ovs-ofctl -O OpenFlow15 meter-features br-int' | grep -o 'max_meter:[0-9]*'
  }
  assert_output_matches 'the version' ' 3\.5\.0' \
    k exec "$(pod_on node-c ovs)" -c ovs-vswitchd -- ovs-appctl version
  # The meters of br-ex are in the same datapath, and ovn-controller leaves them alone.
  # shellcheck disable=SC2016 # expanded on the node
  guest-exec -n node-c 'for id in $(seq 1100); do
    ovs-ofctl -O OpenFlow15 add-meter br-ex meter=$id,kbps,band=type=drop,rate=1000 || exit; done'

  guest-exec "kill -9 $(daemon_pids node-c ovs-vswitchd)"
  eventually 120 'the loss is reported' \
    output_matches '^False .*has no meters.*exit --cleanup' node_condition node-c ChecksPassed
  assert_output 'it is real' max_meter:0 max_meters

  k exec "$(pod_on node-c ovs)" -c ovs-vswitchd -- ovs-appctl exit --cleanup
  eventually 180 'the meters are back' output_matches 'max_meter:[1-9]' max_meters
  eventually 60 'the report ends' output_matches '^True' node_condition node-c ChecksPassed
  eventually 120 'vm3 reaches vm1' can_reach vm3 vm1
}
