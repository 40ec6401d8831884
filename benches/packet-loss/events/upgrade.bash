# Downgrades ovn-chassis to $UPGRADE_FROM and upgrades it again. The Chassis rows must not change.

if [ "$STRATEGY" != ovn-chassis ]; then
  return 0
fi

chassis_rows() { sbctl --bare --columns=_uuid,name list Chassis | sort; }

all_pods_run() {
  get_pods -o json |
    jq -e --arg image "$1" '[.items[].spec.containers[].image] | length >= 9 and all(. == $image)'
}

switch_to() {
  set_controller_image "$1"
  eventually 900 "all nodes run $1" all_pods_run "$1"
  wait_for_recovery
}

downgrade_and_upgrade() {
  local rows
  rows=$(chassis_rows)
  switch_to "${LAB_IMAGE%:*}:previous"
  switch_to "$LAB_IMAGE"
  output_is "$rows" chassis_rows || fail 'the Chassis rows changed'
}

measure downgrade_and_upgrade
