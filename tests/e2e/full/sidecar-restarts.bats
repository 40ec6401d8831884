#!/usr/bin/env bats
# Restarts of the example in manifests/sidecar without a healthy central, and wrong templates.
# node-a is the active gateway, node-b the standby, and node-c a compute node.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

setup_file() {
  deploy_nodes
  # The tests choose the first node of each rollout.
  k patch daemonset/chassis -p '{"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": null}}}'
}

pod_readiness() { pod_field "$1" ".status.conditions[?(@.type=='Ready')].status"; }

# container_log NODE CONTAINER
container_log() { k logs "$(pod_field "$1" .metadata.name)" -c "$2"; }

# has_new_controller NODE OLD_PID
has_new_controller() {
  local pid
  pid=$(daemon_pids "$1" ovn-controller) && [ -n "$pid" ] && [ "$pid" != "$2" ]
}

has_computed_flows() {
  # shellcheck disable=SC2016 # expanded on the node
  [[ $(guest-exec -n "$1" 'ovs-appctl -t "/run/ovn/ovn-controller.$(cat /run/ovn/ovn-controller.pid).ctl" \
    memory/show') = *ofctrl_desired_flow_usage* ]]
}

# change_template SED_SCRIPT: the script applies to the original template.
change_template() {
  print_example | sed -E "$1" | kubectl create --dry-run=client -o json -f - |
    jq 'select(.kind == "DaemonSet") | [{op: "replace", path: "/spec/template", value: .spec.template}]' |
    k patch daemonset/chassis --type=json --patch-file=/dev/stdin
}

# list_network NAME: sets the name of the physical network in the OVNChassis.
list_network() {
  k patch ovnchassis "$CHASSIS" --type=json \
    -p '[{"op": "replace", "path": "/spec/bridgeMappings/0/physicalNetwork", "value": "'"$1"'"}]'
}

# assert_held_back NODE SED_SCRIPT LOSS
assert_held_back() {
  change_template "$2"
  stop_pods "$1"
  eventually 240 'status names the loss' output_matches "$1: Regression: .*$3" failing_status
  assert_output 'the pod is not ready' False pod_readiness "$1"
}

undo() {
  change_template ''
  delete_pods "$1"
  eventually 60 'vm3 reaches the provider network' can_reach vm3 outside
}

@test "compute node restarts and forwards without the Southbound database" {
  nbctl lb-add balanced 198.51.100.1:7070 192.168.70.11:7070,192.168.70.12:7070 \
    -- ls-lb-add bench balanced -- acl-add bench to-lport 1002 'tcp.dst == 7071' drop \
    -- acl-add bench to-lport 1001 ip4 allow-related \
    -- qos-add bench from-lport 100 ip4 rate=1000000
  defer nbctl --wait=hv lb-del balanced -- acl-del bench -- qos-del bench
  nbctl --wait=hv sync
  defer use_dynamic_arp
  use_static_arp
  start_flows 'east-west:vm3>vm2' 'north-south:vm3>outside'

  defer set_southbound node-c accept
  set_southbound node-c drop
  stop_pods node-c
  eventually 180 'the flows are restored' \
    output_matches 'cleared flow-restore-wait: the flows are restored' container_log node-c ovs-vswitchd

  use_dynamic_arp
  eventually 30 'vm3 resolves and reaches vm1' can_reach vm3 vm1
  guest-exec 'ip netns exec vm3 timeout 20 bash -c "true </dev/tcp/198.51.100.1/7070"'
  # This outlasts the timeout of the restart.
  sleep 70
  assert_output 'the pod is not ready' False pod_readiness node-c
  assert_output_matches 'the cause is reported' NotConnected node_condition node-c ControllerReady

  set_southbound node-c accept
  wait_for_new_pods node-c
  assert_loss east-west=0 north-south=0
}

@test "killed ovn-controller loses nothing to a slow database and a busy start" {
  defer use_dynamic_arp
  use_static_arp
  start_flows 'east-west:vm3>vm2' 'north-south:vm3>outside'
  old=$(daemon_pids node-c ovn-controller)

  defer signal_database sb CONT
  signal_database sb STOP
  guest-exec "kill -9 $old"
  eventually 120 'a new daemon runs' has_new_controller node-c "$old"
  new=$(daemon_pids node-c ovn-controller)
  # The database answers once a second, until the daemon has computed its first flows.
  for _ in $(seq 120); do
    signal_database sb CONT
    sleep 0.05
    signal_database sb STOP
    sleep 1
    if has_computed_flows node-c; then
      break
    fi
  done
  guest-exec "kill -STOP $new"
  signal_database sb CONT
  sleep 24
  guest-exec "kill -CONT $new"

  eventually 120 'it has its flows' output_matches 'has computed' container_log node-c ovn-controller
  wait_for_recovery
  assert_loss east-west=0 north-south=0
}

@test "wrong network name and wrong uplink each keep a gateway's pod unready" {
  start_flows 'north-south:vm3>outside'

  assert_held_back node-a 's/=physnet1:br-ex/=physnet:br-ex/' 'physnet1:br-ex is no longer in'
  assert_held_back node-a \
    's/--may-exist add-port br-ex eth1/--if-exists del-port eth1 -- --may-exist add-port br-ex eth9/' \
    'physnet1 lost its uplink'
  assert_output 'node-b hosts the port' "$(chassis_uuid node-b)" active_chassis

  undo node-a
  assert_loss "north-south=$MAX_PLANNED_LOSS"
}

@test "empty Southbound database keeps a pod unready" {
  defer stop_empty_southbound
  start_empty_southbound

  assert_held_back node-c "s/ovn-remote=\"[^\"]*\"/ovn-remote=\"$EMPTY_SOUTHBOUND\"/" \
    'no logical switch or router'

  undo node-c
}

@test "wrong tunnel address keeps a pod unready" {
  # shellcheck disable=SC2016 # part of the template
  assert_held_back node-c 's/"\$HOST_IP"/10.0.2.99/' 'no BFD session'

  undo node-c
}

@test "broken cable and an intended change stop no rollout" {
  defer set_carrier node-b up
  set_carrier node-b down
  eventually 60 'the fault is reported' output_matches ^False node_condition node-b UplinksReady

  change_template 's/external_ids:ovn-encap-type/external_ids:ovn-monitor-all=true &/'
  stop_pods node-b

  eventually 240 'the pod is ready' output_is True pod_readiness node-b
  eventually 30 'vm2 reaches vm3' can_reach vm2 vm3
}

@test "network can be renamed by mapping both names first" {
  rename='s/=physnet1:br-ex/=external:br-ex/'
  wait_for_recovery
  start_flows 'north-south:vm3>outside'

  list_network external
  assert_held_back node-a "$rename" 'physnet1:br-ex is no longer in'
  list_network physnet1

  change_template 's/=physnet1:br-ex/&,external:br-ex/'
  delete_pods node-a
  delete_pods node-b
  list_network external
  nbctl --wait=hv lsp-set-options provider network_name=external
  change_template "$rename"
  delete_pods node-a

  assert_loss "north-south=$MAX_PLANNED_LOSS"
}
