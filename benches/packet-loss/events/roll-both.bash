# Restarts both DaemonSets.

measure restart_daemonsets ovs ovn-controller
