# The active gateway loses its carrier for $UPLINK_OUTAGE_S seconds. The report lists the longest
# gap during the outage as gap_away_s, and the longest one after it as gap_back_s.

export TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'
export PROBE_ARP=1

interrupt_uplink() {
  local restored_at
  trap 'set_carrier node-a up' EXIT
  set_carrier node-a down
  sleep "${UPLINK_OUTAGE_S:-20}"
  # The traffic generator uses the guest's clock.
  restored_at=$(guest-exec 'date +%s.%N')
  set_carrier node-a up
  record restored_at "$restored_at"

  # Flap damping delays the failback further with each repetition.
  # shellcheck disable=SC2086 # a list
  eventually 360 'the gateway port is back' gateways_match $GATEWAYS
  wait_for_recovery
}

measure interrupt_uplink
