# Installs the release $RELEASE, and upgrades it by the commands of the documentation. Source this
# after the helpers of a mode. All nodes are gateways, and the tests of a file continue each other.

source "$REPO/tests/upgrade/record.bash"

# What tests/lab/build-release has exported.
RELEASE_SOURCE=$LAB_RELEASES/${RELEASE:?run this file with: make test-upgrade}
RELEASE_VERSION=$(sed -n 's/^version: //p' "$RELEASE_SOURCE/chart/Chart.yaml")
VERSION=$(sed -n 's/^version: //p' "$REPO/chart/Chart.yaml")

export GATEWAYS='node-a:30 node-b:20 node-c:10'
# The default of OVN, which the other tests stretch.
export BFD_MULT=3
# A rule of another program, which only the saved flows can bring back.
PROVIDER_RULE=priority=77,dl_type=0x88b5

# package_chart CHECKOUT IMAGE_TAG: prints the path of a chart whose own image has that tag.
package_chart() {
  local directory=$BATS_FILE_TMPDIR/chart-$2
  helm package "$1/chart" --app-version "$2" --destination "$directory" >&2
  echo "$directory"/*.tgz
}

# install_release_chart HELM_ARGUMENT...
install_release_chart() {
  local chart
  chart=$(package_chart "$RELEASE_SOURCE" "$RELEASE")
  CHART=$chart install-chart --set image.tag= "$@"
}

# run_documented PAGE TEXT: runs the block that contains TEXT, with the lab's chart and images.
run_documented() {
  local block chart
  block=$(read_code_block "$1" bash "$2")
  chart=$(package_chart "$REPO" "${LAB_IMAGE##*:}")
  block=${block//oci:\/\/registry.example\/charts\/ovn-chassis/$chart}
  block=${block//registry.example\/ovn-chassis:$VERSION/$LAB_IMAGE}
  block=${block//registry.example\/ovn-chassis:$RELEASE_VERSION/${LAB_IMAGE%:*}:$RELEASE}
  block=${block//REVISION/1}
  timeout 1100 bash -eo pipefail -c "$block"
}

gateway_priorities() {
  nbctl --format=csv --no-headings --columns=name,priority,external_ids list Gateway_Chassis | sort
}

# Runs the release with node-a parked, so that node-b is the active gateway.
deploy_release() {
  deploy_nodes
  # shellcheck disable=SC2086 # a list
  ensure_gateways $GATEWAYS
  use_static_arp
  gateway_priorities >"$BATS_FILE_TMPDIR/priorities"
  in_background chassis-rows ovsdb-client monitor --format=csv --no-headings \
    "unix:$LAB/central/sb1.sock" OVN_Southbound Chassis hostname,other_config

  park node-a
  for node in $LAB_NODES; do
    guest-exec -n "$node" "ovs-ofctl add-flow br-ex $PROVIDER_RULE,actions=drop"
  done
}

start_traffic_with_connections() {
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'
  open_connections download=100
}

# The CMS reads the flag in the Southbound database. A row's new value follows its old one.
assert_flags_stayed() {
  local versions
  pgrep -f 'ovsdb-client monitor .* Chassis hostname' || fail 'the Chassis rows are not monitored'
  versions=$(grep -E ',(initial|insert|delete|new),' "$LAB/log/chassis-rows.log")
  assert_output 'no gateway has lost its flag or its row' '' \
    sed -n -e '/enable-chassis-as-gw/!p' -e '/,delete,/p' <<<"$versions"
}

assert_traffic_stayed() {
  assert_connections_work
  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
  assert_flags_stayed
}

assert_node_a_is_parked() {
  assert_output 'node-a is parked' Parked k get ocn node-a -o jsonpath='{.status.lifecycle.phase}'
  eventually 180 'node-b hosts the port' hosts_all_ports node-b
}

# Waits until node-b has its port again, and no rollout would find the node busy.
wait_for_node_b() {
  eventually 300 'all nodes are ready' all_nodes_ready
  wait_for_phase node-b Active
  assert_node_a_is_parked
}

assert_provider_rules_stayed() {
  local node
  for node in $LAB_NODES; do
    assert_output_matches "$node has the rule of its provider bridge" "$PROVIDER_RULE" \
      guest-exec -n "$node" 'ovs-ofctl dump-flows br-ex'
  done
}

agent_versions() { k get ocn -o json | jq -r '[.items[].status.versions.agent] | unique | .[]'; }

assert_parked_gateway_returns() {
  start_traffic_with_connections
  unpark node-a
  wait_for_recovery

  assert_traffic_stayed
  assert_output 'the priorities are as before the upgrade' "$(<"$BATS_FILE_TMPDIR/priorities")" \
    gateway_priorities
}

# measure_baseline COMMAND...: COMMAND replaces the pods with those of the same version.
measure_baseline() {
  [ -n "${BASELINE-}" ] || skip 'BASELINE=1 runs this'
  start_traffic_with_connections
  "$@"
  assert_traffic_stayed
}

skip_unless_latest_release() {
  if [ "$RELEASE" != "$(lab_releases | tail -n 1)" ]; then
    skip 'a rollback goes back one release'
  fi
}
