# shellcheck shell=bash
measure_leaving node_deleted
