# Plain DaemonSets without preStop hooks. The daemons just get SIGTERM.

MANIFEST_FILTER='del(.spec.template.spec.containers[]?.lifecycle)'
source "$REPO/benches/packet-loss/strategies/baseline.bash"
