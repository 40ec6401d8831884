#!/usr/bin/env bats
# The drain guide's steps for a failed Job, including the log that a kubelet serves for it.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

setup_file() {
  install-chart --set ovsdbVerify=chain --set 'extraArgs={--job-deadline-seconds=30}'
  print_example | kubectl apply -f -
  kubectl apply -f "$REPO/manifests/sidecar/optional"
  set_roles node-a node-a
}

@test "failed Job is reported and retried" {
  id=$(node_status node-a systemID)
  seed-northbound "$id" other-gw-2
  job=$(job_name evacuate node-a)

  # The Northbound database stays unreachable beyond the Job's deadline.
  defer signal_database nb CONT
  signal_database nb STOP
  kubectl label node node-a "$GATEWAY_LABEL-"

  eventually 180 'the evacuate Job fails' \
    output_is True k get job "$job" -o jsonpath='{.status.conditions[?(@.type=="Failed")].status}'
  eventually 60 'MaintenanceReady is False' \
    output_matches '^False MaintenanceJobFailed' chassis_condition MaintenanceReady
  message=$(chassis_condition MaintenanceReady)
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
