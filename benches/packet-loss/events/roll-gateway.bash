# shellcheck shell=bash
# The ovs DaemonSet, and what goes through the gateway on one of its nodes.
TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'
measure roll ovs
