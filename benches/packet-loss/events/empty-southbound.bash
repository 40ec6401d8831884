# Points the nodes to a Southbound database that works, but is empty.

if [ "$STRATEGY" != ovn-chassis ]; then
  return 0
fi

trap stop_empty_southbound EXIT
trap 'exit 143' TERM
start_empty_southbound
measure_bad_settings "$(southbound_for_nodes "$EMPTY_SOUTHBOUND")" "$EMPTY_SOUTHBOUND" \
  "$(southbound_for_nodes)"
