# Restarts the ovs DaemonSet, and measures the traffic through the gateway.

export TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'
measure restart_daemonsets ovs
