# The active gateway loses its carrier.

export TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'
export PROBE_ARP=1

measure interrupt_uplink set_carrier
