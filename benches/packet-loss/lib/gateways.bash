# Sets up and inspects the gateways of the topology's router ports. Gateways are given as
# NODE:PRIORITY, with the active one first.

GATEWAY_PORT=bench-uplink
# The number of routers besides that of $GATEWAY_PORT. They all have the same gateways.
export ROUTERS=${ROUTERS:-0}
# The gateways at the start of an event.
export GATEWAYS='node-a:30 node-b:20'

system_id() { sbctl --bare --columns=name find Chassis "hostname=$1"; }
chassis_uuid() { sbctl --bare --columns=_uuid find Chassis "hostname=$1"; }

# Prints the UUID of the chassis that hosts the gateway port.
active_chassis() {
  sbctl --bare --columns=chassis find Port_Binding "logical_port=cr-$GATEWAY_PORT"
}

gateway_ports() {
  echo $GATEWAY_PORT
  seq --format=router-%04g-uplink "$ROUTERS"
}

# hosts_all_ports NODE
hosts_all_ports() {
  local hosted
  hosted=$(sbctl --bare --columns=logical_port find Port_Binding type=chassisredirect \
    "chassis=$(chassis_uuid "$1")") || return
  output_is '' comm -23 <(gateway_ports | sed s/^/cr-/ | sort) <(sort <<<"$hosted")
}

# for_each_port COMMAND ARGUMENT...: runs `ovn-nbctl COMMAND PORT ARGUMENT...` for all gateway ports
# in one transaction.
for_each_port() {
  local port commands=()
  for port in $(gateway_ports); do
    commands+=(-- "$1" "$port" "${@:2}")
  done
  nbctl "${commands[@]:1}"
}

chassis_options() { sbctl --bare --columns=other_config list Chassis "$(chassis_uuid "$1")"; }

has_gateway_option() { output_matches enable-chassis-as-gw chassis_options "$1"; }

lacks_gateway_option() {
  local options
  options=$(chassis_options "$1") || return
  [[ $options != *enable-chassis-as-gw* ]]
}

# enable_gateway NODE
enable_gateway() {
  add_gateway_role "$1"
  eventually 60 "$1 has enable-chassis-as-gw" has_gateway_option "$1"
}

gateway_rows() { nbctl lrp-get-gateway-chassis $GATEWAY_PORT | awk '{print $1, $2}' | sort; }

# gateways_match GATEWAY...: succeeds if exactly these nodes are gateways, none of them is parked,
# and the first one hosts the ports.
gateways_match() {
  local gateway expected node external_ids
  expected=$(for gateway in "$@"; do
    echo "$GATEWAY_PORT-$(system_id "${gateway%:*}") ${gateway#*:}"
  done | sort)
  output_is "$expected" gateway_rows || return

  external_ids=$(nbctl --bare --columns=external_ids list Gateway_Chassis) || return
  if grep ovn-chassis-priority <<<"$external_ids"; then
    return 1
  fi

  for node in $LAB_NODES; do
    if [[ " $*" = *" $node:"* ]]; then
      has_gateway_option "$node" || return
    elif ! lacks_gateway_option "$node"; then
      echo "$node still has enable-chassis-as-gw"
      return 1
    fi
  done
  hosts_all_ports "${1%:*}"
}

# bfd_sessions_up GATEWAY...: succeeds if all BFD sessions of the first gateway are up.
bfd_sessions_up() {
  local sessions
  if [ $# -le 1 ]; then
    return 0
  fi
  sessions=$(guest-exec -n "${1%:*}" \
    'ovs-vsctl --timeout=10 --bare --columns=bfd_status find interface bfd:enable=true') || return
  echo "BFD: [$sessions]"
  [ -n "$sessions" ] && ! grep -qvE '^$|remote_state=up.* state=up' <<<"$sessions"
}

# set_gateway_chassis GATEWAY...: replaces the ports' Gateway_Chassis rows, as a CMS would.
set_gateway_chassis() {
  local gateway row id ids=()
  for gateway in "$@"; do
    id=$(system_id "${gateway%:*}")
    ids+=("$id")
    for_each_port lrp-set-gateway-chassis "$id" "${gateway#*:}"
  done
  for row in $(gateway_rows | cut -d' ' -f1); do
    id=${row#"$GATEWAY_PORT"[-_]}
    if [[ ${ids[*]-} != *"$id"* ]]; then
      for_each_port lrp-del-gateway-chassis "$id"
    fi
  done
}

# ensure_gateways GATEWAY...: makes exactly these nodes gateways and waits until they are stable.
ensure_gateways() {
  local node
  eventually 120 'all nodes are ready' all_nodes_ready
  if gateways_match "$@" >/dev/null && bfd_sessions_up "$@" >/dev/null; then
    return 0
  fi

  for node in $LAB_NODES; do
    if [[ " $*" = *" $node:"* ]]; then
      enable_gateway "$node"
    else
      remove_gateway_role "$node"
    fi
  done
  set_gateway_chassis "$@"
  eventually $((90 + ROUTERS)) "the gateways are $*" gateways_match "$@"
  eventually $((90 + ROUTERS)) 'the BFD sessions are up' bfd_sessions_up "$@"
  sleep "${GATEWAY_SETTLE_S:-5}"
  eventually 60 "the gateways are still $*" gateways_match "$@"
}

# Sends ARP requests for the router port's address on the provider network, and prints
# {requests, replies, from}. More replies than requests mean that two gateways are active. `from` is
# the node that replied last.
probe_arp() {
  local counts fdb node from=none
  counts=$(guest-exec 'nsenter --net=/run/netns/outside /run/traffic arp 172.31.70.1 20') || return
  fdb=$(guest-exec 'bridge fdb show br provider') || return
  for node in $LAB_NODES; do
    if grep -q "^0a:00:00:00:71:01 dev $(switch_port "$node") " <<<"$fdb"; then
      from=$node
    fi
  done
  jq -c --arg from "$from" '. + {from: $from}' <<<"$counts"
}
