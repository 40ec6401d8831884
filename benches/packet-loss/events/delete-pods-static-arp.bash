# Deletes the pods of the compute node, whose workload has static ARP entries.

export TRAFFIC='east-west:vm3>vm2 north-south:vm3>outside'

use_static_arp
measure delete_compute_pods
