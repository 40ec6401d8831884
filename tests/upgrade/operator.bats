#!/usr/bin/env bats
# Upgrades the operator of an earlier release, which then replaces the pods of all nodes.

source "$BATS_TEST_DIRNAME/../e2e/helpers.bash"
source "$BATS_TEST_DIRNAME/helpers.bash"

install_daemons() {
  install_release_chart --set operator.enabled=true
  kubectl apply -k "$RELEASE_SOURCE/tests/lab/chassis"
  kubectl label --overwrite nodes --all "$CHASSIS_LABEL=true"
}

setup_file() { deploy_release; }

wait_for_rollout() {
  eventually 900 'the rollout is complete' output_matches '^True.*RolloutComplete' describe_rollout
}

# wait_for_image IMAGE
wait_for_image() {
  k wait "ovnchassis/$CHASSIS" --for=jsonpath='{.status.installedImage}'="$1" --timeout=1000s
  wait_for_rollout
}

@test "record what the release stores" {
  skip_unless_recording
  stored=$BATS_TEST_DIRNAME/stored/$RELEASE/operator
  record_objects "$stored"
  record_run_directory "$(pod_on node-b ovs)" "$stored"
  wait_for_node_b

  # The revision file has the most contents while the node verifies new settings.
  patch_chassis '{"ovs": {"externalIDs": {"recorded": "true"}}}'
  eventually 600 'node-b verifies the settings' \
    output_is Verifying k get ocn node-b -o jsonpath='{.status.revision.state}'
  eventually 30 'node-b has a baseline' \
    guest-exec -n node-b 'grep -q Trying /var/lib/openvswitch/ovn-chassis-revision.json'
  record_files node-b /var/lib/openvswitch "$stored/database" 'ovn-chassis*.json'
  wait_for_rollout
  wait_for_node_b
}

@test "upgrade keeps the connections and the saved flows" {
  start_traffic_with_connections

  run_documented docs/install.md 'helm upgrade ovn-chassis'
  wait_for_image "$LAB_IMAGE"
  wait_for_node_b

  assert_traffic_stayed
  assert_output 'the agents are new' "$VERSION" agent_versions
  assert_provider_rules_stayed
  assert_clean_stops
}

@test "gateway that was parked before the upgrade gets its ports back" {
  assert_parked_gateway_returns
}

@test "ordinary rollout, for comparison" {
  measure_baseline restart_daemonsets ovs ovn-controller
}

@test "rollback keeps the connections and the saved flows" {
  skip_unless_latest_release
  start_traffic_with_connections

  run_documented docs/install.md 'helm rollback'
  wait_for_image "${LAB_IMAGE%:*}:$RELEASE"
  wait_for_recovery

  assert_traffic_stayed
  assert_output 'the agents are old' "$RELEASE_VERSION" agent_versions
  assert_provider_rules_stayed
  assert_clean_stops
}
