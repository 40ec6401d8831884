# shellcheck shell=bash
# Words about things that break. Sourced by `run`.

# The processes of a node are those in its network namespace.
process_of() { # NODE PROGRAM
  guest-exec "net=\$(readlink /proc/\$(cat /run/nodes/$1.pid)/ns/net); for p in \$(pgrep -x $2); do [ \"\$(readlink /proc/\$p/ns/net)\" != \"\$net\" ] || echo \$p; done"
}
# What dies in its first minute is left to kubelet.
measure_kill() { # NODE PROGRAM
  eventually 90 "$2 has run for a minute" ran_for_a_minute "$1" "$2"
  measure kill_daemon "$1" "$2"
}
ran_for_a_minute() { [ "$(guest-exec "ps -o etimes= -p $(process_of "$1" "$2")")" -gt 60 ]; }
kill_daemon() { # NODE PROGRAM: over when another process runs and every pod is healthy
  local was
  was=$(process_of "$1" "$2")
  [ "$(wc -w <<<"$was")" = 1 ] || fail "on $1 there are these processes of $2: [$was]"
  guest-exec "kill -9 $was"
  eventually 120 "$2 is back" runs_again "$1" "$2" "$was"
  works_again
}
runs_again() {
  local is
  is=$(process_of "$1" "$2")
  [ "$(wc -w <<<"$is")" = 1 ] && [ "$is" != "$3" ] || { echo "$2: [$is]"; return 1; }
}
# All members of the Southbound stop answering for a time, and begin again. No pod should be told to end meanwhile.
southbound() { # STOP|CONT
  local -a members
  read -ra members <<<"$(cat "$LAB"/central/sb*.pid | tr '\n' ' ')"
  kill "-$1" "${members[@]}"
}
southbound_away() {
  trap 'southbound CONT' EXIT
  southbound STOP
  staying_pods >"$out/pods"
  sleep "${SOUTHBOUND_AWAY_S:-300}"
  note pods_deleted "$(comm -23 "$out/pods" <(staying_pods) | wc -l)"
  southbound CONT
}

# What a power cycle takes: the node's processes, its kernel datapath, what it keeps in memory. Its disk stays.
reboot_node() { # NODE; ends when its daemons run again
  local program
  guest-exec "
    . /run/lab/guest/nodes
    net=\$(readlink /proc/\$(cat /run/nodes/$1.pid)/ns/net)
    of_node() { for p in /proc/[0-9]*; do [ \"\$(readlink \$p/ns/net)\" != \"\$net\" ] || echo \${p#/proc/}; done; }
    # Containers with a network of their own are found by the shim that holds them.
    for p in \$(of_node); do
      case \$(cat /proc/\$p/comm 2>/dev/null) in containerd-shim*) kill -9 \$(pgrep -P \$p) 2>/dev/null ;; esac
    done
    for i in 1 2 3 4 5; do
      pids=\$(of_node)
      [ -n \"\$pids\" ] || break
      kill -9 \$pids 2>/dev/null
      sleep .5
    done
    [ -z \"\$(of_node)\" ] || { echo \"still there: \$(of_node)\"; exit 1; }
    nsenter --net=/run/netns/$1 ovs-dpctl del-dp system@ovs-system || exit 1
    rm -rf /tmp/nodes/$1/state /tmp/nodes/$1/containerd.sock /tmp/nodes/$1/host/run/*/*
    for i in \"\${!nodes[@]}\"; do [ \"\${nodes[\$i]}\" != $1 ] || n=\$i; done
    disks=(a b c d e f)
    nsenter --net=/run/netns/$1 setsid unshare -m -u /bin/bash /run/lab/guest/node $1 \"\${addresses[\$n]}\" \"\${subnets[\$n]}\" /dev/vd\${disks[\$n]} \"\$bin\" >/dev/null 2>&1 </dev/null &
    echo \$! >/run/nodes/$1.pid"
  for program in ovsdb-server ovs-vswitchd ovn-controller; do eventually 300 "$program runs on $1" runs "$1" $program; done
}
runs() { [ "$(process_of "$1" "$2" | wc -w)" = 1 ] || { echo "$2 runs not once on $1"; return 1; }; }

# How a node leaves, in the orders that the guide forbids.
chassis_first() { # NODE
  kubectl label node "$1" openstack.c5c3.io/chassis- >/dev/null
  sleep 3
  kubectl label node "$1" openstack.c5c3.io/gateway- >/dev/null
}
both() { kubectl label node "$1" openstack.c5c3.io/chassis- openstack.c5c3.io/gateway- >/dev/null; }
node_deleted() {
  kubectl get node "$1" -o json | jq '{apiVersion, kind, metadata: {name: .metadata.name, labels: .metadata.labels}, spec: (.spec | del(.podCIDR, .podCIDRs))}' >"$LAB/roll/node.json"
  kubectl delete node "$1" --wait=false >/dev/null
}
leave() { # COMMAND NODE
  local id
  id=$(system_id "$2")
  "$@"
  left "$2" "$id"
}
node_returns() { # NODE
  kubectl get node "$1" >/dev/null 2>&1 || kubectl create -f "$LAB/roll/node.json" >/dev/null
  kubectl label --overwrite node "$1" openstack.c5c3.io/chassis=true >/dev/null
  eventually 300 'every node works again' healthy
}
# The active gateway's node leaves while another node's traffic goes out, and two nodes that stay talk to each other.
measure_leaving() { # COMMAND
  TRAFFIC='north-south:vm3>outside east-west:vm2>vm3'
  AFTERWARDS=who_answers
  # Also after a failure, or too long a time: the events behind it need three nodes.
  trap 'node_returns node-a' EXIT
  trap 'exit 143' TERM
  measure leave "$1" node-a
}
