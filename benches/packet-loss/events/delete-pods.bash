# Deletes the pods of the compute node, which Kubernetes then creates again.

export TRAFFIC='east-west:vm3>vm2 north-south:vm3>outside'

delete_and_time() {
  local start=$EPOCHREALTIME
  stop_pods node-c
  record stop_s "$(jq -n "($EPOCHREALTIME - $start) * 10 | round / 10")"
  wait_for_new_pods node-c
}

measure delete_and_time
