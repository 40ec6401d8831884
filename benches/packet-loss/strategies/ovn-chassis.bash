# ovn-chassis manages the daemons. Every operation is a change to a label or to the OVNChassis.

export INSTANCE=$CHASSIS

# nodes_ready COUNT
nodes_ready() {
  output_is "$1" chassis_field '{.status.numberReady}' &&
    k wait --for=condition=Ready "ovnchassis/$CHASSIS" --timeout=1s
}

all_nodes_ready() { nodes_ready 3; }

install_daemons() {
  install-operator
  kubectl label --overwrite nodes --all "$CHASSIS_LABEL=true"
}

uninstall_daemons() { k delete ovnchassis "$CHASSIS" --timeout=120s; }

# set_uplink NODE INTERFACE: an empty INTERFACE leaves the node without an uplink.
set_uplink() {
  if [ "$2" = "$UPLINK" ]; then
    kubectl annotate node "$1" "$UPLINKS_ANNOTATION-"
  else
    kubectl annotate --overwrite node "$1" "$UPLINKS_ANNOTATION=physnet1=$2"
  fi
  eventually 60 "the uplink of $1 is [$2]" output_is "$2" uplink_ports "$1"
}

add_gateway_role() { kubectl label --overwrite node "$1" "$GATEWAY_LABEL=true"; }
remove_gateway_role() { kubectl label node "$1" "$GATEWAY_LABEL-"; }

# evacuate_gateway NODE: removes the label and waits for the evacuate Job. Uses a single watch,
# because polling with new processes would take CPU from the emulator during the measurement.
evacuate_gateway() {
  local template='{.metadata.name} {.status.conditions[?(@.type=="Complete")].status}{"\n"}'
  local updates watcher
  exec {updates}< <(
    exec timeout 900 kubectl -n "$NAMESPACE" get jobs --watch -o jsonpath="$template" 3>&-
  )
  watcher=$!
  remove_gateway_role "$1"
  grep -qx "$(job_name evacuate "$1") True" <&"$updates" || fail "$1 was not evacuated"
  kill "$watcher" 2>/dev/null || true
  exec {updates}<&-
}

# wait_for_phase NODE PHASE
wait_for_phase() { k wait "ocn/$1" --for=jsonpath='{.status.lifecycle.phase}'="$2" --timeout=900s; }

park() {
  kubectl annotate node "$1" ovn.openstack.c5c3.io/park=true
  wait_for_phase "$1" Parked
}

unpark() {
  kubectl annotate node "$1" ovn.openstack.c5c3.io/park-
  wait_for_phase "$1" Active
  eventually 120 "$1 hosts the ports" hosts_all_ports "$1"
}

set_daemon_image() {
  patch_chassis "{\"image\": {\"repository\": \"${1%:*}\", \"tag\": \"${1##*:}\"}}"
}

# Naming the previous image instead would be a new revision, whose rollout overlaps the next event.
restore_daemon_image() { patch_chassis '{"image": null}'; }

# wait_for_pods OLD_NAMES COMPONENT...: `kubectl rollout status` refuses the strategy OnDelete.
wait_for_pods() {
  local rollout='{.status.conditions[?(@.type=="RolloutReady")].reason}'
  k wait "ovnchassis/$CHASSIS" --for=jsonpath="$rollout"=RolloutProgressing --timeout=60s
  k wait "ovnchassis/$CHASSIS" --for=jsonpath="$rollout"=RolloutComplete --timeout=900s ||
    fail "the rollout did not finish: $(describe_rollout)"
  eventually 120 'all old pods are gone' pods_replaced "$@"
}

describe_rollout() { chassis_condition RolloutReady; }
