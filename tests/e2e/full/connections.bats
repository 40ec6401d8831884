#!/usr/bin/env bats
# Idle connections through planned moves. node-a is the active gateway and node-b the standby.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

KINDS=(download=2 ipv6=2 remapped=2 balanced=24 forwarded=2 udp=2)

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
  for node in node-a node-b; do
    eventually 30 "$node has closed its port" output_is '' guest-exec -n $node 'ss -Hltn sport 9479'
  done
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

@test "without the field, a park ends every connection" {
  defer set_transfer true
  set_transfer false
  flush_standby
  open_connections "${KINDS[@]}"

  defer ovn-chassis unpark node-a
  move park '^node/node-a parked$'

  assert_output 'no connection works' "${KINDS[*]/=/=0/}" connections check 20
}

@test "a firewall between the gateways does not stop a park, and the return saves the connections" {
  defer guest-exec -n node-a 'nft delete table firewall'
  guest-exec -n node-a \
    'nft "table firewall { chain input { type filter hook input priority 0; tcp dport 9479 drop; }; }"'
  open_connections download=2 remapped=2
  start_flows 'north-south:vm3>outside'

  move park 'transferred 0 connections, incomplete for [0-9]+ routers?; Unreachable from node-a to node-b: allow TCP'
  move unpark 'transferred [1-9]'

  assert_loss "north-south=$MAX_PLANNED_LOSS"
  assert_connections_work
}
