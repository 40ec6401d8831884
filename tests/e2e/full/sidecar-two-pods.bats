#!/usr/bin/env bats
# The example in manifests/sidecar as two DaemonSets. One container of the first runs Open vSwitch with
# the `ovs-ctl` command of docs/sidecar.md. The second has ovn-controller and the agent. The last test
# uninstalls ovn-chassis.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

# shellcheck disable=SC2016 # jq expands the variables
SPLIT='
  def daemon_set($name; $container):
    .metadata.name = $name
    | (.spec.selector.matchLabels, .spec.template.metadata.labels).component = $name
    | .spec.template.spec.containers |= map(select(.name == $container));
  def use_ovs_ctl:
    .command = ["sh", "-ec", $script] | del(.args)
    | .volumeMounts += [{name: "database", mountPath: "/database"}]
    | .env = [{name: "OVS_DBDIR", value: "/database"},
        {name: "SYSTEM_ID", valueFrom: {fieldRef: {fieldPath: "spec.nodeName"}}}];

  if .kind != "DaemonSet" then . else
    daemon_set("chassis"; "ovn-controller"),
    (daemon_set("openvswitch"; "ovs-vswitchd") | .spec.template.spec |=
      (del(.initContainers[] | select(.name == "agent")) | .containers[0] |= use_ovs_ctl))
  end'
REMOVE_HOOKS='
  select(.kind == "DaemonSet") | .spec.minReadySeconds = 0 | .spec.template.spec |= (
    del(.initContainers, .containers[0].lifecycle) | .containers[0].command |=
      if .[0] == "sh" then map(sub("/opt/ovn-chassis/.* --"; "")) else ["env"] end)'

print_example() {
  local script
  script=$(read_code_block docs/sidecar.md yaml 'ovs-ctl start' | sed -n 's/^  //p')
  adapt_manifests "$REPO/manifests/$EXAMPLE"/*.yaml | kubectl create --dry-run=client -o json -f - |
    jq --arg script "$script" "$SPLIT"
}

setup_file() { deploy_nodes; }

@test "deleted Open vSwitch pod of a gateway keeps its connections" {
  assert_stop_keeps_traffic k delete pod -l component=openvswitch --field-selector spec.nodeName=node-a
  assert_return_keeps_traffic
  assert_clean_stops
}

@test "gateway keeps its connections if both of its pods are deleted" {
  assert_stop_keeps_traffic stop_pods node-a
  assert_return_keeps_traffic
  assert_clean_stops
}

@test "compute node keeps its flows if both of its pods are deleted" {
  defer use_dynamic_arp
  use_static_arp
  start_flows 'east-west:vm3>vm2' 'north-south:vm3>outside'

  delete_pods node-c

  assert_loss east-west=0 north-south=0
}

@test "deleted ovn-controller pod of a gateway loses no packets" {
  defer use_dynamic_arp
  use_static_arp
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'

  k delete pod -l component=chassis --field-selector spec.nodeName=node-a
  wait_for_new_pods node-a

  assert_loss east-west=0 north-south=0
}

@test "nodes forward after the hooks are removed" {
  k delete ovnchassis "$CHASSIS" --timeout=120s
  print_example | jq "$REMOVE_HOOKS" | kubectl apply -f -
  k rollout status daemonset/openvswitch daemonset/chassis --timeout=300s

  for pod in $(k get pods -l component=openvswitch -o name); do
    eventually 60 "$pod has no flow-restore-wait" output_is '' \
      k exec "$pod" -- ovs-vsctl --if-exists get Open_vSwitch . other_config:flow-restore-wait
  done
  eventually 120 'vm1 reaches vm2' can_reach vm1 vm2
  eventually 120 'vm3 reaches the provider network' can_reach vm3 outside
  assert_output 'no preStop hook has failed' '' event_messages FailedPreStopHook
}
