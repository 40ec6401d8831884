# Freezes the Southbound database in the middle of a rollout.

restart_during_outage() {
  local rollout
  restart_daemonsets ovs ovn-controller &
  rollout=$!
  sleep 10
  freeze_southbound
  wait $rollout
}

measure restart_during_outage
