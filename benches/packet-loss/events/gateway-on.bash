# Makes a node a gateway. No port moves, because adding Gateway_Chassis rows is up to the CMS.

export GATEWAYS='node-b:20'
export TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'
measure enable_gateway node-a
