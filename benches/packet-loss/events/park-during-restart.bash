# Parks the active gateway while the pods of the compute node node-c restart.

export TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'

park_during_restart() {
  get_pods --field-selector spec.nodeName=node-c -o name | xargs kubectl -n "$NAMESPACE" delete \
    --wait=false
  park node-a
  eventually 300 'all nodes are ready' all_nodes_ready
  wait_for_traffic

  # The traffic generator uses the guest's clock.
  record restored_at "$(guest-exec 'date +%s.%N')"
  unpark node-a
}

measure park_during_restart
