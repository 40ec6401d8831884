# ovn-chassis without spec.drain.transferConnections.

source "$REPO/benches/packet-loss/strategies/ovn-chassis.bash"

install_daemons() {
  install-operator
  patch_chassis '{"drain": {"transferConnections": false}}'
  kubectl label --overwrite nodes --all "$CHASSIS_LABEL=true"
}
