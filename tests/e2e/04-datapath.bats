#!/usr/bin/env bats
# What the kernel datapath does when the daemons go away.

source "$BATS_TEST_DIRNAME/helpers.bash"

export INTERVAL_US=100000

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
  set_roles 'node-a node-b node-c' ''
  "$BENCH/topology/install-traffic"
  "$BENCH/topology/east-west"
  defer nbctl --if-exists ls-del bench
  defer kill_traffic
  TRAFFIC='east-west:vm1>vm2' start_traffic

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
