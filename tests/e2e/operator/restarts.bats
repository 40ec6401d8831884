#!/usr/bin/env bats
# Deleting, adopting and replacing the pods of the two DaemonSets.

source "$BATS_TEST_DIRNAME/../helpers.bash"

setup_file() {
  install-operator
  set_roles 'node-a node-b node-c' ''
  create_topology
}

chassis_rows() { sbctl --bare --columns=_uuid,name list Chassis | paste - - - | sort; }

pod_uids() { get_pods -o jsonpath='{range .items[*]}{.metadata.uid}{"\n"}{end}' | sort; }

# Prints the index and name of each node's Geneve device.
tunnel_devices() {
  local node
  for node in node-a node-b node-c; do
    guest-exec -n $node "ip -o link show type geneve | awk '{print \"$node\", \$1, \$2}'" || return
  done
}

# Prints the OpenFlow rules on each node's br-ex that have the cookie 0xb69.
foreign_flows() {
  local node
  for node in node-a node-b node-c; do
    guest-exec -n $node 'ovs-ofctl --no-stats dump-flows br-ex cookie=0xb69/-1' || return
  done
}

scale_controller() {
  kubectl -n ovn-chassis-system scale deployment/ovn-chassis-controller --replicas="$1"
}

# start_replacement NODE: starts an ovs pod as a rollout would, and prints its name once it is Ready.
start_replacement() {
  local pod
  pod=$(k get "ds/$CHASSIS-ovs" -o json | jq --arg node "$1" '
    .metadata as $set | .spec.template + {apiVersion: "v1", kind: "Pod"} | .spec.nodeName = $node
    | .metadata += {generateName: "replacement-", ownerReferences: $set.ownerReferences}' |
    k create -f - -o jsonpath='{.metadata.name}') || return
  k wait --for=condition=Ready "pod/$pod" --timeout=120s >&2 && echo "$pod"
}

# all_daemon_pids NODE
all_daemon_pids() {
  echo "$(daemon_pids "$1" ovsdb-server) $(daemon_pids "$1" ovs-vswitchd)" \
    "$(daemon_pids "$1" ovn-controller)"
}

# vswitchd_restarted NODE OLD_PID
vswitchd_restarted() {
  [ "$(all_daemon_pids "$1" | wc -w)" = 3 ] && output_differs "$2" daemon_pids "$1" ovs-vswitchd
}

# lock_holder NODE
lock_holder() { guest-exec -n "$1" 'cat /run/ovn-chassis/ovs.holder'; }

# Prints the workload's datapath flows on node-a, without their counters.
workload_flows() {
  guest-exec -n node-a 'ovs-dpctl dump-flows' | sed 's/, packets:.*, actions:/ actions:/' |
    grep '0a:00:00:00:70:.*eth_type(0x0800)' | sort
}

ovs_pod_ready() {
  local pod
  pod=$(pod_on "$1" ovs) && [ -n "$pod" ] &&
    k wait --for=condition=Ready pod "$pod" --timeout=1s && nodes_ready 3
}

@test "kernel flows survive pod deletion" {
  start_flows 'east-west:vm1>vm2'

  # While kube-controller-manager is stopped, the deleted pod gets no successor.
  manager=$(<"$LAB/pids/kube-controller-manager.pid")
  defer kill -CONT "$manager"
  kill -STOP "$manager"
  flows=$(workload_flows)
  assert_matches 'the workload has a tunnel flow' 'actions:.*set\(tunnel' "$flows"
  pod=$(pod_on node-a ovs)
  assert_matches 'node-a has one ovs pod' '^[^ ]+$' "$pod"

  k delete pod "$pod" --timeout=60s

  assert_output 'ovs-vswitchd has exited' '' daemon_pids node-a ovs-vswitchd
  assert_output 'ovsdb-server has exited' '' daemon_pids node-a ovsdb-server
  assert_output 'the flows are unchanged' "$flows" workload_flows
  eventually 10 'the workload reaches its peer' can_reach vm1 vm2
  assert_output 'ovs-vswitchd is still not running' '' daemon_pids node-a ovs-vswitchd

  kill -CONT "$manager"
  eventually 180 'the successor is ready' ovs_pod_ready node-a
  assert_output 'no preStop hook failed' '' failed_prestop_events "$pod"
}

@test "replacement leaves the daemons alone" {
  defer scale_controller 2
  scale_controller 0
  eventually 90 'the controller is gone' \
    output_is '' kubectl -n ovn-chassis-system get pods -o name
  pids=$(all_daemon_pids node-b)
  assert_matches 'three daemons are running' '^[0-9]+ [0-9]+ [0-9]+$' "$pids"
  holder=$(lock_holder node-b)

  pod=$(start_replacement node-b)
  k delete pod "$pod" --timeout=40s # shorter than the termination grace period
  assert_output 'the daemons keep their PIDs' "$pids" all_daemon_pids node-b

  # A killed daemon is restarted while a replacement exists.
  pod=$(start_replacement node-b)
  pid=$(daemon_pids node-b ovs-vswitchd)
  guest-exec "kill -9 $pid"
  eventually 60 'ovs-vswitchd is restarted' vswitchd_restarted node-b "$pid"
  assert_output 'the old pod keeps the node lock' "$holder" lock_holder node-b

  # The node is not being updated, so the controller deletes the replacement.
  scale_controller 2
  k wait --for=delete "pod/$pod" --timeout=180s
  assert_output 'no preStop hook failed' '' failed_prestop_events
  eventually 120 'all nodes are ready' nodes_ready 3
}

@test "orphaned daemons are adopted" {
  uids=$(pod_uids)
  pids=$(all_daemon_pids node-a)

  defer kubectl apply -k "$REPO/tests/lab/chassis"
  k delete ovnchassis "$CHASSIS" --cascade=orphan --timeout=60s
  kubectl apply -k "$REPO/tests/lab/chassis"

  eventually 60 'all nodes are ready' nodes_ready 3
  owner=$(chassis_field '{.metadata.uid}')
  eventually 30 'the new object owns both DaemonSets' output_is "$owner $owner" \
    k get "ds/$CHASSIS-ovs" "ds/$CHASSIS-ovn-controller" \
    -o jsonpath='{.items[*].metadata.ownerReferences[*].uid}'
  assert_output 'the pods are unchanged' "$uids" pod_uids
  assert_output 'the daemons keep their PIDs' "$pids" all_daemon_pids node-a
}

# This comes last, because the other tests are faster without gateways to park.
@test "rollout keeps traffic, chassis, tunnels and flows" {
  set_roles 'node-a node-b node-c' 'node-a node-b'
  ensure_gateways node-a:30 node-b:20
  # A tainted node must keep its daemons too.
  defer kubectl taint node node-c maintenance-
  kubectl taint node node-c maintenance=x:NoSchedule
  rows=$(chassis_rows)
  tunnels=$(tunnel_devices)
  assert_output 'each node has a tunnel device' 3 grep -c genev_sys <<<"$tunnels"
  # Another program, such as ovn-bgp-agent, has a rule on the provider bridge.
  for node in node-a node-b node-c; do
    defer guest-exec -n $node 'ovs-ofctl del-flows br-ex cookie=0xb69/-1'
    guest-exec -n $node \
      'ovs-ofctl add-flow br-ex cookie=0xb69,priority=900,ip,nw_dst=198.51.100.7,actions=drop'
  done
  flows=$(foreign_flows)
  assert_output 'each node has a foreign rule' 3 grep -c 198.51.100.7 <<<"$flows"
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside' 'ping-only:vm2>vm3'

  restart_daemonsets ovs ovn-controller

  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS" "ping-only=$MAX_ARP_LOSS"
  assert_output 'the Chassis rows are unchanged' "$rows" chassis_rows
  assert_output 'the foreign rules are unchanged' "$flows" foreign_flows
  # OVS 3.1.0 recreates the device whenever it starts.
  if [ "$LAB_SUITE" != bookworm ]; then
    assert_output 'the tunnel devices are unchanged' "$tunnels" tunnel_devices
  fi
  assert_output 'no preStop hook failed' '' failed_prestop_events
}
