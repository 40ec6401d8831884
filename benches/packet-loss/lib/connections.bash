# Idle connections through the gateway, which connections.py holds.

# set_transfer true|false
set_transfer() {
  local node port=''
  if [ "$1" = true ]; then
    port=9479
  fi
  patch_chassis "{\"drain\": {\"transferConnections\": $1}}"
  for node in node-a node-b; do
    eventually 60 "$node has transferConnections=$1" \
      output_is "$port" k get ocn $node -o jsonpath='{.status.transferEndpoint.port}'
  done
}

# Closes any earlier connections.
start_connections() {
  stop_connections
  guest-exec "
    mkdir /tmp/connections
    cd /tmp/connections
    cat >connections.py <<'END'
$(<"$BENCH/connections.py")
END
    mkfifo request response
    ulimit -n 8192
    setsid python3 -IS connections.py request response >log 2>&1 </dev/null &
    echo \$! >pid"
}

stop_connections() {
  # shellcheck disable=SC2016 # expanded in the guest
  guest-exec 'kill -9 $(cat /tmp/connections/pid 2>/dev/null) 2>/dev/null; rm -rf /tmp/connections'
}

# A connection that reuses the ports of an earlier one survives a move without a transfer, if the
# standby still has that one's entry.
flush_standby() { guest-exec -n node-b 'conntrack -F'; }

# connections open KIND=COUNT... | check SECONDS: see connections.py.
connections() {
  guest-exec "
    cd /tmp/connections
    timeout 120 sh -c 'echo $* >request' && grep . response && exit
    sleep 2
    cat log
    exit 1"
}

# seed_entries COUNT: spreads that many SNAT entries over the routers of topology/routers on node-a,
# and removes those of an earlier call from both gateways.
seed_entries() {
  local node
  for node in node-a node-b; do
    guest-exec -n $node 'conntrack -D -d 198.51.100.1 >/dev/null 2>&1 || true'
  done
  # shellcheck disable=SC2016 # expanded on the node
  guest-exec -n node-a "count=$1"'
    set -e
    zones=($(ovs-vsctl br-get-external-id br-int | sed -n "s/^ct-zone-router-.*_snat=//p"))
    for ((port = 1; port <= count; port++)); do
      echo "-I -w ${zones[port % ${#zones[@]}]} -t 86400 -u SEEN_REPLY,ASSURED -s 192.168.71.10" \
        "-d 198.51.100.1 -p tcp --sport $port --dport 80 --state ESTABLISHED -n 172.30.0.1:$port"
    done >/tmp/entries
    conntrack -R /tmp/entries
    test "$(conntrack -C)" -ge $count'
}
