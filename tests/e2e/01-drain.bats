#!/usr/bin/env bats
# Draining a node with the commands of the drain guide.

source "$BATS_TEST_DIRNAME/helpers.bash"

# assert_job_completes KIND NODE CREATION_TIMEOUT
assert_job_completes() {
  local job
  job=$(job_name "$1" "$2")
  # `kubectl wait` fails at once if the Job does not exist yet.
  eventually "$3" "the $1 Job exists" k get "job/$job"
  assert_output "the $1 Job completes" "job.batch/$job condition met" \
    k wait --for=condition=complete "job/$job" --timeout=5m
}

maintenance_condition() {
  chassis_field "{.status.conditions[?(@.type=='MaintenanceReady')].$1}"
}

# follow_guide REGEX: drains the first chassis node, and compares what each command prints with the
# guide. REGEX matches status.nodes and status.desiredNumberScheduled afterwards.
follow_guide() {
  local node
  node=$(kubectl get nodes -l "$CHASSIS_LABEL=true" -o jsonpath='{.items[0].metadata.name}')
  assert_matches 'node and Job name' "^node-a $CHASSIS-apply-[0-9a-f]{8}\$" \
    "$node $(job_name apply "$node")"

  assert_output 'the gateway label is removed' "node/$node unlabeled" \
    kubectl label node "$node" "$GATEWAY_LABEL-"
  assert_job_completes apply "$node" 10
  assert_job_completes evacuate "$node" 10
  assert_output 'the gateway is evacuated' 'true ' \
    chassis_field '{.status.nodes[0].gatewayEvacuated} {.status.nodes[0].gateway}'

  assert_output 'the chassis label is removed' "node/$node unlabeled" \
    kubectl label node "$node" "$CHASSIS_LABEL-"
  eventually 5 'the ConfigMap entry ends in LEAVING=true' is_marked_leaving "$node"
  assert_job_completes chassis-del "$node" 60
  assert_output_matches 'the remaining nodes' "$1" \
    chassis_field '{.status.nodes} {.status.desiredNumberScheduled}'
  eventually 10 'maintenance is idle' output_is MaintenanceIdle maintenance_condition reason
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

@test "drain the only node" {
  set_roles node-a node-a
  id=$(node_status node-a systemID)
  seed-northbound "$id" other-gw-2
  snapshot before

  follow_guide '^ 0$'

  assert_only_removed "$id"
}

@test "drain one of three nodes" {
  set_roles 'node-a node-b node-c' 'node-a node-b'
  id=$(node_status node-a systemID)
  backup_id=$(node_status node-b systemID)
  seed-northbound "$id" "$backup_id"
  snapshot before

  follow_guide '^\[\{.*"name":"node-b".*"name":"node-c".*\}\] 2$'

  assert_only_removed "$id"
}

@test "failed Job is reported and retried" {
  set_roles 'node-a node-b node-c' 'node-a node-b'
  id=$(node_status node-a systemID)
  backup_id=$(node_status node-b systemID)
  seed-northbound "$id" "$backup_id"
  job=$(job_name evacuate node-a)

  # The Northbound database stays unreachable beyond the Job's deadline.
  defer signal_database nb CONT
  signal_database nb STOP
  kubectl label node node-a "$GATEWAY_LABEL-"

  eventually 180 'the evacuate Job fails' \
    output_is True k get job "$job" -o jsonpath='{.status.conditions[?(@.type=="Failed")].status}'
  condition='.status.conditions[?(@.type=="MaintenanceReady")]'
  eventually 60 'MaintenanceReady is False' output_is 'False MaintenanceJobFailed' \
    chassis_field "{$condition.status} {$condition.reason}"
  message=$(maintenance_condition message)
  assert_matches 'the message names the kind of Job' evacuate "$message"
  assert_matches 'the message names the Job' "$job" "$message"
  assert_matches 'the message names the node' node-a "$message"
  eventually 60 'an event names the Job' \
    output_matches "$job" k get events --field-selector reason=ChassisMaintenanceJobFailed
  eventually 60 "the Job's log names the cause" output_matches '[Nn]orthbound' k logs "job/$job"
  assert_output 'the gateway is not evacuated' '' node_status node-a gatewayEvacuated

  signal_database nb CONT
  k delete job "$job"

  eventually 60 'the Job is recreated' k get job "$job"
  k wait --for=condition=complete "job/$job" --timeout=60s
  assert_output 'the gateway is evacuated' 'true ' node_status node-a gatewayEvacuated gateway
}
