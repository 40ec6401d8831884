#!/usr/bin/env bats
# `kubectl drain` under traffic, with the sidecar example and so with the confined controller.
# node-a is the active gateway and node-b the standby. The last test uninstalls the controller.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

# The OVNChassis has nothing but databases, pods and selectors.
EXAMPLE_FILTER=/probe:/d

setup_file() { deploy_nodes; }

system() { kubectl -n ovn-chassis-system "$@"; }

# blockers KINDS ARGUMENT...
blockers() { system get -l app.kubernetes.io/name=ovn-chassis-drain-blocker "$@"; }

wait_for_blockers() {
  eventually 180 'both gateways have a drain blocker' \
    output_is '1 1' blockers pdb -o jsonpath='{.items[*].status.currentHealthy}'
}

# kubectl_drain NODE [TIMEOUT]
kubectl_drain() { kubectl drain "$1" --ignore-daemonsets --timeout="${2:-300s}"; }

uncordon_gateways() {
  kubectl uncordon node-a node-b
  wait_for_phase node-a Active
  wait_for_phase node-b Active
  wait_for_recovery
}

@test "kubectl drain returns once the port and its connections have moved" {
  wait_for_blockers
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'
  open_connections download=2 remapped=2

  defer uncordon_gateways
  kubectl_drain node-a

  assert_output 'node-b hosts the port' "$(chassis_uuid node-b)" active_chassis
  assert_output 'node-a is parked' Parked k get ocn node-a -o jsonpath='{.status.lifecycle.phase}'
  assert_connections_work
  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
}

@test "kubectl drain waits while the other gateway is drained" {
  wait_for_blockers
  start_flows 'north-south:vm3>outside'
  defer uncordon_gateways
  kubectl_drain node-b

  if refusal=$(kubectl_drain node-a 30s 2>&1); then
    fail "the drain did not wait: $refusal"
  fi
  assert_matches 'kubectl names the pod' 'gateway-ports-node-a.*disruption budget' "$refusal"
  eventually 60 'an event says why, and how to go on' \
    output_matches 'kubectl delete pod.*no other gateway can take' kubectl describe node node-a
  assert_output 'node-a keeps the port' "$(chassis_uuid node-a)" active_chassis

  kubectl uncordon node-b
  kubectl_drain node-a

  assert_output 'node-b hosts the port' "$(chassis_uuid node-b)" active_chassis
  assert_loss "north-south=$MAX_PLANNED_LOSS"
}

@test "kubectl drain finishes if the controller can run nowhere else" {
  system patch deployment ovn-chassis-controller \
    -p '{"spec": {"template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": "node-a"}}}}}'
  system rollout status deployment/ovn-chassis-controller --timeout=300s
  wait_for_blockers
  start_flows 'north-south:vm3>outside'

  defer uncordon_gateways
  kubectl_drain node-a

  assert_output 'node-b hosts the port' "$(chassis_uuid node-b)" active_chassis
  assert_loss "north-south=$MAX_PLANNED_LOSS"
}

@test "helm uninstall deletes the drain blockers" {
  wait_for_blockers

  helm uninstall ovn-chassis -n ovn-chassis-system

  eventually 120 'no drain blocker is left' output_is '' blockers pods,pdb -o name
}
