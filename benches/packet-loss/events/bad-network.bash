# Misspells the physical network that the router uses.

if [ "$STRATEGY" != ovn-chassis ]; then
  return 0
fi

measure_bad_settings "$(bridge_mapping phsynet1 br-ex "$UPLINK")" phsynet1 \
  "$(bridge_mapping physnet1 br-ex "$UPLINK")"
