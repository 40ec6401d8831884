# For three minutes, the switch drops the probes of whichever gateway has the ports, as an ARP
# policer would. The report lists how often the ports changed sides.

export TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'

# drop_probes NODE: a probe is an ARP request with the sender address 0.0.0.0.
drop_probes() {
  guest-exec "
    set -e
    modprobe --all sch_ingress cls_u32 act_gact
    tc qdisc add dev $(switch_port "$1") clsact
    tc filter add dev $(switch_port "$1") ingress protocol arp u32 \
      match u16 0 0xffff at 14 match u16 0 0xffff at 16 action drop"
}

pass_probes() { guest-exec "tc qdisc del dev $(switch_port "$1") clsact 2>/dev/null || true"; }

follow_the_ports() {
  local nodes=(node-a node-b) failovers=0 end=$((SECONDS + 180))
  trap 'pass_probes node-a; pass_probes node-b' EXIT
  drop_probes node-a
  while ((SECONDS < end)); do
    if hosts_all_ports "${nodes[1]}" >/dev/null 2>&1; then
      pass_probes "${nodes[0]}"
      drop_probes "${nodes[1]}"
      nodes=("${nodes[1]}" "${nodes[0]}")
      failovers=$((failovers + 1))
    fi
    sleep 0.5
  done
  pass_probes "${nodes[0]}"
  record failovers $failovers

  # shellcheck disable=SC2086 # a list
  eventually 360 'the gateway port is back' gateways_match $GATEWAYS
  wait_for_recovery
}

measure follow_the_ports
