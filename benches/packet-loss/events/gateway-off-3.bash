# Drains the active one of three gateways.

export GATEWAYS='node-a:30 node-b:20 node-c:10'
export TRAFFIC='north-south:vm1>outside east-west:vm2>vm3'
export PROBE_ARP=1
measure evacuate_gateway node-a
