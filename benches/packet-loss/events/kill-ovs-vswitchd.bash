# Kills ovs-vswitchd on node-a.

measure_kill node-a ovs-vswitchd
