#!/usr/bin/env bats
# North-south traffic when uplinks, tunnels or gateways fail. The tests share one topology, in
# which node-a is the active gateway and node-b the standby.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

# BFD detects a failure after 10 s.
setup_file() { BFD_MULT=10 deploy_nodes; }

# agent_metrics NODE: connects to the node's address from outside the guest.
agent_metrics() { lab_curl --fail "http://$(node_address "$1"):9478/metrics"; }

# block_tunnels NODE: drops Geneve packets in both directions.
block_tunnels() {
  # shellcheck disable=SC2016 # expanded on the node
  guest-exec -n "$1" '
    set -e
    modprobe --all sch_ingress cls_u32 act_gact
    tc qdisc add dev eth0 clsact
    for direction in ingress egress; do
      tc filter add dev eth0 $direction protocol ip u32 \
        match ip protocol 17 0xff match ip dport 6081 0xffff action drop
    done'
}

unblock_tunnels() { guest-exec -n "$1" 'tc qdisc del dev eth0 clsact 2>/dev/null || true'; }

@test "agent exports the state of its uplink" {
  start_with_two_gateways

  eventually 60 'the uplink is up' \
    output_matches '^ovn_chassis_agent_uplink_up[^ ]* 1' agent_metrics node-a
}

@test "gateway without tunnels is no successor" {
  start_with_two_gateways
  eventually 60 'node-b is the successor' \
    output_matches "^$GATEWAY_PORT +node-a +node-b" ovn-chassis ports

  defer unblock_tunnels node-b
  block_tunnels node-b

  eventually 90 'node-b reports its tunnels' \
    output_matches '^False BFDSessionsDown' node_condition node-b TunnelsReady
  eventually 60 'the port has no successor' \
    output_matches "^$GATEWAY_PORT +node-a +<none>" ovn-chassis ports
  for node in node-a node-c; do
    assert_output_matches "$node is not blamed" '^True' node_condition $node TunnelsReady
  done
  wait_for_north_south

  unblock_tunnels node-b
  eventually 90 'all nodes are ready' nodes_ready 3
}

@test "failures of single tunnels are only reported" {
  start_with_two_gateways
  active=$(chassis_uuid node-a)
  route="blackhole $(node_address node-c)/32"

  defer sbctl --if-exists chassis-del odd
  sbctl chassis-add odd geneve 10.0.2.999
  defer guest-exec -n node-a "ip route del $route 2>/dev/null || true"
  guest-exec -n node-a "ip route add $route"

  for failure in 'between node-a and node-c is down' 'node-b cannot create its tunnel to odd'; do
    eventually 240 "the condition says: $failure" \
      output_matches "^False TunnelFailed: .*$failure" chassis_condition TunnelsReady
    assert_output_matches 'the status says so too' "$failure" failing_status
  done
  assert_output 'all nodes are ready' 3 chassis_field '{.status.numberReady}'
  assert_output 'node-a still hosts the port' "$active" active_chassis
  assert_output 'the compute node lists no peers' '' \
    k get ocn node-c -o jsonpath='{.status.unreachablePeers}'

  # This is the remedy in docs/troubleshooting.md.
  ovn-chassis park node-a
  assert_output 'node-b hosts the port' "$(chassis_uuid node-b)" active_chassis
  wait_for_north_south

  guest-exec -n node-a "ip route del $route"
  sbctl chassis-del odd
  eventually 90 'all nodes are ready' nodes_ready 3
  ovn-chassis unpark node-a
  wait_for_north_south
}

@test "gateway without an uplink is reported and is no successor" {
  start_with_two_gateways
  standby=$(chassis_uuid node-b)

  defer set_carrier node-a up
  set_carrier node-a down

  eventually 60 'node-b hosts the port' output_is "$standby" active_chassis
  wait_for_north_south
  eventually 30 'node-a reports its uplink' \
    output_matches "^False UplinkDown: .*$UPLINK" node_condition node-a UplinksReady
  eventually 30 'the status names the node and the cause' \
    output_matches "node-a.*(UplinkDown|$UPLINK)" failing_status
  has_gateway_option node-a

  # node-a is now a standby without an uplink, so parking node-b must not move the port.
  defer kubectl annotate node node-b "$PARK_ANNOTATION-"
  if output=$(ovn-chassis park node-b --timeout=30s 2>&1); then
    fail "park succeeded without a successor: $output"
  fi
  assert_matches "park names the node: $output" node/node-b "$output"
  assert_output 'node-b still hosts the port' "$standby" active_chassis
  wait_for_north_south
  kubectl annotate node node-b "$PARK_ANNOTATION-"

  set_carrier node-a up
  wait_for_recovery
  wait_for_north_south
}

@test "ports leave a gateway whose switch stops forwarding" {
  start_with_two_gateways
  active=$(chassis_uuid node-a)

  # A router that answers nobody is no reason to move.
  defer guest-exec 'ip link set upstream up'
  guest-exec 'ip link set upstream down'
  eventually 60 'the probe is ignored' \
    output_matches '^False ProbeUnanswered' chassis_condition GatewaysReady
  guest-exec 'ip link set upstream up'
  eventually 60 'both gateways are answered' output_is 'Answered Answered' \
    k get ocn node-a node-b -o jsonpath='{.items[*].status.probes[0].state}'
  assert_output 'node-a still hosts the port' "$active" active_chassis

  defer set_forwarding node-a up
  set_forwarding node-a down
  eventually 60 'node-b hosts the port' output_is "$(chassis_uuid node-b)" active_chassis
  wait_for_north_south
  eventually 30 'the status names the node and the cause' \
    output_matches "node-a.*$UPSTREAM_ROUTER does not answer" failing_status

  set_forwarding node-a up
  eventually 300 'the port is back' output_is "$active" active_chassis
  wait_for_north_south
}

@test "selector typo disconnects nobody" {
  local correct="{\"nodeSelector\": {\"$CHASSIS_LABEL\": \"true\"}}"
  start_with_two_gateways

  defer patch_chassis "$correct"
  patch_chassis "${correct/true/ture}"
  eventually 30 'the removal of all three nodes is blocked' \
    output_matches '^False RemovalBlocked: keeping 3 nodes' chassis_condition NodesReady
  wait_for_north_south
  eventually 60 'vm3 reaches vm1' can_reach vm3 vm1

  patch_chassis "$correct"
  wait_for_recovery
}

@test "failed network that no port uses is only reported" {
  start_with_two_gateways
  active=$(chassis_uuid node-a)
  mappings=$(k get ovnchassis "$CHASSIS" -o json | jq -c '.spec | {bridgeMappings}')
  for node in $LAB_NODES; do
    guest-exec "ip link add spare-$node up type veth peer name eth2 netns $node"
    guest-exec -n "$node" 'ip link set eth2 up && ovs-vsctl --timeout=20 add-br br-2 \
      -- add-port br-2 eth2 \
      -- set Open_vSwitch . external_ids:ovn-bridge-mappings=physnet1:br-ex,physnet2:br-2'
  done
  patch_chassis "$(jq -c '.bridgeMappings += [{physicalNetwork: "physnet2", bridge: "br-2"}]' \
    <<<"$mappings")"
  defer patch_chassis "$mappings"
  for node in node-a node-b; do
    eventually 120 "$node has the network" \
      output_matches '^True UplinksUp: .*physnet2' node_condition $node UplinksReady
  done
  wait_for_recovery

  for node in node-a node-b; do
    guest-exec "ip link set spare-$node down"
    eventually 60 'the status names the node and the network' \
      output_matches "$node: UplinkDown: physical network physnet2" failing_status
    wait_for_north_south
    assert_output 'node-a still hosts the port' "$active" active_chassis
  done

  ovn-chassis park node-a
  assert_output 'node-b hosts the port' "$(chassis_uuid node-b)" active_chassis
  wait_for_north_south
  ovn-chassis unpark node-a
  assert_output 'the port is back' "$active" active_chassis
  wait_for_north_south
}
