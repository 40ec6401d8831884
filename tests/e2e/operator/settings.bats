#!/usr/bin/env bats
# Settings that the operator rolls out to the nodes, good and bad. node-a is the active gateway and
# node-b the standby.

source "$BATS_TEST_DIRNAME/../helpers.bash"

# BFD detects a failure after 10 s.
setup_file() { BFD_MULT=10 deploy_nodes; }

# ovn_remote NODE
ovn_remote() {
  guest-exec -n "$1" 'ovs-vsctl --timeout=10 get open_vswitch . external_ids:ovn-remote'
}

hostnames() { sbctl --bare --columns=hostname list Chassis | sort | xargs; }

# chassis_mac NODE: prints the node's address on physnet1, as the other chassis see it.
chassis_mac() {
  sbctl get Chassis "$(chassis_uuid "$1")" other_config:ovn-chassis-mac-mappings |
    grep -oE '(:[0-9a-f]{2}){6}' | cut -c2-
}

# create_vlan_network TAG NODE: connects NODE (192.168.TAG.2) to the router `vlans` through a VLAN.
create_vlan_network() {
  local switch=vlan$1
  nbctl ls-add "$switch" \
    -- lsp-add "$switch" "$switch-localnet" -- lsp-set-type "$switch-localnet" localnet \
    -- lsp-set-addresses "$switch-localnet" unknown \
    -- lsp-set-options "$switch-localnet" network_name=physnet1 \
    -- set Logical_Switch_Port "$switch-localnet" "tag_request=$1" \
    -- lrp-add vlans "$switch-gateway" "02:00:00:00:$1:01" "192.168.$1.1/24" \
    -- lsp-add "$switch" "$switch-router" -- lsp-set-type "$switch-router" router \
    -- lsp-set-addresses "$switch-router" router \
    -- lsp-set-options "$switch-router" "router-port=$switch-gateway"
  create_host_port "$2" "$switch" "02:00:00:00:$1:02" "192.168.$1.2"
  guest-exec -n "$2" "ip route add 192.168.40.0/22 via 192.168.$1.1"
}

@test "VLAN tenant networks are routed" {
  defer force_settings '{"generateChassisMACs": null}'
  force_settings '{"generateChassisMACs": true}'
  for node in node-a node-b; do
    eventually 60 "$node has a chassis MAC" output_matches . chassis_mac $node
  done
  defer delete_host_ports
  defer nbctl --if-exists lr-del vlans -- --if-exists ls-del vlan41 -- --if-exists ls-del vlan42
  nbctl lr-add vlans
  create_vlan_network 41 node-a
  create_vlan_network 42 node-b

  eventually 60 'node-a reaches node-b' guest-exec -n node-a 'busybox ping -c 1 -W 1 192.168.42.2'

  for node in node-a node-b; do
    mac=$(chassis_mac $node)
    assert_output_matches "the switch has learned the chassis MAC of $node" \
      "^$mac dev $(switch_port $node) " guest-exec 'bridge fdb show br provider'
  done
}

@test "bad settings stop at one node" {
  start_with_two_gateways
  remote=$(ovn_remote node-a)
  defer stop_empty_southbound
  start_empty_southbound
  start_settings_watch
  defer stop_settings_watch

  defer patch_chassis "$(southbound_for_nodes)"
  patch_chassis "$(southbound_for_nodes "$EMPTY_SOUTHBOUND")"

  eventually 150 'the rollout fails' \
    output_matches '^False SettingsFailed' chassis_condition RolloutReady
  canary=$(nodes_that_received "$EMPTY_SOUTHBOUND")
  assert_matches "one node has received the address: $canary" '^node-[abc]$' "$canary"
  assert_output 'it has reverted' "$remote" ovn_remote "$canary"
  assert_output_matches 'Ready is False' '^False' chassis_condition Ready
  cause="$canary.*(OpenFlow rules|BFD|patch port)"
  assert_output_matches 'the condition names the node and the symptom' "$cause" \
    chassis_condition RolloutReady
  assert_output_matches 'so does the status command' "$cause" failing_status
  eventually 60 'vm1 reaches vm2' can_reach vm1 vm2
  eventually 60 'vm2 reaches vm3' can_reach vm2 vm3
  wait_for_north_south

  patch_chassis "$(southbound_for_nodes)"
  eventually 60 'correcting the spec is enough' rollout_is_complete
  assert_output 'no other node has received the address' "$canary" \
    nodes_that_received "$EMPTY_SOUTHBOUND"

  # No node loses a physical network that is in use.
  mapping=$(bridge_mapping physnet1 br-ex "$UPLINK")
  defer patch_chassis "$mapping"
  patch_chassis "$(bridge_mapping phsynet1 br-ex "$UPLINK")"
  eventually 60 'the misspelled network is blocked' \
    output_matches '^False NetworkInUse: .*physnet1' chassis_condition RolloutReady
  wait_for_north_south
  patch_chassis "$mapping"
  wait_for_recovery
  assert_output 'no node has received it' '' nodes_that_received phsynet1
}

@test "wrong hostname is reverted" {
  for pair in vm1:node-a vm2:node-b vm3:node-c; do
    defer nbctl remove Logical_Switch_Port "bench-${pair%:*}" options requested-chassis
    nbctl set Logical_Switch_Port "bench-${pair%:*}" "options:requested-chassis=${pair#*:}"
  done

  defer patch_chassis '{"hostnameTemplate": null}'
  patch_chassis '{"hostnameTemplate": "{nodeName}.wrong"}'
  eventually 150 'the rollout fails' \
    output_matches '^False SettingsFailed' chassis_condition RolloutReady
  eventually 60 'vm1 reaches vm2' can_reach vm1 vm2
  eventually 60 'vm2 reaches vm3' can_reach vm2 vm3

  patch_chassis '{"hostnameTemplate": null}'
  eventually 60 'correcting the spec is enough' rollout_is_complete
}

# A gateway gets the hostname first and proves it, because only the compute node has a port that
# requests its chassis by name.
@test "wrong hostname is reverted in a late wave" {
  start_with_two_gateways
  defer nbctl remove Logical_Switch_Port bench-vm3 options requested-chassis
  nbctl set Logical_Switch_Port bench-vm3 options:requested-chassis=node-c

  defer patch_chassis '{"hostnameTemplate": null}'
  patch_chassis '{"hostnameTemplate": "{nodeName}.wrong"}'
  eventually 300 'the rollout fails on the compute node' \
    output_matches '^False SettingsFailed: .*failed on node node-c' chassis_condition RolloutReady
  eventually 60 'vm3 reaches vm1' can_reach vm3 vm1
  wait_for_north_south
  assert_output_matches 'a gateway keeps the revision' 'node-[ab]\.wrong.* node-c$' hostnames

  patch_chassis '{"hostnameTemplate": null}'
  eventually 300 'correcting the spec is enough' rollout_is_complete
  assert_output 'all nodes have their names again' 'node-a node-b node-c' hostnames
  wait_for_north_south
}
