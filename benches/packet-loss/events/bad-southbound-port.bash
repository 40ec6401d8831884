# Points the nodes to a port on which no Southbound database listens.

if [ "$STRATEGY" != ovn-chassis ]; then
  return 0
fi

address=ssl:$LAB_HOST:6699
measure_bad_settings "$(southbound_for_nodes "$address")" "$address" "$(southbound_for_nodes)"
