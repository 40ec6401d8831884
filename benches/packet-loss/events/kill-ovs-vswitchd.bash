# shellcheck shell=bash
# The daemon of node-a is killed.
measure_kill node-a ovs-vswitchd
