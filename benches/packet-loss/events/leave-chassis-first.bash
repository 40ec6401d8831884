# shellcheck shell=bash
measure_leaving chassis_first
