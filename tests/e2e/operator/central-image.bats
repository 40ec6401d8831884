#!/usr/bin/env bats
# The nodes follow the image of the OVNCentral, from our OVN 25.03 to 26.03, but not back. The
# central really runs 25.03, because older nodes do not understand the flows of a northd of 26.03.
#
# lab: LAB_SUITE=trixie LAB_HOST_SUITE=trixie LAB_VARIANTS=cobaltcore

source "$BATS_TEST_DIRNAME/../helpers.bash"

setup_file() { deploy_nodes; }

ovn_releases() {
  k get ocn -o json | jq -r '[.items[].status.versions.ovn[:5]] | join(" ")'
}

# wait_for_image IMAGE OVN_RELEASE
wait_for_image() {
  eventually 900 "the nodes run OVN $2" output_is "$2 $2 $2" ovn_releases
  eventually 300 'the rollout is complete' \
    output_matches '^True RolloutComplete' chassis_condition RolloutReady
  wait_for_recovery
  assert_output 'the installed image' "$1" chassis_field '{.status.installedImage}'
}

@test "nodes follow the image of the central under traffic" {
  assert_output 'the nodes start with our image' "$LAB_IMAGE" \
    chassis_field '{.status.installedImage}'
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'

  report_installed_image "$COBALTCORE_IMAGE"

  wait_for_image "$COBALTCORE_IMAGE" 26.03
  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
}

@test "an older image of the central replaces no daemon" {
  pods=$(non_terminating_pods)
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'

  report_installed_image "$LAB_IMAGE"

  eventually 180 'the downgrade is refused' output_matches \
    '^False PodsFailed.*would downgrade OVN from 26.03.* to 25.03' chassis_condition RolloutReady
  assert_output 'the old pods are left' 6 grep -cFx "$pods" <<<"$(non_terminating_pods)"
  assert_loss east-west=0 north-south=0
  assert_output 'the nodes keep their version' '26.03 26.03 26.03' ovn_releases
}

@test "spec.image downgrades on purpose" {
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'

  set_daemon_image "$LAB_IMAGE"

  wait_for_image "$LAB_IMAGE" 25.03
  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
}
