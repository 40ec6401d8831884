# Starts and stops test traffic. The endpoints are network namespaces in the guest: vm1 on node-a,
# vm2 on node-b, vm3 on node-c, and `outside` on the provider network. topology/routers adds three more.

# The flows, each as NAME:FROM>TO. The first one is the main flow in the report.
#
# TCP acknowledgements keep an ARP entry from expiring (arp(7)). The flow named `ping-only` has no
# TCP connection, so it needs endpoints that share no other flow.
TRAFFIC='east-west:vm1>vm2 north-south:vm3>outside ping-only:vm2>vm3'
# The flows through the other routers. They have no TCP connections.
export ROUTER_TRAFFIC='middle-router:middle>outside last-router:last>outside inbound:outside>floating'

# Prints the microseconds between two ICMP echo requests, unless INTERVAL_US sets them. At 100 per
# second, three flows or many routers saturate the emulator.
echo_interval() {
  local flows
  flows=$(wc -w <<<"$TRAFFIC")
  echo "${INTERVAL_US:-$((flows > 2 || ROUTERS > 0 ? 50000 : 10000))}"
}

endpoint_address() {
  case $1 in
    vm[1-9]) echo "192.168.70.1${1#vm}" ;;
    outside) echo 172.31.70.100 ;;
    upstream) echo 172.31.70.254 ;;
    floating) echo 172.31.70.50 ;;
    unbound) echo 192.168.70.200 ;;
    *) fail "unknown endpoint: $1" ;;
  esac
}

# can_reach FROM TO: succeeds if one second of pings has no loss.
can_reach() {
  local address result
  address=$(endpoint_address "$2")
  # The exit status is that of `timeout`, so only the output counts.
  result=$(guest-exec \
    "timeout -s TERM 1 nsenter --net=/run/netns/$1 /run/traffic echo $address 100000") || true
  echo "$result"
  [ "$(jq '.sent > 3 and .lost == 0' <<<"$result")" = true ]
}

# Nothing answers a workload's ARP requests while its node has no ovs-vswitchd. Static entries
# separate that loss from the loss of the kernel's flows.
use_static_arp() {
  # shellcheck disable=SC2016 # expanded in the guest
  guest-exec '
    for vm in vm1 vm2 vm3; do
      for host in 01 11 12 13; do
        echo "neigh replace 192.168.70.${host#0} lladdr 0a:00:00:00:70:$host dev eth0"
      done | ip -n $vm -batch - || exit
    done'
}

use_dynamic_arp() {
  # shellcheck disable=SC2016 # expanded in the guest
  guest-exec 'for vm in vm1 vm2 vm3; do ip -n $vm neigh flush dev eth0 nud permanent || exit; done'
}

kill_traffic() {
  # shellcheck disable=SC2016 # expanded in the guest
  guest-exec 'kill -9 $(cat /tmp/flows/*/*.pid 2>/dev/null) 2>/dev/null; rm -rf /tmp/flows'
}

start_traffic() {
  local flow name endpoints from to address
  kill_traffic # left over from a failed event
  for flow in $TRAFFIC; do
    name=${flow%%:*}
    endpoints=${flow#*:}
    from=${endpoints%>*}
    to=${endpoints#*>}
    address=$(endpoint_address "$to")
    eventually 90 "$from reaches $to" can_reach "$from" "$to"
    guest-exec "
      mkdir -p /tmp/flows/$name
      cd /tmp/flows/$name
      start() {
        nsenter --net=/run/netns/$from setsid /run/traffic \$* >\$1 2>\$1.err </dev/null &
        echo \$! >\$1.pid
      }
      start echo $address $(echo_interval)
      case '$ROUTER_TRAFFIC' in *'$flow'*) exit ;; esac
      case '${EVENT-} $from' in
        roll-*vm? | delete-pods*vm?) start arp $(endpoint_address unbound) 999999 ;;
      esac
      [ $name != ping-only ] || exit 0
      start stream $address 7070
      case '${EVENT-}' in roll-* | delete-pods*) start connect $address 7070 ;; esac
      case '${EVENT-} $name' in gateway-*north-south) start download $address 7071 ;; esac"
  done
  sleep 2 # Record some undisturbed traffic first.
}

# Waits until all flows work again, so that a long outage is counted in full.
wait_for_traffic() {
  local flow endpoints deadline=$((SECONDS + ${RECOVERY_TIMEOUT_S:-180}))
  for flow in $TRAFFIC; do
    endpoints=${flow#*:}
    until can_reach "${endpoints%>*}" "${endpoints#*>}" >/dev/null; do
      if ((SECONDS >= deadline)); then
        record not_recovered "\"${flow%%:*}\""
        break
      fi
    done
  done
}

# Stops the traffic and prints one JSON object per flow. A broken TCP stream has already exited and
# written its result.
stop_traffic() {
  local flow
  # shellcheck disable=SC2016 # expanded in the guest
  guest-exec '
    cd /tmp/flows
    kill -TERM $(cat */*.pid) 2>/dev/null
    for pid in $(cat */*.pid); do
      for _ in $(seq 300); do kill -0 $pid 2>/dev/null || break; sleep 0.2; done
    done'
  for flow in $TRAFFIC; do
    guest-exec "
      cd /tmp/flows/${flow%%:*}
      result() { [ -s \$1 ] && cat \$1 || echo null; }
      printf '{\"traffic\": \"%s\"' ${flow%%:*}
      for mode in echo arp stream connect download; do
        printf ', \"%s\": %s' \$mode \"\$(result \$mode)\"
      done
      echo '}'"
  done
}
