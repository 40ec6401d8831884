# Deletes the pods of the compute node, which Kubernetes then creates again.

export TRAFFIC='east-west:vm3>vm2 north-south:vm3>outside'

measure delete_pods node-c
