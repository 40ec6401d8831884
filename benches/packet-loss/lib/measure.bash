# Runs one repetition of an event under traffic and appends its result to $RESULTS.

# record KEY JSON: adds a field to the result of this repetition.
record() { jq -cn --arg key "$1" --argjson value "$2" '{($key): $value}' >>"$RUN_DIR/notes"; }

# Prints the state that an event should leave unchanged. The first two words of each line are its
# category. Counters, timestamps and the conntrack zones of gateway ports are left out.
print_state() {
  local node csv=(--format=csv --no-headings)
  local volatile='s/ ?ovn-(nb-cfg|nb-cfg-ts|installed-ts|startup-ts)=[0-9]+//g'
  volatile+='; s/ct-zone-cr-[^ =]+=[0-9]+ ?//'

  sbctl "${csv[@]}" --columns=hostname,name,_uuid list Chassis | sed 's/^/chassis row /'
  sbctl "${csv[@]}" --columns=logical_port,chassis find Port_Binding 'type=""' |
    sed 's/^/port binding /'
  sbctl "${csv[@]}" --columns=logical_port,chassis find Port_Binding type=chassisredirect |
    sed 's/^/gateway binding /'
  for node in $LAB_NODES; do
    # shellcheck disable=SC2016 # expanded on the node
    guest-exec -n "$node" '
      ip -o link show type geneve | sed "s/:.*//; s/^/tunnel device /"
      dump() {
        ovs-vsctl --timeout=10 --format=csv --data=bare --no-headings \
          --columns="$2external_ids,other_config" list "$1" | sed "s/^/local database $1 /"
      }
      dump Open_vSwitch
      dump Bridge name,
      dump Interface name,
      for port in $(cat /tmp/flows/*/stream.err); do
        ovs-dpctl dump-conntrack | grep "sport=$port,.*ESTABLISHED" |
          sed "s/,protoinfo.*//; s/^/tracked connection /"
      done' | sed -E "$volatile; s/^([a-z]+ [a-z]+)/\1 $node/"
  done
}

# changed_categories BEFORE AFTER: prints a JSON array. New conntrack entries are not a change,
# because a gateway that was active in between also tracks the connections.
changed_categories() {
  { diff <(sort "$1") <(sort "$2") || true; } |
    sed -nE '/^> tracked connection/d; s/^[<>] ([a-z]+ [a-z]+).*/\1/p' | sort -u | jq -Rn '[inputs]'
}

# Gives containers priority over the kubelets until the shell exits, which approximates a host with
# idle CPUs. Only suitable for events in which no daemon has to start.
prioritize_containers() {
  local weight=/sys/fs/cgroup/k8s.io/cpu.weight previous
  previous=$(guest-exec "cat $weight; echo 10000 >$weight")
  # shellcheck disable=SC2064 # expanded now on purpose
  trap "guest-exec 'echo $previous >$weight'" EXIT
}

print_result() {
  jq -r '
    def gaps: [.gaps[:40][] | "\(.at % 86400 | strftime("%H:%M:%S")) \(.lost)"] | join(", ");
    (.flows[] | "\(.traffic): lost \(.echo.lost) of \(.echo.sent)"
      + ", longest gap \(.echo.longest_gap_s) s, skipped \(.echo.skipped), gaps \(.echo | gaps)"
      + "; ARP \(.arp); stream \(.stream); new connections \(.connect); download \(.download)"),
    "took \(.took_s) s; changed \(.changed); \(.notes)"
    | "      " + .' "$RUN_DIR/result"
}

# measure COMMAND...: an event can set GATEWAYS, TRAFFIC and PROBE_ARP before it calls this.
measure() {
  local start duration status
  RUN_DIR=$LAB/bench/$STRATEGY-$EVENT-$REPETITION
  rm -rf "$RUN_DIR"
  mkdir -p "$RUN_DIR"
  touch "$RUN_DIR/notes"

  if ((ROUTERS > 0)) && [[ $TRAFFIC = north-south:* ]]; then
    TRAFFIC+=" $ROUTER_TRAFFIC"
  fi
  # shellcheck disable=SC2086 # a list
  ensure_gateways $GATEWAYS
  start_traffic
  print_state >"$RUN_DIR/before"
  # With many routers, ovn-controller would starve the kubelets.
  if [[ $EVENT =~ ^(gateway-|park-unclaimed|uplink-down|switch-down) ]] && ((ROUTERS == 0)); then
    prioritize_containers
  fi

  # The loss of an event that fails is recorded too.
  start=$(date +%s.%N)
  set +e
  (
    set -e
    "$@"
  )
  status=$?
  set -e
  duration=$(awk -v start="$start" -v end="$(date +%s.%N)" 'BEGIN {printf "%.1f", end - start}')

  wait_for_traffic
  sleep "$SETTLE_S"
  if [ -n "${PROBE_ARP-}" ]; then
    record arp "$(probe_arp)"
  fi
  print_state >"$RUN_DIR/after"
  stop_traffic >"$RUN_DIR/flows"
  jq -es 'all(.echo.sent > 0) and .[0].stream' "$RUN_DIR/flows" >/dev/null ||
    fail "the traffic generator exited early: $(cat "$RUN_DIR/flows")"

  jq -cs --arg event "$EVENT" --arg strategy "$STRATEGY" --arg image "$LAB_SUITE" \
    --argjson took "$duration" --argjson status $status --slurpfile notes "$RUN_DIR/notes" \
    --argjson changed "$(changed_categories "$RUN_DIR/before" "$RUN_DIR/after")" \
    '{$event, $strategy, $image, took_s: $took, finished: ($status == 0), $changed,
      notes: ($notes | add // {}), flows: .}' "$RUN_DIR/flows" | tee "$RUN_DIR/result" >>"$RESULTS"
  print_result >&2
  [ $status = 0 ] || fail "$* did not finish"
}
