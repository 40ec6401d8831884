# The active gateway keeps its carrier, but its switch stops forwarding.

export TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'
export PROBE_ARP=1

measure interrupt_uplink set_forwarding
