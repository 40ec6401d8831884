# shellcheck shell=bash
# The guide's hooks: every daemon is told to exit by its control socket, ovn-controller with --restart.
HOOKS=.
. "$ROLL/ways/baseline"
