# shellcheck shell=bash
measure_leaving both
