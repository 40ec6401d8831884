#!/usr/bin/env bats
# Idle connections through planned moves. node-a is the active gateway and node-b the standby.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

KINDS=(download=2 ipv6=2 remapped=2 balanced=24 forwarded=2 udp=2)

# The OVNChassis has nothing but databases, pods and selectors.
EXAMPLE_FILTER=/probe:/d

setup_file() {
  deploy_nodes
  "$BENCH/topology/services"
}

# move park|unpark REGEX: the command must print something like this about the connections.
move() {
  assert_output_matches "$1 reports the connections" "$2" ovn-chassis "$1" node-a
  eventually 60 'vm3 reaches the provider network' can_reach vm3 outside
}

# stall_main_thread PID SECONDS: the other threads of the process keep running. See ptrace(2).
stall_main_thread() {
  guest-exec "timeout $(($2 + 30)) python3 -IS -c '
import ctypes, time
PTRACE_SEIZE, PTRACE_INTERRUPT = 0x4206, 0x4207
for request in PTRACE_SEIZE, PTRACE_INTERRUPT:
    assert ctypes.CDLL(None).ptrace(request, $1, None, None) == 0
time.sleep($2)' >/tmp/stall.log 2>&1 </dev/null &
    echo \$! >/tmp/stall.pid"
}

@test "connections survive repeated parks and returns" {
  open_connections "${KINDS[@]}"

  for command in park unpark park unpark; do
    move $command 'transferred [0-9]{2,} connections'
    assert_connections_work
    # Only the current gateway has seen these.
    connections open "${KINDS[@]}"
  done

  assert_output 'no transfer had a problem' '' \
    k get events --field-selector reason=ConnectionsNotTransferred -o jsonpath='{.items[*].message}'
  assert_output 'the agent listens on the address of its node only' \
    "$(node_address node-a):9478 $(node_address node-a):9479" \
    guest-exec -n node-a "ss -Hltnp | awk '/ovn-chassis/ {print \$4}' | sort | xargs"
}

@test "a gateway whose switch is busy for longer than a restart keeps its port and its connections" {
  flush_standby
  open_connections download=2 remapped=2
  start_flows 'north-south:vm3>outside'

  stall_main_thread "$(daemon_pids node-a ovs-vswitchd)" 160
  eventually 90 'the stall is reported' \
    output_matches '^False NotResponding' node_condition node-a OVSReady
  assert_connections_work
  # shellcheck disable=SC2016 # expanded in the guest
  eventually 200 'the stall has ended' guest-exec '! kill -0 $(cat /tmp/stall.pid)'

  assert_output 'node-a hosts the port' "$(chassis_uuid node-a)" active_chassis
  wait_for_recovery
  assert_output 'it has not failed over' '' k get ocn node-a -o jsonpath='{.status.lifecycle.holdDown}'
  assert_connections_work
  assert_loss "north-south=$MAX_PLANNED_LOSS"
}

@test "with transfers turned off, a park ends every connection" {
  defer set_transfer true
  set_transfer false
  flush_standby
  open_connections "${KINDS[@]}"

  defer ovn-chassis unpark node-a
  move park '^node/node-a parked$'

  assert_output 'no connection works' "${KINDS[*]/=/=0/}" connections check 20
}

@test "a firewall between the gateways shows in status, and blocks a park until it is gone" {
  defer guest-exec -n node-a 'nft delete table firewall'
  guest-exec -n node-a \
    'nft "table firewall { chain input { type filter hook input priority 0; tcp dport 9479 drop; }; }"'
  open_connections download=2 remapped=2
  start_flows 'north-south:vm3>outside'
  cause='Unreachable from node-a to node-b: allow TCP'
  eventually 60 'the cause is reported' output_matches "$cause" chassis_condition GatewaysReady

  defer ovn-chassis unpark node-a
  if refusal=$(ovn-chassis park node-a 2>&1); then
    fail "the park was not blocked: $refusal"
  fi
  assert_matches 'the park names the cause' "connections cannot be copied; $cause" "$refusal"
  assert_connections_work

  guest-exec -n node-a 'nft flush table firewall'
  wait_for_phase node-a Parked
  assert_output 'node-b hosts the port' "$(chassis_uuid node-b)" active_chassis
  assert_connections_work
  assert_loss "north-south=$MAX_PLANNED_LOSS"
}
