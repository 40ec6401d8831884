#!/usr/bin/env bats
# Replacing the pods of the two DaemonSets.

source "$BATS_TEST_DIRNAME/helpers.bash"

chassis_rows() { sbctl --bare --columns=_uuid,name list Chassis | paste - - - | sort; }

pod_uids() { get_pods -o jsonpath='{range .items[*]}{.metadata.uid}{"\n"}{end}' | sort; }

# all_pods_replaced OLD_UIDS
all_pods_replaced() {
  local uids
  uids=$(pod_uids) || return
  [ -z "$(comm -12 <(echo "$1") <(echo "$uids"))" ] && [ "$(wc -l <<<"$uids")" = 6 ]
}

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

# Prints the first ovs pod that is running, not Ready and not terminating.
standby_pod() {
  k get pods -l app.kubernetes.io/component=ovs -o json | jq -r '
    first(.items[]
      | select(any(.status.conditions[]?; .type == "Ready" and .status != "True"))
      | select(.metadata.deletionTimestamp == null and .status.phase == "Running")
      | .metadata.name)'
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

# live_pod_holds_claim NODE
live_pod_holds_claim() {
  local uid
  uid=$(guest-exec -n "$1" 'cat /run/ovn-chassis/ovs.claim') || return
  k get pods -l app.kubernetes.io/component=ovs -o json | jq -e --arg uid "$uid" \
    'any(.items[]; .metadata.uid == $uid and .metadata.deletionTimestamp == null)'
}

@test "rollout keeps chassis, tunnels and flows" {
  set_roles 'node-a node-b node-c' 'node-a node-b'
  # A tainted node must keep its daemons too.
  defer kubectl taint node node-c maintenance-
  kubectl taint node node-c maintenance=x:NoSchedule
  rows=$(chassis_rows)
  old_uids=$(pod_uids)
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

  for component in ovs ovn-controller; do
    k rollout restart "ds/$CHASSIS-$component"
  done
  for component in ovs ovn-controller; do
    k rollout status "ds/$CHASSIS-$component" --timeout=300s
  done

  eventually 120 'all nodes are ready' nodes_ready 3
  eventually 60 'all pods are replaced' all_pods_replaced "$old_uids"
  assert_output 'the Chassis rows are unchanged' "$rows" chassis_rows
  assert_output 'the foreign rules are unchanged' "$flows" foreign_flows
  # OVS 3.1.0 recreates the device whenever it starts.
  if [ "$LAB_SUITE" != bookworm ]; then
    assert_output 'the tunnel devices are unchanged' "$tunnels" tunnel_devices
  fi
  assert_output 'no preStop hook failed' '' failed_prestop_events
}

@test "standby waits for its grant" {
  set_roles 'node-a node-b node-c' ''
  defer scale_controller 2
  scale_controller 0
  eventually 90 'the controller is gone' \
    output_is '' kubectl -n ovn-chassis-system get pods -o name

  k rollout restart "ds/$CHASSIS-ovs"
  eventually 90 'a standby is running' output_matches . standby_pod

  # Deleting the standby does not affect the active daemons.
  pod=$(standby_pod)
  node=$(k get pod "$pod" -o jsonpath='{.spec.nodeName}')
  pids=$(all_daemon_pids "$node")
  assert_matches 'three daemons are running' '^[0-9]+ [0-9]+ [0-9]+$' "$pids"
  k delete pod "$pod" --timeout=40s # shorter than the termination grace period
  assert_output 'the daemons keep their PIDs' "$pids" all_daemon_pids "$node"

  # A killed daemon is restarted while a standby exists.
  eventually 90 'another standby is running' output_differs "$pod" standby_pod
  pod=$(standby_pod)
  node=$(k get pod "$pod" -o jsonpath='{.spec.nodeName}')
  pid=$(daemon_pids "$node" ovs-vswitchd)
  guest-exec "kill -9 $pid"
  eventually 60 'ovs-vswitchd is restarted' vswitchd_restarted "$node" "$pid"

  # The DaemonSet controller deletes the old pod if it sees it not Ready. In that case its hooks
  # release the claim and the standby takes over, so either pod may hold the claim.
  eventually 60 'a live pod holds the claim' live_pod_holds_claim "$node"
  assert_output 'no preStop hook failed' '' failed_prestop_events

  scale_controller 2
  k rollout status "ds/$CHASSIS-ovs" --timeout=300s
  eventually 120 'all nodes are ready' nodes_ready 3
}

@test "preStop tolerates an exited daemon" {
  set_roles 'node-a node-b node-c' ''
  # shellcheck disable=SC2119 # the argument is optional
  events=$(failed_prestop_events)

  for component in ovn-controller ovs; do
    daemon=${component/ovs/ovs-vswitchd}
    pod=$(pod_on node-b $component)
    assert_matches "node-b has one $component pod" '^[^ ]+$' "$pod"
    pid=$(daemon_pids node-b "$daemon")
    assert_matches "$daemon is running" '^[0-9]+$' "$pid"

    k delete pod "$pod" --wait=false
    guest-exec "kill $pid 2>/dev/null || true"

    # The timeout is shorter than the termination grace period.
    eventually 40 "$pod is gone" output_is '' k get pod "$pod" --ignore-not-found -o name
    eventually 120 'all nodes are ready' nodes_ready 3
  done

  assert_output 'no preStop hook failed' "$events" failed_prestop_events
}

@test "orphaned daemons are adopted" {
  set_roles 'node-a node-b node-c' ''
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
