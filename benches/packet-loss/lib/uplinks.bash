# Inspects, replaces and disconnects the nodes' uplinks to the provider network.

# The NIC that connects each node to the provider network.
UPLINK=eth1
export UPSTREAM_ROUTER=172.31.70.254
# The bond events use a node that is not a gateway, because the traffic of a gateway would move away
# before its restart.
BOND_NODE='node-c'

# switch_port NODE: prints the port of the bridge `provider` that the node's NIC is connected to.
switch_port() {
  local node number=0
  for node in $LAB_NODES; do
    number=$((number + 1))
    if [ "$node" = "$1" ]; then
      echo "up$number"
    fi
  done
}

# set_carrier NODE up|down: changes the switch's end of the link.
set_carrier() { guest-exec "ip link set $(switch_port "$1") $2"; }

# set_forwarding NODE up|down: while it is down, the switch drops all frames but keeps the carrier.
set_forwarding() {
  local master='master provider'
  if [ "$2" = down ]; then
    master=nomaster
  fi
  guest-exec "ip link set $(switch_port "$1") $master"
}

# interrupt_uplink set_carrier|set_forwarding: cuts node-a off for $UPLINK_OUTAGE_S seconds. The
# report lists the longest gap during the outage as gap_away_s, and the longest after it as
# gap_back_s.
interrupt_uplink() {
  local restored_at
  # shellcheck disable=SC2064 # the argument is gone when the trap runs
  trap "$1 node-a up" EXIT
  "$1" node-a down
  sleep "${UPLINK_OUTAGE_S:-20}"
  # The traffic generator uses the guest's clock.
  restored_at=$(guest-exec 'date +%s.%N')
  "$1" node-a up
  record restored_at "$restored_at"

  # Flap damping delays the failback further with each repetition.
  # shellcheck disable=SC2086 # a list
  eventually 360 'the gateway port is back' gateways_match $GATEWAYS
  wait_for_recovery
}

# uplink_ports NODE: prints the ports of br-ex, except for OVN's patch ports.
uplink_ports() { guest-exec -n "$1" 'ovs-vsctl --timeout=20 list-ports br-ex' | sed '/^patch-/d'; }

# plug_uplink_by_hand NODE [INTERFACE]: replaces the uplinks of br-ex in one transaction.
plug_uplink_by_hand() {
  local ports port commands='--may-exist add-br br-ex'
  guest-exec -n "$1" "ovs-vsctl --timeout=20 $commands"
  ports=$(uplink_ports "$1")
  for port in $ports; do
    commands+=" -- del-port br-ex $port"
  done
  if [ -n "${2-}" ]; then
    guest-exec -n "$1" "ip link set $2 up"
    commands+=" -- add-port br-ex $2"
  fi
  guest-exec -n "$1" "ovs-vsctl --timeout=20 $commands"
}

# Connects the NICs member1 and member2 of $BOND_NODE to `partner`, an 802.3ad bond on the switch.
create_bond_partner() {
  # shellcheck disable=SC2016 # expanded in the guest
  guest-exec "node=$BOND_NODE"'
    set -e
    modprobe bonding max_bonds=0
    ip link add partner type bond mode 802.3ad lacp_rate fast miimon 100
    for number in 1 2; do
      ip link add partner$number type veth peer name member$number netns $node
      ip link set partner$number master partner
    done
    ip link set partner master provider up'
}

# Creates the endpoint `direct`, a workload on $BOND_NODE with a port on the provider network. Its
# traffic uses the node's own uplink.
create_provider_workload() {
  nbctl --may-exist lsp-add outside bench-direct \
    -- lsp-set-addresses bench-direct '0a:00:00:00:71:0e 172.31.70.14'
  guest-exec "
    set -e
    ip netns add direct
    ip link add direct type veth peer name eth0 netns direct
    ip link set direct netns $BOND_NODE
    ip -n $BOND_NODE link set direct up
    ip -n direct link set eth0 address 0a:00:00:00:71:0e up
    ip -n direct addr add 172.31.70.14/24 dev eth0"
  guest-exec -n $BOND_NODE 'ovs-vsctl --timeout=20 --may-exist add-port br-int direct \
    -- set interface direct external_ids:iface-id=bench-direct'
}

# Undoes measure_bond_rollout, even if that has failed halfway.
remove_bond() {
  kill_traffic
  nbctl --if-exists lsp-del bench-direct
  guest-exec -n $BOND_NODE \
    'ovs-vsctl --timeout=20 --if-exists del-port direct -- --if-exists del-port ovs-bond'
  # Removing the partner first prevents a loop through the NIC and the bond.
  # shellcheck disable=SC2016 # expanded in the guest
  guest-exec 'for link in partner partner1 partner2; do ip link del $link; done; true'
  set_carrier $BOND_NODE up
  set_uplink $BOND_NODE $UPLINK
  guest-exec "
    ip -n $BOND_NODE link del kernel-bond
    ip -n $BOND_NODE link del direct
    ip netns del direct
    true" >/dev/null
  wait_for_recovery
}

# measure_bond_rollout COMMAND: restarts the ovs DaemonSet under traffic through a bond. COMMAND
# turns member1 and member2 into the uplink of $BOND_NODE.
measure_bond_rollout() {
  export TRAFFIC='bond:direct>outside east-west:vm1>vm3'
  trap remove_bond EXIT
  trap 'exit 143' TERM

  create_provider_workload
  create_bond_partner
  # Without a carrier on the NIC, no packet can bypass the bond.
  set_carrier $BOND_NODE down
  "$1"
  eventually 60 'LACP has aggregated both links' \
    output_is 2 guest-exec 'cat /sys/class/net/partner/bonding/ad_num_ports'
  measure restart_daemonsets ovs
}
