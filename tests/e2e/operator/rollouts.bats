#!/usr/bin/env bats
# Rollouts of pods under traffic, while something goes wrong. node-a is the active gateway and node-b
# the standby.
#
# lab: LAB_VARIANTS=bad-daemon

source "$BATS_TEST_DIRNAME/../helpers.bash"

setup_file() { deploy_nodes; }

update_steps() { k get ocn -o jsonpath='{.items[*].spec.currentUpdate.step}'; }

parked_gateway() {
  k get ocn -o jsonpath='{.items[?(@.status.lifecycle.phase=="Parked")].metadata.name}'
}

restart_gateway_kubelets() {
  restart_kubelet node-a
  restart_kubelet node-b
}

# Prints the images of the daemons' pods that are not terminating.
daemon_images() {
  get_pods -o json |
    jq -r '[.items[] | select(.metadata.deletionTimestamp == null).spec.containers[].image] | unique[]'
}

@test "kubelets of both gateways restart before and during a rollout" {
  old_pods=$(pod_names ovs ovn-controller)
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'

  restart_gateway_kubelets
  k rollout restart "ds/$CHASSIS-ovs" "ds/$CHASSIS-ovn-controller"
  eventually 300 'a gateway hands over' output_matches Replacing update_steps
  restart_gateway_kubelets

  wait_for_pods "$old_pods" ovs ovn-controller
  wait_for_recovery
  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
  eventually 60 'the DaemonSets count the new pods' output_is '3 3' \
    k get "ds/$CHASSIS-ovs" "ds/$CHASSIS-ovn-controller" \
    -o jsonpath='{.items[*].status.updatedNumberScheduled}'
}

@test "a park goes on while the updated successor is busy" {
  # With a port on each gateway, whichever is updated second has to park onto the other.
  defer nbctl lr-del second -- lsp-del second-peer
  nbctl lr-add second -- lrp-add second second-uplink 0a:00:00:00:72:01 172.31.70.2/24 \
    -- lsp-add outside second-peer -- lsp-set-type second-peer router \
    -- lsp-set-addresses second-peer router -- lsp-set-options second-peer router-port=second-uplink \
    -- lrp-set-gateway-chassis second-uplink "$(system_id node-b)" 30 \
    -- lrp-set-gateway-chassis second-uplink "$(system_id node-a)" 20
  old_pods=$(pod_names ovs)

  k rollout restart "ds/$CHASSIS-ovs"
  eventually 300 'a gateway is parked' output_matches . parked_gateway
  first=$(parked_gateway)
  second=$(tr ab ba <<<"$first")
  in_background phases kubectl -n "$NAMESPACE" get ocn "$second" --watch \
    -o jsonpath='{.status.lifecycle.phase}{"\n"}'
  wait_for_phase "$first" Active
  pid=$(daemon_pids "$first" ovn-controller)

  wait_for_phase "$second" MovingTraffic
  defer guest-exec "kill -CONT $pid"
  guest-exec "kill -STOP $pid"
  eventually 60 'the successor is reported' \
    output_matches '^False NotResponding' node_condition "$first" ControllerReady
  # The length of a recompute with many routers.
  sleep 22
  guest-exec "kill -CONT $pid"

  eventually 600 'the rollout is complete' output_matches '^True RolloutComplete' describe_rollout
  eventually 120 'all old pods are gone' pods_replaced "$old_pods" ovs
  wait_for_recovery
  eventually 60 'it was parked once, and has returned' \
    output_is "$(printf '%s\n' Active MovingTraffic Parked Returning Active)" uniq "$LAB/log/phases.log"
  eventually 60 'vm3 reaches the provider network' can_reach vm3 outside
}

@test "an image that cannot be pulled replaces no pod" {
  pods=$(non_terminating_pods)
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'

  defer restore_daemon_image
  set_daemon_image localhost/no-such-image:lab
  eventually 300 'the cause is reported' \
    output_matches '^False PodsFailed.*no-such-image:lab cannot be pulled' describe_rollout
  restore_daemon_image

  eventually 120 'only the old pods are left' output_is "$pods" pod_names ovs ovn-controller
  eventually 60 'the rollout is complete' output_matches '^True RolloutComplete' describe_rollout
  assert_loss east-west=0 north-south=0
}

@test "a daemon that fails after its restart stops at one node, which goes back" {
  start_flows 'north-south:vm3>outside'
  pods=$(pod_names ovs)

  defer restore_daemon_image
  set_daemon_image "${LAB_IMAGE%:*}:bad-daemon"
  eventually 600 'the rollout stops' \
    output_matches '^False PodsFailed.*failed on node node-[ab]' describe_rollout

  eventually 600 'the node has gone back' output_is "$LAB_IMAGE" daemon_images
  eventually 300 'its update has ended' output_is '' update_steps
  restore_daemon_image
  wait_for_recovery
  assert_output 'two nodes keep their pod' 2 grep -cFx "$pods" <<<"$(pod_names ovs)"
  assert_loss "north-south=$MAX_PLANNED_LOSS"
}
