# shellcheck shell=bash
# The same in the middle of a roll: it begins, the Southbound goes away, comes back, and the roll ends.
roll_into_the_dark() {
  local roll
  roll ovs ovn-controller &
  roll=$!
  sleep 10
  southbound_away
  wait $roll
}
measure roll_into_the_dark
