# shellcheck shell=bash
TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'
AFTERWARDS=who_answers
measure gateway_off node-a
