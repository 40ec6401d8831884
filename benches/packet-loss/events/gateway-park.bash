# Parks the active gateway and unparks it again. The report lists the duration of both moves, and
# each flow's longest gap in them.

export TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'
export PROBE_ARP=1

park_and_unpark() {
  local started=$SECONDS
  park node-a
  record park_s $((SECONDS - started))
  wait_for_traffic
  sleep "$SETTLE_S"

  # The traffic generator uses the guest's clock.
  record restored_at "$(guest-exec 'date +%s.%N')"
  started=$SECONDS
  unpark node-a
  record unpark_s $((SECONDS - started))
}

if ((${ENTRIES:-0} > 0)); then
  # shellcheck disable=SC2086 # a list
  ensure_gateways $GATEWAYS
  seed_entries "$ENTRIES"
fi
measure park_and_unpark
