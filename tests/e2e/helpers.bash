# Fixtures and assertions for the end-to-end tests.
#
# errexit ignores `! command` and a failed `$(command)` in an argument. To check what a command
# prints, use assert_output or assert_output_matches, which also fail if the command does.

source "$(dirname "${BASH_SOURCE[0]}")/../lab/common.bash"
source "$REPO/benches/packet-loss/lib/all.bash"
source "$REPO/benches/packet-loss/strategies/ovn-chassis.bash"

# start_traffic waits until the flows work, so the gateways need no further time to settle.
export GATEWAY_SETTLE_S=0

# At the benchmark's 100 packets per second, two flows can take over a quarter of the emulated CPUs.
PACKETS_PER_SECOND=20
export INTERVAL_US=$((1000000 / PACKETS_PER_SECOND))

# The north-south packets that a test may lose while a gateway port moves away and back.
export MAX_PLANNED_LOSS=$((2 * PACKETS_PER_SECOND))
export MAX_FAILOVER_LOSS=$((5 * PACKETS_PER_SECOND))
# For a flow without TCP, while ovs-vswitchd restarts at both ends. An emulated node can leave ARP
# unanswered for longer than Linux waits, so an entry that expires just then costs packets: up
# to ten seconds of them at each end.
export MAX_ARP_LOSS=$((2 * 10 * PACKETS_PER_SECOND))

# Available with LAB_VARIANTS=cobaltcore.
export COBALTCORE_IMAGE=${LAB_IMAGE%:*}:cobaltcore

setup() {
  set -uo pipefail
  DEFERRED=()
  TIMEOUT_PID=${BATS_killer_pid-}
}

teardown() {
  local i result=0
  # After errexit, bats 1.13 has lost this local variable. It would then not report the failure,
  # and wait for the test's timeout.
  [ -v BATS_killer_pid ] || BATS_killer_pid=$TIMEOUT_PID
  if [ -z "${BATS_TEST_COMPLETED-}" ]; then
    print_diagnostics
    ovn-chassis support-bundle -o "$LAB/log/support-bundle-$BATS_TEST_NUMBER.tar.gz" || true
  fi
  for ((i = ${#DEFERRED[@]} - 1; i >= 0; i--)); do
    eval "${DEFERRED[i]}" || result=1
  done
  return $result
}

# defer COMMAND...: runs COMMAND after the test, even if it fails. The last one deferred runs first.
defer() { DEFERRED+=("${*@Q}"); }

# bats waits for every process that has inherited its descriptors, such as a daemon.
close_bats_descriptors() {
  local descriptor
  for descriptor in "/proc/$BASHPID/fd"/*; do
    descriptor=${descriptor##*/}
    if ((descriptor > 2)); then
      exec {descriptor}>&-
    fi
  done
}

# in_background LOG_NAME COMMAND...: runs a daemon in the lab's namespace, until the lab stops.
in_background() (
  exec >"$LAB/log/$1.log" 2>&1 </dev/null
  close_bats_descriptors
  ip netns exec "$LAB_NETNS" "${@:2}" &
)

# assert_output DESCRIPTION EXPECTED COMMAND...
assert_output() {
  output_is "${@:2}" || fail "$1"
  echo "ok: $1"
}

# assert_output_matches DESCRIPTION REGEX COMMAND...
assert_output_matches() {
  output_matches "${@:2}" || fail "$1"
  echo "ok: $1"
}

# assert_matches DESCRIPTION REGEX TEXT
assert_matches() { assert_output_matches "$1" "$2" printf '%s' "$3"; }

count_status_nodes() { chassis_field '{.status.nodes[*].name}' | wc -w; }

# set_roles 'CHASSIS_NODE...' 'GATEWAY_NODE...': gives exactly these nodes the two roles, and waits
# until they are ready and all others have left.
set_roles() {
  local node chassis gateway count=0
  for node in $LAB_NODES; do
    chassis=$CHASSIS_LABEL-
    gateway=$GATEWAY_LABEL-
    if [[ " $1 " = *" $node "* ]]; then
      chassis=$CHASSIS_LABEL=true
      count=$((count + 1))
    fi
    if [[ " $2 " = *" $node "* ]]; then
      gateway=$GATEWAY_LABEL=true
    fi
    kubectl label --overwrite node "$node" "$gateway" "$chassis" >/dev/null
  done
  eventually 120 "status.nodes has $count entries" output_is $count count_status_nodes
  eventually 360 "$count nodes are ready" nodes_ready $count
  # A gateway announces itself only once its uplink is up.
  for node in $2; do
    eventually 60 "$node has enable-chassis-as-gw" has_gateway_option "$node"
  done
}

# Runs three nodes with workloads. node-a is the active gateway, and node-b its standby. Installs the
# sidecar example if the test has sourced sidecar.bash, and the operator otherwise.
deploy_nodes() {
  install_daemons
  set_roles 'node-a node-b node-c' 'node-a node-b'
  create_topology
  ensure_gateways node-a:30 node-b:20
}

wait_for_north_south() { eventually 60 'vm3 reaches the provider network' can_reach vm3 outside; }

start_with_two_gateways() {
  ensure_gateways node-a:30 node-b:20
  wait_for_north_south
}

# Prints the output of `ovn-chassis status`, and succeeds only if that reports a problem.
failing_status() { ! ovn-chassis status 2>&1; }

# read_code_block PAGE LANGUAGE TEXT: prints the fenced block of a page that contains TEXT.
read_code_block() {
  awk -v RS='```' -v language="$2" -v text="$3" \
    'sub("^" language "\n", "") && index($0, text) { print; found = 1 } END { exit !found }' \
    "$REPO/$1" || fail "$1 has no block that contains $3"
}

# assert_job_completes KIND NODE SECONDS: the Job must be created within SECONDS.
assert_job_completes() {
  local job
  job=$(job_name "$1" "$2")
  # `kubectl wait` fails at once if the Job does not exist yet.
  eventually "$3" "the $1 Job exists" k get "job/$job"
  assert_output "the $1 Job completes" "job.batch/$job condition met" \
    k wait --for=condition=complete "job/$job" --timeout=5m
}

# report_installed_image IMAGE: as the operator of the OVNCentral would.
report_installed_image() {
  k patch ovncentral controlplane-ovn --subresource=status --type=merge \
    -p "{\"status\": {\"installedImage\": \"$1\"}}"
}

# drain_by_guide NODE: removes the two labels, and waits for the Jobs of each.
drain_by_guide() {
  kubectl label node "$1" "$GATEWAY_LABEL-"
  assert_job_completes apply "$1" 10
  assert_job_completes evacuate "$1" 10
  kubectl label node "$1" "$CHASSIS_LABEL-"
  assert_job_completes chassis-del "$1" 60
}

# count_rows SYSTEM_ID: counts the rows of a chassis in both databases.
count_rows() {
  {
    sbctl --bare --columns=_uuid find Chassis "name=$1" \
      -- --columns=_uuid find Chassis_Private "name=$1" \
      -- --columns=_uuid find Encap "chassis_name=$1" || echo failed
    nbctl --bare --columns=_uuid find Gateway_Chassis "chassis_name=$1" \
      -- --columns=_uuid find HA_Chassis "chassis_name=$1" || echo failed
  } | wc -w
}

# node_condition NODE TYPE: prints a condition of an OVNChassisNode as "STATUS REASON: MESSAGE".
node_condition() {
  k get ocn "$1" \
    -o jsonpath="{range .status.conditions[?(@.type=='$2')]}{.status} {.reason}: {.message}{end}"
}

node_address() {
  kubectl get node "$1" -o jsonpath='{.status.addresses[?(@.type=="InternalIP")].address}'
}

# pod_on NODE COMPONENT: prints the names of the matching pods, oldest first.
pod_on() {
  k get pods --field-selector "spec.nodeName=$1" -l "app.kubernetes.io/component=$2" \
    --sort-by=.metadata.creationTimestamp -o jsonpath='{.items[*].metadata.name}'
}

# failed_prestop_events [POD]
failed_prestop_events() {
  k get events --field-selector "reason=FailedPreStopHook${1:+,involvedObject.name=$1}" \
    -o jsonpath='{.items[*].metadata.uid}'
}

# event_messages REASON
event_messages() {
  k get events --field-selector "reason=$1" -o jsonpath='{range .items[*]}{.message}{"\n"}{end}'
}

assert_clean_stops() {
  assert_output 'no preStop hook has failed' '' event_messages FailedPreStopHook
  assert_output 'no gateway has stopped with ports' '' event_messages StoppedWithPorts
}

# assert_stop_keeps_traffic COMMAND...: COMMAND has the kubelet stop ovs-vswitchd on node-a.
assert_stop_keeps_traffic() {
  local pid
  pid=$(daemon_pids node-a ovs-vswitchd)
  flush_standby
  start_flows 'north-south:vm3>outside'
  open_connections download=2 remapped=2

  "$@"
  guest-exec "timeout 180 tail --pid=$pid -f /dev/null"

  assert_output 'node-b hosts the port' "$(chassis_uuid node-b)" active_chassis
  assert_connections_work
}

# Continues assert_stop_keeps_traffic.
assert_return_keeps_traffic() {
  connections open download=2 remapped=2
  wait_for_new_pods node-a

  assert_connections_work
  assert_loss "north-south=$MAX_PLANNED_LOSS"
}

# restart_kubelet NODE [--node-labels=LABELS]: keeps its environment and its other flags.
restart_kubelet() {
  # shellcheck disable=SC2016 # expanded on the node
  guest-exec -n "$1" "node=$1 labels='${2-}'"'
    old=$(cat /run/nodes/$node.pid)
    mapfile -d "" -t environment </proc/$old/environ
    mapfile -d "" -t arguments </proc/$old/cmdline
    command=()
    for argument in "${arguments[@]}"; do
      [[ $argument = --node-labels=* ]] || command+=("$argument")
    done
    # The guest reports a node as dead if this process does not exist.
    echo $$ >/run/nodes/$node.pid
    kill "$old"
    while [ -e "/proc/$old/exe" ]; do sleep 0.2; done
    echo 0 >/sys/fs/cgroup/node/cgroup.procs
    env -i "${environment[@]}" "${command[@]}" $labels \
      >>/run/lab/log/kubelet-$node.log 2>&1 </dev/null &
    echo $! >/run/nodes/$node.pid'
}

# lab_curl ARGUMENT...: runs curl in the lab's network, trusting the API server's CA.
lab_curl() { ip netns exec "$LAB_NETNS" curl -sS -m 20 --cacert "$LAB/pki/ca.crt" "$@"; }

# create_host_port NODE SWITCH MAC ADDRESS: connects the node itself to a logical switch.
create_host_port() {
  nbctl lsp-add "$2" "$2-$1" -- lsp-set-addresses "$2-$1" "$3 $4"
  guest-exec -n "$1" "
    ovs-vsctl add-port br-int host -- set Interface host type=internal external_ids:iface-id=$2-$1
    ip link set host address $3
    ip addr add $4/24 dev host
    ip link set host up"
}

# Connects node-a (192.168.30.1) and node-b (192.168.30.2) to a logical switch.
create_host_ports() {
  nbctl ls-add two-hosts
  create_host_port node-a two-hosts 02:00:00:00:30:01 192.168.30.1
  create_host_port node-b two-hosts 02:00:00:00:30:02 192.168.30.2
}

delete_host_ports() {
  nbctl --if-exists ls-del two-hosts &&
    guest-exec -n node-a 'ovs-vsctl --if-exists del-port br-int host' &&
    guest-exec -n node-b 'ovs-vsctl --if-exists del-port br-int host'
}

# start_flows NAME:FROM>TO...: sends echo requests on each flow, until assert_loss.
start_flows() {
  TRAFFIC=$*
  defer kill_traffic
  start_traffic
}

# assert_loss NAME=MAX_LOST...: stops the flows, and fails if one has lost more packets than that or
# does not work any more. The counts also appear in the output of a test that passes.
assert_loss() {
  local flow endpoints results limit name result exceeded=''
  # This comes first, so that an outage that is still going on is counted in full.
  for flow in $TRAFFIC; do
    [[ " $*" = *" ${flow%%:*}="* ]] || fail "assert_loss needs a limit for the flow ${flow%%:*}"
    endpoints=${flow#*:}
    eventually 60 "${flow%%:*} traffic works" can_reach "${endpoints%>*}" "${endpoints#*>}"
  done

  results=$(stop_traffic)
  for limit in "$@"; do
    name=${limit%=*}
    result=$(jq -cse --arg name "$name" '.[] | select(.traffic == $name).echo' <<<"$results") ||
      fail "the flow $name has no result: $results"
    jq -r --arg name "$name" --arg limit "${limit#*=}" <<<"$result" >&3 \
      '"#   \($name): lost \(.lost) of \(.sent) packets (at most \($limit)), " +
        "longest gap \(.longest_gap_s) s"'
    if ! jq -e --argjson limit "${limit#*=}" --argjson rate $PACKETS_PER_SECOND \
      '.sent > $rate and .lost <= $limit' <<<"$result"; then
      exceeded+=$'\n'"$name: $result"
    fi
  done
  [ -z "$exceeded" ] || fail "too many packets were lost, or too few were sent:$exceeded"
}

# open_connections KIND=COUNT...: holds idle connections through the gateway until the test ends.
open_connections() {
  defer stop_connections
  start_connections
  connections open "$@"
  assert_connections_work
}

assert_connections_work() {
  local result kind
  result=$(connections check 60) || fail "$result"
  for kind in $result; do
    [[ $kind = *"=${kind#*/}/"* ]] || fail "some connections do not work: $result"
  done
  echo "ok: all connections work: $result"
}

# start_ping NETNS ADDRESS INTERVAL_US: pings from a network namespace of the guest until stop_ping.
start_ping() {
  guest-exec "
    nsenter --net=/run/netns/$1 setsid /run/traffic echo $2 $3 \
      >/tmp/ping.json 2>/dev/null </dev/null &
    echo \$! >/tmp/ping.pid"
}

# Prints the result as JSON.
stop_ping() {
  # shellcheck disable=SC2016 # expanded in the guest
  guest-exec '
    pid=$(cat /tmp/ping.pid)
    kill -TERM $pid
    while kill -0 $pid 2>/dev/null; do sleep 0.2; done
    cat /tmp/ping.json'
}

# assert_no_loss MIN_SENT RESULT
assert_no_loss() {
  # shellcheck disable=SC2016 # a jq variable
  assert_output "more than $1 packets were sent and none was lost: $2" 'true 0' \
    jq -r --argjson min "$1" '"\(.sent > $min) \(.lost)"' <<<"$2"
}

# take_bundle ARGUMENT...: unpacks a new support bundle into $bundle.
take_bundle() {
  local directory
  directory=$(mktemp -d "$BATS_TEST_TMPDIR/bundle.XXXXXX")
  ovn-chassis support-bundle -o "$directory/bundle.tar.gz" "$@"
  tar -xzf "$directory/bundle.tar.gz" -C "$directory"
  bundle=$directory/ovn-chassis-support
}

assert_bundle_is_complete() {
  local text
  assert_output 'everything could be read' '' cat "$bundle/errors.txt"
  for text in 'Bridge br-ex' 'Remote Session State: up' '^connected'; do
    assert_output_matches 'the state of node-a' "$text" cat "$bundle/nodes/node-a.txt"
  done
}
