# shellcheck shell=bash
measure roll ovs ovn-controller
