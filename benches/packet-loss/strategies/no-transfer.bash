# ovn-chassis without spec.drain.transferConnections.

source "$REPO/benches/packet-loss/strategies/ovn-chassis.bash"

install_daemons() {
  kubectl label --overwrite nodes --all "$CHASSIS_LABEL=true"
  kubectl kustomize "$REPO/tests/lab/chassis" |
    sed 's/transferConnections: true/transferConnections: false/' | kubectl apply -f -
}
