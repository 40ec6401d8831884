# shellcheck shell=bash
measure roll ovs
