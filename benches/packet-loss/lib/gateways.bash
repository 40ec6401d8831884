# shellcheck shell=bash
# Words about gateways. Sourced by `run`, behind the way's.
PORT=roll-uplink

holder() { sbctl --bare --columns=chassis find Port_Binding "logical_port=cr-$PORT"; }
bound_elsewhere() { # NODE
  local have
  have=$(holder)
  [ -n "$have" ] && [ "$have" != "$(chassis_row "$1")" ] || { echo "cr-$PORT is on [$have]"; return 1; }
}
announces() { sbctl --bare --columns=other_config list Chassis "$(chassis_row "$1")" | grep -q enable-chassis-as-gw; }
is_silent() { ! announces "$1"; }
gateway_on() { # NODE
  announce "$1"
  eventually 60 "$1 announces itself" announces "$1"
}
# Exactly these are gateways, at these priorities and not on their way elsewhere, and the first one has the port.
gateways_stand() { # NODE:PRIORITY…
  local entry want='' have node
  for entry in "$@"; do want+="$PORT-$(system_id "${entry%:*}") ${entry#*:}"$'\n'; done
  have=$(nbctl lrp-get-gateway-chassis $PORT | awk '{print $1, $2}')
  [ "$(sort <<<"${want%$'\n'}")" = "$(sort <<<"$have")" ] || { printf 'rows:\n%s\nwanted:\n%s\n' "$have" "$want"; return 1; }
  ! nbctl --bare --columns=external_ids list Gateway_Chassis | grep ovn-chassis-priority || return 1
  for node in $LAB_NODES; do
    case " $*" in *" $node:"*) announces "$node" ;; *) is_silent "$node" ;; esac || { echo "$node announces the wrong thing"; return 1; }
  done
  [ "$(holder)" = "$(chassis_row "${1%:*}")" ] || { echo "cr-$PORT is on [$(holder)], ${1%:*} is [$(chassis_row "${1%:*}")]"; return 1; }
}
# The first of several gateways hears the others.
sessions_stand() { # NODE:PRIORITY…
  local states
  [ $# -gt 1 ] || return 0
  states=$(guest-exec -n "${1%:*}" 'ovs-vsctl --timeout=10 --bare --columns=bfd_status find interface bfd:enable=true')
  [ -n "$states" ] && ! grep -v 'remote_state=up.* state=up' <<<"$(grep . <<<"$states")" || { echo "BFD: [$states]"; return 1; }
}
# What a CMS does: exactly these are the port's gateways.
give_rows() { # NODE:PRIORITY…
  local entry row
  local -a calls=()
  for entry in "$@"; do calls+=(-- lrp-set-gateway-chassis $PORT "$(system_id "${entry%:*}")" "${entry#*:}"); done
  for row in $(nbctl lrp-get-gateway-chassis $PORT | awk '{print $1}'); do
    row=${row#"$PORT-"} row=${row#"${PORT}_"}
    case "${calls[*]-}" in *"$row"*) ;; *) nbctl lrp-del-gateway-chassis $PORT "$row" ;; esac
  done
  [ ${#calls[@]} = 0 ] || nbctl "${calls[@]:1}"
}
# The state that every event begins with. Costs nothing where it is so already.
gateways_are() { # NODE:PRIORITY…
  local node
  eventually 120 'every node works' healthy
  if gateways_stand "$@" >/dev/null && sessions_stand "$@" >/dev/null; then return; fi
  for node in $LAB_NODES; do
    case " $*" in *" $node:"*) gateway_on "$node" ;; *) withdraw "$node" ;; esac
  done
  give_rows "$@"
  eventually 90 "the gateways are $*" gateways_stand "$@"
  eventually 90 'they hear each other' sessions_stand "$@"
  sleep "${GATEWAY_CALM_S:-5}"
  eventually 60 "the gateways are still $*" gateways_stand "$@"
}
# The port's address is asked for on the provider network: only the new gateway should answer (field case 22). Two that answer are heard as
# more answers than questions; "from" is who was heard last.
who_answers() {
  local heard number=0 node from=nobody
  heard=$(guest-exec 'nsenter --net=/run/netns/outside /run/traffic arp 172.31.70.1 20')
  for node in $LAB_NODES; do
    number=$((number + 1))
    ! guest-exec 'bridge fdb show br provider' | grep -q "^0a:00:00:00:71:01 dev up$number " || from=$node
  done
  note arp "$(jq -c --arg from "$from" '. + {from: $from}' <<<"$heard")"
}
