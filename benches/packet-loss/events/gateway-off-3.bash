# shellcheck shell=bash
GATEWAYS='node-a:30 node-b:20 node-c:10'
TRAFFIC='north-south:vm1>outside east-west:vm2>vm3'
AFTERWARDS=who_answers
measure gateway_off node-a
