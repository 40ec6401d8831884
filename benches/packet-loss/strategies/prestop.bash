# Plain DaemonSets whose preStop hooks stop each daemon through its control socket. ovn-controller
# is stopped with --restart.

MANIFEST_FILTER=.
source "$REPO/benches/packet-loss/strategies/baseline.bash"
