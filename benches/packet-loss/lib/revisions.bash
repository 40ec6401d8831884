# Changes the settings that all nodes share, and follows their rollout. Only for ovn-chassis.

FORCE_REVISION_ANNOTATION=ovn.openstack.c5c3.io/force-revision
EMPTY_SOUTHBOUND_PORT=26642
export EMPTY_SOUTHBOUND=ssl:$LAB_HOST:$EMPTY_SOUTHBOUND_PORT

# chassis_condition TYPE: prints a condition of the OVNChassis as "STATUS REASON: MESSAGE".
chassis_condition() {
  chassis_field "{range .status.conditions[?(@.type=='$1')]}{.status} {.reason}: {.message}{end}"
}

spec_is_observed() {
  k get ovnchassis "$CHASSIS" -o json | jq -e '.metadata.generation == .status.observedGeneration'
}

# Succeeds if every node has verified the settings of the current spec.
rollout_is_complete() {
  local revision
  spec_is_observed || return
  output_matches '^True RolloutComplete' chassis_condition RolloutReady || return
  revision=$(chassis_field '{.status.rollout.revision}') || return
  k get ocn -o json | jq -e --arg revision "$revision" \
    '.items | all(.status.revision | .name == $revision and .state == "Verified")'
}

# Applies the settings of the current spec to all nodes at once, without verification.
force_revision() {
  local revision
  eventually 60 'the controller has seen the spec' spec_is_observed
  revision=$(chassis_field '{.status.rollout.revision}')
  k annotate --overwrite ovnchassis "$CHASSIS" "$FORCE_REVISION_ANNOTATION=$revision"
  eventually 120 "all nodes have revision $revision" rollout_is_complete
  k annotate ovnchassis "$CHASSIS" "$FORCE_REVISION_ANNOTATION-"
}

# force_settings JSON: like patch_chassis, followed by force_revision.
force_settings() { patch_chassis "$1" && force_revision; }

# bridge_mapping NETWORK BRIDGE [INTERFACE]: prints the JSON for patch_chassis.
bridge_mapping() {
  jq -cn --arg physicalNetwork "$1" --arg bridge "$2" --arg interface "${3-}" \
    --arg address "$UPSTREAM_ROUTER" '{bridgeMappings: [
      {$physicalNetwork, $bridge, $interface, probe: {$address}} | del(.[] | select(. == ""))]}'
}

# southbound_for_nodes [ADDRESS]: prints the JSON for patch_chassis. No ADDRESS unsets the field.
southbound_for_nodes() {
  jq -cn '{centralRef: {southboundForNodes: $ARGS.positional[0]}}' --args "$@"
}

# Starts a Southbound database at $EMPTY_SOUTHBOUND that accepts the nodes, but has no ovn-northd.
start_empty_southbound() {
  local directory=$LAB/empty-southbound
  stop_empty_southbound
  mkdir "$directory"
  ovsdb-tool create "$directory/db" "$OVN_PKGDATADIR/ovn-sb.ovsschema"
  # bats waits for every process that holds descriptor 3 open, and 8 is the lab's lock.
  ip netns exec "$LAB_NETNS" ovsdb-server "$directory/db" --detach \
    --pidfile="$directory/pid" --unixctl="$directory/ctl" \
    -vconsole:off --log-file="$LAB/log/empty-southbound.log" \
    --remote="punix:$directory/sock" --remote="pssl:$EMPTY_SOUTHBOUND_PORT:$LAB_HOST" \
    --private-key="$LAB/ovn-pki/sb.key" --certificate="$LAB/ovn-pki/sb.crt" \
    --ca-cert="$LAB/central/sb-ca.crt" </dev/null 3>&- 8>&-
  ovn-sbctl --timeout=30 --db="unix:$directory/sock" init
}

stop_empty_southbound() {
  ovs-appctl --timeout=10 -t "$LAB/empty-southbound/ctl" exit 2>/dev/null || true
  rm -rf "$LAB/empty-southbound"
}

# Records every Southbound address and bridge mapping that a node is given, until
# stop_settings_watch.
start_settings_watch() {
  local template='{.metadata.name} {.spec.ovnRemote} {.spec.bridgeMappings}{"\n"}'
  rm -f "$LAB/settings-watch"
  kubectl -n "$NAMESPACE" get ocn --watch -o jsonpath="$template" \
    >"$LAB/settings-watch" </dev/null 3>&- 8>&- &
  SETTINGS_WATCH_PID=$!
  eventually 30 'the watch has started' test -s "$LAB/settings-watch"
}

stop_settings_watch() { kill "$SETTINGS_WATCH_PID"; }

# nodes_that_received TEXT: prints the nodes whose settings have contained TEXT during the watch.
nodes_that_received() {
  kill -0 "$SETTINGS_WATCH_PID" || return
  awk -v text="$1" 'index($0, text) {print $1}' "$LAB/settings-watch" | sort -u | xargs
}

# try_bad_settings BAD_JSON TEXT GOOD_JSON: leaves BAD_JSON in the spec until $BAD_SETTINGS_S
# seconds after the rollout has stopped, and records how many nodes have received TEXT.
try_bad_settings() {
  local nodes
  eventually 300 'no rollout is in progress' rollout_is_complete
  start_settings_watch
  # shellcheck disable=SC2064 # expanded now on purpose
  trap "patch_chassis ${3@Q}; stop_settings_watch" EXIT

  patch_chassis "$1"
  eventually 300 'the rollout stops' output_matches '^False' chassis_condition RolloutReady
  sleep "${BAD_SETTINGS_S:-20}"
  record condition "$(describe_rollout | jq -Rs 'rtrimstr("\n")')"

  patch_chassis "$3"
  eventually 300 'the correction is rolled out' rollout_is_complete
  nodes=$(nodes_that_received "$2")
  record stopped_at_nodes "$(wc -w <<<"$nodes")"
  wait_for_recovery
}

# measure_bad_settings BAD_JSON TEXT GOOD_JSON: with traffic between each pair of nodes, because the
# controller chooses the first node.
measure_bad_settings() {
  export TRAFFIC='north-south:vm3>outside
    east-west-ab:vm1>vm2 east-west-bc:vm2>vm3 east-west-ca:vm3>vm1'
  measure try_bad_settings "$@"
}
