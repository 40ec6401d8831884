# shellcheck shell=bash
measure roll ovn-controller
