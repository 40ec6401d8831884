# shellcheck shell=bash
# A node becomes a gateway. Nothing moves by itself: the rows are the CMS's to add.
GATEWAYS='node-b:20'
TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'
measure gateway_on node-a
