# shellcheck shell=bash
# Words that ways and events share. Sourced by `run`, in front of them.
#   way, image   what is measured (set by `run`)
#   measure COMMAND…   runs it under traffic and writes down one repetition

NAMESPACE=openstack CHASSIS=controlplane-chassis
k() { kubectl -n "$NAMESPACE" "$@"; }
say() { printf '      %s\n' "$*" >&2; }
fail() { printf 'FAILED: %s\n' "$*" >&2; exit 1; }
now() { date +%s.%N; }
since() { awk -v a="$1" -v b="$(now)" 'BEGIN {printf "%.1f", b - a}'; }
# eventually SECONDS WHAT COMMAND…: repeats until it succeeds; shows its last output if it never does
eventually() {
  local deadline=$((SECONDS + $1)) what=$2 out
  shift 2
  until out=$("$@" 2>&1); do
    [ $SECONDS -lt $deadline ] || { printf 'FAILED: %s\n%s\n' "$what" "$out" >&2; exit 1; }
    sleep .3
  done
}
system_id() { sbctl --bare --columns=name find Chassis "hostname=$1"; }
chassis_row() { sbctl --bare --columns=_uuid find Chassis "hostname=$1"; }

# The workloads, as namespaces of the guest: vm1 on node-a, vm2 on node-b, vm3 on node-c, "outside" behind the provider network.
address_of() { case $1 in vm[1-9]) echo "192.168.70.1${1#vm}" ;; outside) echo 172.31.70.100 ;; *) fail "no address of $1" ;; esac; }
reaches() {
  local out
  out=$(guest-exec "timeout -s TERM 1 nsenter --net=/run/netns/$1 /run/traffic echo $(address_of "$2") 100000")
  [ "$(jq '.sent > 3 and .lost == 0' <<<"$out")" = true ] || { echo "$out"; return 1; }
}

# How every event begins that does not say otherwise: the gateways by priority, the first one is the active one; and the traffic,
# "NAME:FROM>TO", the first one's losses are the event's. AFTERWARDS is a command that looks at something before the traffic ends.
GATEWAYS='node-a:30 node-b:20'
TRAFFIC='east-west:vm1>vm2 north-south:vm3>outside'
AFTERWARDS=''

no_traffic() { guest-exec 'kill -9 $(cat /tmp/roll/*/*.pid 2>/dev/null) 2>/dev/null; rm -rf /tmp/roll'; }
start_traffic() {
  local flow pair from to
  no_traffic # What an earlier event that failed may have left.
  for flow in $TRAFFIC; do
    pair=${flow#*:}
    from=${pair%>*} to=${pair#*>}
    eventually 90 "$from reaches $to before anything is done" reaches "$from" "$to"
    guest-exec "
      mkdir -p /tmp/roll/${flow%%:*}
      cd /tmp/roll/${flow%%:*}
      begin() { nsenter --net=/run/netns/$from setsid /run/traffic \$* >\$1 2>\$1.err </dev/null & echo \$! >\$1.pid; }
      begin echo $(address_of "$to") $INTERVAL_US
      begin stream $(address_of "$to") 7070
      case '$event' in roll-* | kill-*) begin connect $(address_of "$to") 7070 ;; esac"
  done
  sleep 2
}
# A long outage is counted to its end, if it has one.
traffic_returns() {
  local flow pair deadline=$((SECONDS + ${RETURN_S:-180}))
  for flow in $TRAFFIC; do
    pair=${flow#*:}
    until reaches "${pair%>*}" "${pair#*>}" >/dev/null; do
      [ $SECONDS -lt $deadline ] || { note still_cut_off "\"${flow%%:*}\""; break; }
    done
  done
}
# Ends it and prints what each flow counted, one a line. A connection that broke has ended by itself, and is counted.
stop_traffic() {
  local flow
  guest-exec '
    cd /tmp/roll
    kill -TERM $(cat */*.pid) 2>/dev/null
    for p in $(cat */*.pid); do for i in $(seq 300); do kill -0 $p 2>/dev/null || break; sleep .2; done; done'
  for flow in $TRAFFIC; do
    guest-exec "
      cd /tmp/roll/${flow%%:*}
      counted() { [ -s \$1 ] && cat \$1 || echo null; }
      echo '{\"traffic\": \"${flow%%:*}\"', '\"echo\":' \$(counted echo), '\"stream\":' \$(counted stream), '\"connect\":' \$(counted connect)}"
  done
}

# What has to be after an event what it was before: registrations, bindings, the tunnels' devices, what the local databases were told (without
# what counts up, tells a time or comes and goes with a gateway's role), and the kernel's entries of the TCP connections that live meanwhile. The
# first two words say which it is.
fingerprint() {
  local node
  sbctl --format=csv --no-headings --columns=hostname,name,_uuid list Chassis | sed 's/^/chassis row /'
  sbctl --format=csv --no-headings --columns=logical_port,chassis find Port_Binding 'type=""' | sed 's/^/port binding /'
  sbctl --format=csv --no-headings --columns=logical_port,chassis find Port_Binding type=chassisredirect | sed 's/^/gateway binding /'
  for node in $LAB_NODES; do
    guest-exec -n "$node" '
      ip -o link show type geneve | sed "s/:.*//; s/^/tunnel device /"
      told() { ovs-vsctl --timeout=10 --format=csv --data=bare --no-headings --columns="$2external_ids,other_config" list "$1" | sed "s/^/local database $1 /"; }
      told Open_vSwitch
      told Bridge name,
      told Interface name,
      for port in $(cat /tmp/roll/*/stream.err); do ovs-dpctl dump-conntrack | grep "sport=$port,.*ESTABLISHED" | sed "s/,protoinfo.*//; s/^/tracked connection /"; done' |
      sed -E "s/ ?ovn-(nb-cfg|nb-cfg-ts|installed-ts|startup-ts)=[0-9]+//g; s/ct-zone-cr-[^ =]+=[0-9]+ ?//; s/^([a-z]+ [a-z]+)/\1 $node/"
  done
}
# Connections may be tracked on more nodes than before: a gateway that had the role for a time knows them too.
differences() { # BEFORE AFTER
  { diff <(sort "$1") <(sort "$2") || true; } | sed -nE '/^> tracked connection/d; s/^[<>] ([a-z]+ [a-z]+).*/\1/p' | sort -u | jq -Rn '[inputs]'
}

# note KEY JSON: what else the repetition's row says
note() { jq -cn --arg key "$1" --argjson value "$2" '{($key): $value}' >>"$out/notes"; }
# Where no container has to start, daemons get the emulated processors before anything else, as they do on a machine that is not full.
daemons_go_first() {
  local weight=/sys/fs/cgroup/k8s.io/cpu.weight before
  before=$(guest-exec "cat $weight; echo 10000 >$weight")
  # shellcheck disable=SC2064 # expanded now
  trap "guest-exec 'echo $before >$weight'" EXIT
}
measure() {
  local out=$LAB/roll/$way-$event-$repetition begun took finished
  rm -rf "$out"
  mkdir -p "$out"
  # shellcheck disable=SC2086 # a list
  gateways_are $GATEWAYS
  start_traffic
  fingerprint >"$out/before"
  case $event in gateway-*) daemons_go_first ;; esac
  begun=$(now)
  # What does not come to its end lost packets too: it is written down all the same.
  set +e
  (set -e; "$@")
  finished=$?
  set -e
  took=$(since "$begun")
  traffic_returns
  sleep "$SETTLE_S"
  $AFTERWARDS
  fingerprint >"$out/after"
  stop_traffic >"$out/flows"
  jq -es 'all(.echo.sent > 0 and .stream)' "$out/flows" >/dev/null || fail "the traffic did not last: $(cat "$out/flows")"
  touch "$out/notes"
  jq -cs --arg event "$event" --arg way "$way" --arg image "$image" --argjson took "$took" --argjson finished $finished \
    --argjson changed "$(differences "$out/before" "$out/after")" --slurpfile notes "$out/notes" \
    '{event: $event, way: $way, image: $image, took_s: $took, finished: ($finished == 0), changed: $changed, notes: ($notes | add // {}), flows: .}' "$out/flows" | tee "$out/row" >>"$RESULTS"
  jq -r '(.flows[] | "\(.traffic): \(.echo.lost) of \(.echo.sent) lost, longest gap \(.echo.longest_gap_s) s, skipped \(.echo.skipped), gaps \([.echo.gaps[] | "\(.at % 86400 | strftime("%H:%M:%S")) \(.lost)"] | join(", ")); stream \(.stream); new connections \(.connect)"),
    "took \(.took_s) s; changed \(.changed); \(.notes)"' "$out/row" | while read -r line; do say "$line"; done
  [ $finished = 0 ] || fail "$* did not come to its end"
}
