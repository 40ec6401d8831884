# Rolls out the DaemonSets. The strategy sets $INSTANCE, which is both the prefix of their names and
# the app.kubernetes.io/instance label of their pods.

get_pods() { k get pods -l "app.kubernetes.io/instance=$INSTANCE" "$@"; }

# pod_names COMPONENT...
pod_names() {
  get_pods -o json | jq -r '.items[].metadata
    | select(.labels["app.kubernetes.io/component"] | IN($ARGS.positional[])).name' --args "$@" |
    sort
}

non_terminating_pods() {
  get_pods -o json | jq -r '.items[].metadata | select(.deletionTimestamp == null).name' | sort
}

# pods_replaced OLD_NAMES COMPONENT...
pods_replaced() {
  local names
  names=$(pod_names "${@:2}") || return
  output_is '' comm -12 <(echo "$names") <(echo "$1")
}

# Waits until all nodes are ready and the gateways are as they were before the event.
wait_for_recovery() {
  eventually 300 'all nodes are ready' all_nodes_ready
  # shellcheck disable=SC2086 # a list
  eventually 180 "the gateways are $GATEWAYS" gateways_match $GATEWAYS
}

# replace_pods COMPONENT...: restarts the DaemonSets, and waits until their old pods are gone.
replace_pods() {
  local component old_names
  old_names=$(pod_names "$@")
  [ -n "$old_names" ] || fail "there are no pods of $*"

  for component in "$@"; do
    k rollout restart "ds/$INSTANCE-$component"
  done
  wait_for_pods "$old_names" "$@"
}

# wait_for_pods OLD_NAMES COMPONENT...: a strategy may replace this.
wait_for_pods() {
  local component
  for component in "${@:2}"; do
    k rollout status "ds/$INSTANCE-$component" --timeout=900s ||
      fail "the rollout of $component did not finish"
  done
  eventually 120 'all old pods are gone' pods_replaced "$@"
}

# delete_pods NODE: waits until the next ones work.
delete_pods() {
  stop_pods "$1"
  wait_for_new_pods "$1"
}

# The same for the compute node, in a benchmark. Records how long the old pods take to stop.
delete_compute_pods() {
  local start=$EPOCHREALTIME
  stop_pods node-c
  record stop_s "$(jq -n "($EPOCHREALTIME - $start) * 10 | round / 10")"
  wait_for_new_pods node-c
}

# set_southbound NODE drop|accept: filters the node's connections to the database.
set_southbound() {
  guest-exec -n "$1" "nft 'table inet outage; delete table inet outage
    table inet outage { chain out { type filter hook output priority 0; tcp dport 6642 $2; }; }'"
}

# stop_pods NODE
stop_pods() {
  get_pods --field-selector "spec.nodeName=$1" -o name |
    xargs kubectl -n "$NAMESPACE" delete --timeout=400s
}

# wait_for_new_pods NODE
wait_for_new_pods() {
  local on_node=(--field-selector "spec.nodeName=$1" -o name)
  eventually 120 "$1 has new pods" output_matches . get_pods "${on_node[@]}"
  get_pods "${on_node[@]}" | xargs kubectl -n "$NAMESPACE" wait --for=condition=Ready --timeout=300s
  wait_for_recovery
}

# restart_daemonsets COMPONENT...
restart_daemonsets() {
  replace_pods "$@"
  wait_for_recovery
}

# roll_out_broken_image SECONDS IMAGE: records how many nodes the image reaches within SECONDS,
# and what the cluster reports about it. Its pods may be deleted before that, so they are
# listed repeatedly, into $RUN_DIR/pods.
roll_out_broken_image() {
  local deadline=$((SECONDS + $1))
  set_daemon_image "$2"
  while ((SECONDS < deadline)); do
    sleep 3
    get_pods -o json >>"$RUN_DIR/pods"
  done
  record stopped_at_nodes "$(jq -s --arg image "$2" '
    [.[].items[] | select(any(.spec.containers[]; .image == $image))]
    | group_by(.metadata.labels["app.kubernetes.io/component"])
    | map(map(.spec.nodeName) | unique | length)
    | max // 0' "$RUN_DIR/pods")"
  record condition "$(describe_rollout | jq -Rs 'rtrimstr("\n")')"
}
