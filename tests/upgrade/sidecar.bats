#!/usr/bin/env bats
# Upgrades the example in manifests/sidecar of an earlier release.

source "$BATS_TEST_DIRNAME/../e2e/sidecar.bash"
source "$BATS_TEST_DIRNAME/helpers.bash"

install_controller() { install_release_chart --set ovsdbVerify=chain; }

print_example() {
  LAB_IMAGE=${LAB_IMAGE%:*}:$RELEASE adapt_manifests "$RELEASE_SOURCE/manifests/sidecar"/*.yaml
}

setup_file() { deploy_release; }

wait_for_example_pods() {
  k rollout status daemonset/chassis --timeout=900s
  wait_for_node_b
}

# assert_park_works NODE SUCCESSOR
assert_park_works() {
  ovn-chassis park "$1"
  assert_output "$2 hosts the port" "$(chassis_uuid "$2")" active_chassis
  assert_connections_work
  ovn-chassis unpark "$1"
}

@test "record what the release stores" {
  skip_unless_recording
  stored=$BATS_TEST_DIRNAME/stored/$RELEASE/sidecar
  record_objects "$stored"
  record_run_directory "$(pod_field node-b .metadata.name)" "$stored"
  wait_for_example_pods
}

@test "new controller parks a gateway with an old agent" {
  start_traffic_with_connections

  run_documented docs/install.md 'helm upgrade ovn-chassis'
  run_documented CHANGELOG.md '"lastGateway": null'
  assert_output 'no old default is left' '' chassis_field '{.spec.drain.lastGateway}'
  assert_node_a_is_parked
  assert_park_works node-b node-c

  assert_traffic_stayed
  assert_output 'the agents are old' "$RELEASE_VERSION" agent_versions
}

@test "new controller fails over from an old agent" {
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'

  defer set_carrier node-b up
  set_carrier node-b down
  eventually 60 'node-c hosts the port' hosts_all_ports node-c
  eventually 60 'vm3 reaches the provider network without node-b' can_reach vm3 outside
  set_carrier node-b up
  wait_for_node_b

  assert_loss east-west=0 "north-south=$MAX_FAILOVER_LOSS"
  assert_flags_stayed
}

@test "new pods keep the connections and the saved flows" {
  start_traffic_with_connections

  if k get daemonset/chassis -o jsonpath='{.spec}' | grep -q -- --external; then
    run_documented CHANGELOG.md --external
  else
    run_documented docs/install.md "=registry.example/ovn-chassis:$VERSION"
  fi
  wait_for_example_pods

  assert_traffic_stayed
  assert_output 'the agents are new' "$VERSION" agent_versions
  assert_provider_rules_stayed
  assert_clean_stops
}

@test "gateway that was parked before the upgrade gets its ports back" {
  assert_parked_gateway_returns
}

@test "ordinary rollout, for comparison" {
  measure_baseline restart_example
}

@test "old controller parks a gateway with a new agent" {
  start_traffic_with_connections

  run_documented docs/install.md 'helm rollback'
  assert_park_works node-a node-b

  assert_traffic_stayed
}

@test "rollback of the pods keeps the connections and the saved flows" {
  skip_unless_latest_release
  start_traffic_with_connections

  run_documented docs/install.md "=registry.example/ovn-chassis:$RELEASE_VERSION"
  wait_for_example

  assert_traffic_stayed
  assert_output 'the agents are old' "$RELEASE_VERSION" agent_versions
  assert_provider_rules_stayed
  assert_clean_stops
}
