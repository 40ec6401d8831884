# Misspells the provider bridge. The uplinks count as added by hand, because a declared uplink would
# move to the new bridge.

if [ "$STRATEGY" != ovn-chassis ]; then
  return 0
fi

# Without its marker, a port stays when its declaration is removed.
undeclare_uplinks() {
  local node
  for node in $LAB_NODES; do
    guest-exec -n "$node" "ovs-vsctl --timeout=20 remove Port $UPLINK external_ids created-by"
  done
  force_settings "$(bridge_mapping physnet1 br-ex)"
}

declare_uplinks() {
  local node
  force_settings "$(bridge_mapping physnet1 br-ex "$UPLINK")"
  for node in $LAB_NODES; do
    guest-exec -n "$node" \
      "ovs-vsctl --timeout=20 set Port $UPLINK external_ids:created-by=ovn-chassis"
  done
  wait_for_recovery
}

trap declare_uplinks EXIT
trap 'exit 143' TERM
# shellcheck disable=SC2086 # a list
ensure_gateways $GATEWAYS
undeclare_uplinks
measure_bad_settings "$(bridge_mapping physnet1 br-ext)" br-ext "$(bridge_mapping physnet1 br-ex)"
