# shellcheck shell=bash
# No hooks: SIGTERM.
HOOKS='del(.spec.template.spec.containers[]?.lifecycle)'
. "$ROLL/ways/baseline"
