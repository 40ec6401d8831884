#!/usr/bin/env bats
# A connection through each thing that Neutron offers a tenant, with the rows that Neutron wrote for
# them: see tests/neutron/record-cloud. node-a is the active gateway and node-b the standby.
#
# lab: LAB_HOST_SUITE=trixie

source "$BATS_TEST_DIRNAME/../sidecar.bash"

# All but the bare-metal host are in a security group. vm3, the floating IP and the router's gateway
# have QoS rules.
LASTING_KINDS=(download=2 remapped=2 udp=2 ipv6=2 floating=2 forwarded=2 balanced=24 vlan=2
  bare-metal=2)
# A restart flushes the zone of a subport.
KINDS=("${LASTING_KINDS[@]}" subport=2)
FLOWS=('geneve:vm3>outside' 'vlan:vlan>outside' 'bare-metal:bare-metal>outside')

setup_file() {
  local node rows
  install_daemons
  set_roles 'node-a node-b node-c' 'node-a node-b'
  "$BENCH/topology/install-traffic"
  "$BENCH/topology/outside"
  # See benches/packet-loss/topology/north-south.
  nbctl set NB_Global . options:bfd-mult=30

  rows=$(<"$REPO/tests/neutron/cloud.json")
  for node in $LAB_NODES; do
    rows=${rows//${node^^}/$(system_id "$node")}
  done
  assert_output 'the rows are inserted' '[]' jq -c 'map(.error // empty)' \
    <<<"$(ovsdb-client transact "$(lab_sockets nb)" "$rows")"

  create_hosts
  eventually 120 'node-a hosts the ports' hosts_ports node-a
  eventually 120 'the BFD sessions are up' bfd_sessions_up node-a node-b
}

# port_field NAME COLUMN: NAME is that of the port in Neutron.
port_field() {
  nbctl --bare "--columns=$2" find Logical_Switch_Port "external_ids:\"neutron:port_name\"=$1"
}

# create_host NAME PARENT LINK: gives a network namespace the addresses of its port. LINK is what
# `ip link add` needs to create its interface, in the namespace PARENT.
create_host() {
  local mac address
  read -r mac address _ < <(port_field "$1" addresses)
  guest-exec "
    set -e
    ip netns add $1
    ip ${2:+-n $2} link add nic-$1 netns $1 address $mac mtu 1442 $3
    ip -n $1 link set nic-$1 up
    ip -n $1 addr add $address/24 dev nic-$1
    ip -n $1 route add default via ${address%.*}.1"
}

# create_machine NAME NODE: plugs a host into the integration bridge, as Nova would.
create_machine() {
  create_host "$1" '' "type veth peer name $1 netns $2"
  guest-exec -n "$2" "ip link set $1 up && ovs-vsctl --timeout=20 add-port br-int $1 \
    -- set interface $1 external_ids:iface-id=$(port_field "$1" name)"
}

create_hosts() {
  create_machine vm2 node-b
  create_machine vm3 node-c
  create_machine floating node-c
  create_machine vlan node-c
  guest-exec 'modprobe 8021q &&
    ip link add metal type veth peer name metal-host && ip link set metal-host up &&
    ip link set metal master provider up'
  create_host subport vm3 'link nic-vm3 type vlan id 101'
  create_host bare-metal '' 'link metal-host type vlan id 100'
  guest-exec '
    set -e
    ip -n vm3 addr add fd00:70::13/64 dev nic-vm3 nodad
    ip -n vm3 route replace default via fd00:70::1
    ip -n outside addr add fd00:71::100/64 dev eth0 nodad
    ip -n outside route add fd00:70::/64 via fd00:71::1'
}

# hosts_ports NODE: the node has the router's gateway port and the bare-metal host's port.
hosts_ports() {
  local chassis
  chassis=$(chassis_uuid "$1")
  output_is "$chassis $chassis" xargs <<<"$(sbctl --bare \
    --columns=chassis find Port_Binding type=chassisredirect \
    -- --columns=chassis find Port_Binding type=external)"
}

assert_flows_lose() { assert_loss "geneve=$1" "vlan=$1" "bare-metal=$1"; }

# check_or_keep_alive COMMAND...: for `eventually`. A UDP flow that fails here stays failed for
# assert_connections_work.
check_or_keep_alive() {
  "$@" && return
  sleep 5
  connections refresh 60
  return 1
}

@test "every kind of connection survives a park and its return" {
  start_flows "${FLOWS[@]}"
  open_connections "${KINDS[@]}"

  ovn-chassis park node-a
  hosts_ports node-b
  assert_connections_work
  connections open "${KINDS[@]}"
  ovn-chassis unpark node-a

  hosts_ports node-a
  assert_connections_work
  assert_flows_lose "$MAX_PLANNED_LOSS"
}

@test "every kind works after a failover, and those without SNAT keep their connections" {
  start_flows "${FLOWS[@]}"
  open_connections ipv6=2 floating=2

  defer set_carrier node-a up
  set_carrier node-a down
  eventually 60 'node-b hosts the ports' hosts_ports node-b
  connections open "${KINDS[@]}"
  assert_connections_work
  set_carrier node-a up

  eventually 180 'the ports return' check_or_keep_alive hosts_ports node-a
  wait_for_phase node-a Active
  assert_connections_work
  assert_flows_lose "$MAX_FAILOVER_LOSS"
}

@test "every kind of connection, except that of a subport, survives a rollout" {
  k rollout status daemonset/chassis --timeout=900s
  # OVN binds the bare-metal host's port nowhere while the only other gateway restarts.
  start_flows "${FLOWS[@]:0:2}"
  open_connections "${LASTING_KINDS[@]}"

  k rollout restart daemonset/chassis
  eventually 900 'the rollout ends' check_or_keep_alive \
    k rollout status daemonset/chassis --timeout=5s
  eventually 180 'the ports return' check_or_keep_alive hosts_ports node-a
  wait_for_phase node-a Active

  assert_connections_work
  assert_clean_stops
  assert_loss "geneve=$MAX_PLANNED_LOSS" "vlan=$MAX_PLANNED_LOSS"
}
