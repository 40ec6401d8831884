# The same as `sidecar`, without the preStop hooks.

source "$REPO/benches/packet-loss/strategies/sidecar.bash"

EXAMPLE_FILTER=/preStop/d
