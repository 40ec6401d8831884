# Restarts the ovs DaemonSet, and measures the traffic through an Open vSwitch bond with LACP.

create_ovs_bond() {
  set_uplink "$BOND_NODE" ''
  guest-exec -n "$BOND_NODE" '
    set -e
    ip link set member1 up
    ip link set member2 up
    ovs-vsctl --timeout=20 add-bond br-ex ovs-bond member1 member2 \
      bond_mode=balance-tcp lacp=active other_config:lacp-time=fast'
}

measure_bond_rollout create_ovs_bond
