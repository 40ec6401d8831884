# Adds a second gateway with a higher priority, as a CMS would after gateway-on.

export GATEWAYS='node-b:20'
export TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'

add_gateway() {
  enable_gateway node-a
  set_gateway_chassis node-a:30 node-b:20
  eventually 60 'the new gateway hosts the port' gateways_match node-a:30 node-b:20
}

measure add_gateway
