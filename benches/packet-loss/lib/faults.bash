# Injects faults: killed daemons, database outages, reboots and nodes that leave without a drain.

# has_run_for_a_minute NODE DAEMON
has_run_for_a_minute() { [ "$(guest-exec "ps -o etimes= -p $(daemon_pids "$1" "$2")")" -gt 60 ]; }

# runs_once NODE DAEMON [OLD_PID]: succeeds if there is exactly one process, and it is not OLD_PID.
runs_once() {
  local pids
  pids=$(daemon_pids "$1" "$2") || return
  echo "$2 on $1: [$pids]"
  [ "$(wc -w <<<"$pids")" = 1 ] && [ "$pids" != "${3-}" ]
}

# kill_daemon NODE DAEMON
kill_daemon() {
  local pid
  pid=$(daemon_pids "$1" "$2")
  [ "$(wc -w <<<"$pid")" = 1 ] || fail "expected one $2 on $1, found [$pid]"
  guest-exec "kill -9 $pid"
  eventually 120 "$2 is restarted" runs_once "$1" "$2" "$pid"
  wait_for_recovery
}

# measure_kill NODE DAEMON: waits first, because a crash in the first minute is left to the kubelet.
measure_kill() {
  eventually 90 "$2 has run for a minute" has_run_for_a_minute "$1" "$2"
  measure kill_daemon "$1" "$2"
}

# Freezes all Southbound members for a while, and records how many pods were deleted meanwhile.
freeze_southbound() {
  local before
  trap 'signal_database sb CONT' EXIT
  signal_database sb STOP
  before=$(non_terminating_pods)
  sleep "${SOUTHBOUND_OUTAGE_S:-300}"
  record pods_deleted "$(comm -23 <(echo "$before") <(non_terminating_pods) | wc -l)"
  signal_database sb CONT
}

# reboot_node NODE: simulates a power cycle. The node loses its processes, its kernel datapath and
# /run, but keeps its disk. Returns when its daemons are running again.
reboot_node() {
  local daemon
  # shellcheck disable=SC2016 # expanded in the guest
  guest-exec "node=$1"'
    source /run/lab/guest/nodes
    netns=$(readlink /proc/$(cat /run/nodes/$node.pid)/ns/net)
    node_pids() {
      for proc in /proc/[0-9]*; do
        [ "$(readlink $proc/ns/net)" != "$netns" ] || echo ${proc#/proc/}
      done
    }

    # Containers with their own network namespace are found through their shim.
    for pid in $(node_pids); do
      case $(cat /proc/$pid/comm 2>/dev/null) in
        containerd-shim*) kill -9 $(pgrep -P $pid) 2>/dev/null ;;
      esac
    done
    for _ in 1 2 3 4 5; do
      pids=$(node_pids)
      [ -n "$pids" ] || break
      kill -9 $pids 2>/dev/null
      sleep 0.5
    done
    [ -z "$(node_pids)" ] || { echo "still running: $(node_pids)"; exit 1; }
    nsenter --net=/run/netns/$node ovs-dpctl del-dp system@ovs-system || exit 1
    rm -rf /tmp/nodes/$node/{state,containerd.sock,host/run/*/*}

    for i in "${!nodes[@]}"; do [ "${nodes[$i]}" != $node ] || index=$i; done
    disks=(a b c d e f)
    nsenter --net=/run/netns/$node setsid unshare -m -u /bin/bash /run/lab/guest/node $node \
      "${addresses[$index]}" "${subnets[$index]}" /dev/vd${disks[$index]} "$bin" \
      >/dev/null 2>&1 </dev/null &
    echo $! >/run/nodes/$node.pid'

  for daemon in ovsdb-server ovs-vswitchd ovn-controller; do
    eventually 300 "$daemon is running on $1" runs_once "$1" $daemon
  done
}

# leave COMMAND NODE: makes NODE leave with COMMAND, and waits until its chassis is deleted.
leave() {
  local id
  id=$(system_id "$2")
  "$@"
  deregister "$2" "$id"
}

# rejoin NODE
rejoin() {
  if ! kubectl get node "$1" >/dev/null 2>&1; then
    kubectl create -f "$LAB/bench/node.json"
  fi
  kubectl label --overwrite node "$1" "$CHASSIS_LABEL=true"
  eventually 300 'all nodes are ready' all_nodes_ready
}

# measure_leave COMMAND: the active gateway leaves, while only the other nodes have traffic.
measure_leave() {
  export TRAFFIC='north-south:vm3>outside east-west:vm2>vm3'
  export PROBE_ARP=1
  # Later events need three nodes, even if this one fails or times out.
  trap 'rejoin node-a' EXIT
  trap 'exit 143' TERM
  measure leave "$1" node-a
}
