#!/usr/bin/env bats
# The example in manifests/sidecar.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

setup_file() { deploy_nodes; }

@test "deleted pod keeps its flows and its Chassis row" {
  row=$(chassis_uuid node-c)
  defer use_dynamic_arp
  use_static_arp
  start_flows 'east-west:vm3>vm2' 'north-south:vm3>outside'

  delete_pods node-c

  assert_loss east-west=0 north-south=0
  assert_output 'the row is the same' "$row" chassis_uuid node-c
}

@test "deleted pod of a gateway keeps its connections" {
  assert_stop_keeps_traffic stop_pods node-a
  assert_return_keeps_traffic
  assert_clean_stops
}

@test "wrong Southbound port stops a rollout at the first node" {
  wait_for_example
  k get daemonset/chassis -o json | sed 's/:6642/:6999/g' | k replace -f -

  eventually 300 'the new pod stays unready' \
    output_matches 'has not been ready' chassis_condition OVSReady
  assert_output_matches 'the cause is reported' 'not connected to the Southbound' \
    chassis_condition ControllerReady
  assert_output 'one pod is updated, and two are ready' '1 2' \
    k get daemonset/chassis -o jsonpath='{.status.updatedNumberScheduled} {.status.numberReady}'
  for vm in vm1 vm2 vm3; do
    eventually 30 "$vm still reaches the provider network" can_reach $vm outside
  done

  k rollout undo daemonset/chassis
  wait_for_example
  eventually 60 'vm3 reaches the provider network' can_reach vm3 outside
}

@test "park keeps traffic flowing" {
  assert_park_keeps_traffic
}

@test "support bundle has the state of the nodes" {
  take_bundle
  assert_bundle_is_complete
}

@test "removed labels and a deleted OVNChassis stop no daemon" {
  pods=$(get_pods -o name)
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'

  kubectl label nodes node-a node-c "$CHASSIS_LABEL-"
  eventually 60 'the removal is blocked' output_matches 'keeping' chassis_condition NodesReady
  kubectl label nodes node-a node-c "$CHASSIS_LABEL=true"
  wait_for_recovery
  k delete ovnchassis "$CHASSIS" --timeout=120s

  assert_output 'all nodes are still selected' 3 \
    k get daemonset/chassis -o jsonpath='{.status.desiredNumberScheduled}'
  print_example | kubectl apply -f -
  wait_for_example
  assert_output 'the pods are the same' "$pods" get_pods -o name
  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
}
