# shellcheck shell=bash
# What the CMS does after gateway-on, and nothing that a chassis could do better: a second gateway's row is added, above the first's.
GATEWAYS='node-b:20'
TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'
add_row() {
  gateway_on node-a
  give_rows node-a:30 node-b:20
  eventually 60 'the new gateway has the port' gateways_stand node-a:30 node-b:20
}
measure add_row
