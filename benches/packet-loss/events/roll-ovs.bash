# Restarts the ovs DaemonSet.

measure restart_daemonsets ovs
