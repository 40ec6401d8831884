# Kills ovn-controller on node-a.

measure_kill node-a ovn-controller
