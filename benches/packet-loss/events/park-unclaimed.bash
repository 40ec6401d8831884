# Parks the active gateway while the standby's ovn-controller responds, but claims no ports. With
# plain DaemonSets, the traffic would stay down until somebody acts.

if [ "$STRATEGY" != ovn-chassis ]; then
  return 0
fi

export TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'
export PROBE_ARP=1

# control_standby debug/pause|debug/resume
control_standby() {
  local pod
  pod=$(get_pods --field-selector spec.nodeName=node-b -o name | grep ovn-controller)
  k exec "$pod" -- ovn-appctl -t ovn-controller "$1"
}

park_unclaimed() {
  trap 'control_standby debug/resume' EXIT
  control_standby debug/pause
  park node-a
  k wait ocn/node-a --for=jsonpath='{.status.lifecycle.reason}'=MoveUndone
  wait_for_traffic
  unpark node-a
}

measure park_unclaimed
