# The guide's drain of node-a, in either mode.

# Adds gateway ports of both kinds, and rows that the drain must not touch.
deploy_for_guide() {
  deploy_nodes
  seed-northbound "$(system_id node-a)" "$(system_id node-b)"
}

# Drains the first chassis node, and compares what each command prints with the guide.
follow_guide() {
  local node arp
  node=$(kubectl get nodes -l "$CHASSIS_LABEL=true" -o jsonpath='{.items[0].metadata.name}')
  assert_matches 'node and Job name' "^node-a $CHASSIS-apply-[0-9a-f]{8}\$" \
    "$node $(job_name apply "$node")"

  assert_output 'the gateway label is removed' "node/$node unlabeled" \
    kubectl label node "$node" "$GATEWAY_LABEL-"
  assert_job_completes apply "$node" 10
  assert_job_completes evacuate "$node" 10
  assert_output 'the gateway is evacuated' 'true ' \
    chassis_field '{.status.nodes[0].gatewayEvacuated} {.status.nodes[0].gateway}'
  # node-a still runs its daemons, so it could still answer.
  arp=$(probe_arp)
  assert_output "each ARP request gets one reply, from node-b: $arp" '20 20 node-b' \
    jq -r '"\(.requests) \(.replies) \(.from)"' <<<"$arp"

  assert_output 'the chassis label is removed' "node/$node unlabeled" \
    kubectl label node "$node" "$CHASSIS_LABEL-"
  eventually 5 'the ConfigMap entry ends in LEAVING=true' is_marked_leaving "$node"
  assert_job_completes chassis-del "$node" 60
  assert_output_matches 'the remaining nodes' '^\[\{.*"name":"node-b".*"name":"node-c".*\}\] 2$' \
    chassis_field '{.status.nodes} {.status.desiredNumberScheduled}'
  eventually 10 'maintenance is idle' \
    output_matches '^True MaintenanceIdle' chassis_condition MaintenanceReady
  assert_output 'the ConfigMap entry is gone' '' configmap_entry "$node"
}

# snapshot NAME
snapshot() {
  dump-database nb "$LAB/nb.$1"
  dump-database sb "$LAB/sb.$1"
}

# assert_only_removed SYSTEM_ID
assert_only_removed() {
  snapshot after
  compare-databases nb "$LAB/nb.before" "$LAB/nb.after" "$1"
  compare-databases sb "$LAB/sb.before" "$LAB/sb.after" "$1"
}

assert_guide_works() {
  local id
  start_flows 'east-west:vm2>vm3' 'north-south:vm3>outside'
  open_connections download=2 remapped=2
  id=$(system_id node-a)
  snapshot before

  follow_guide

  assert_connections_work
  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
  assert_only_removed "$id"
  assert_output 'ovn-controller has stopped' '' daemon_pids node-a ovn-controller
  assert_output_matches 'the other nodes are ready' '2 of 2 nodes ready' ovn-chassis status
}
