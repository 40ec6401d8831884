# Deletes the pods of the compute node, which Kubernetes then creates again. The ARP entry of the
# flow without TCP can expire meanwhile.

export TRAFFIC='east-west:vm3>vm2 ping-only:vm3>outside'

measure delete_compute_pods
