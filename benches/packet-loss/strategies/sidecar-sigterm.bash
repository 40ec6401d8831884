# The same as `sidecar`, without the preStop hooks and `hook start`.

source "$REPO/benches/packet-loss/strategies/sidecar.bash"

EXAMPLE_FILTER='/preStop/d; s/\[.*, hook, start, .*/[env]/'
