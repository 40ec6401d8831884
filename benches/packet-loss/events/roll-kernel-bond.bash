# Restarts the ovs DaemonSet, and measures the traffic through a kernel 802.3ad bond.

create_kernel_bond() {
  guest-exec -n "$BOND_NODE" '
    set -e
    ip link add kernel-bond type bond mode 802.3ad lacp_rate fast miimon 100
    ip link set member1 master kernel-bond
    ip link set member2 master kernel-bond'
  set_uplink "$BOND_NODE" kernel-bond
}

measure_bond_rollout create_kernel_bond
