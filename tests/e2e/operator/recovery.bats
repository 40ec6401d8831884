#!/usr/bin/env bats
# The operator's pods recover from their deletion and from a rebuilt Southbound database. node-a is
# the active gateway and node-b the standby.

source "$BATS_TEST_DIRNAME/../helpers.bash"

setup_file() { deploy_nodes; }

count_connected_nodes() {
  k get ocn -o json |
    jq '[.items[].status.conditions[] | select(.type == "ControllerReady" and .status == "True")]
      | length'
}

@test "connections survive the deletion of a gateway's pods" {
  assert_stop_keeps_traffic stop_pods node-a
  assert_return_keeps_traffic
  assert_clean_stops
}

@test "nodes accept a rebuilt Southbound database once northd has filled it" {
  northd=$(<"$LAB/central/northd.pid")
  kill -STOP "$northd"
  defer kill -CONT "$northd"
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'

  (close_bats_descriptors && ip netns exec "$LAB_NETNS" central rebuild-southbound)

  # The nodes must not connect to the empty database, which would remove their flows. A northd
  # whose Northbound database was lost too writes no more than its version.
  sbctl set SB_Global . options:northd_internal_version=22.03.0-20.0.0-60.0
  eventually 120 'all nodes are disconnected' output_is 0 count_connected_nodes
  k wait ocn --all --for=jsonpath='{.spec.northdVersion}'=22.03.0 --timeout=60s
  for node in $LAB_NODES; do
    eventually 60 "$node rejects it" \
      output_matches 'has stale data' k logs "$(pod_on "$node" ovn-controller)"
  done
  assert_loss east-west=0 north-south=0

  kill -CONT "$northd"
  ovn-appctl --timeout=30 -t "$LAB/central/northd.ctl" sb-cluster-state-reset

  eventually 120 'all nodes are connected' output_is 3 count_connected_nodes
  wait_for_recovery
  eventually 60 'vm1 reaches vm2' can_reach vm1 vm2
  eventually 60 'vm3 reaches the provider network' can_reach vm3 outside
}
