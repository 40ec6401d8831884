# Restarts the ovn-controller DaemonSet.

measure restart_daemonsets ovn-controller
