# Functions shared by the demo, the end-to-end tests and the packet-loss benchmark.

# shellcheck source=settings.bash
source "$(dirname "${BASH_SOURCE[0]}")/settings.bash"

# Provides kubectl, helm, nbctl, sbctl and guest-exec.
export PATH=$REPO/tests/lab:$PATH

export NAMESPACE=openstack
export CHASSIS=controlplane-chassis
export CHASSIS_LABEL=openstack.c5c3.io/chassis
export GATEWAY_LABEL=openstack.c5c3.io/gateway
export PARK_ANNOTATION=ovn.openstack.c5c3.io/park
export UPLINKS_ANNOTATION=ovn.openstack.c5c3.io/uplinks

# kubectl in the namespace of the OVNChassis.
k() { kubectl -n "$NAMESPACE" "$@"; }

fail() {
  printf 'FAILED: %s\n' "$*" >&2
  exit 1
}

# eventually SECONDS DESCRIPTION COMMAND...: retries COMMAND until it succeeds. On timeout, fails
# with its last output. As in any condition, errexit does not apply inside COMMAND.
eventually() {
  local timeout=$1 description=$2 last_output
  local deadline=$((SECONDS + timeout))
  shift 2
  until last_output=$("$@" 2>&1); do
    if ((SECONDS >= deadline)); then
      fail "timed out after $timeout s: $description"$'\n'"$last_output"
    fi
    sleep 0.2
  done
  echo "ok: $description"
}

# output_is EXPECTED COMMAND...: succeeds if COMMAND succeeds and prints exactly EXPECTED.
output_is() {
  local expected=$1 actual
  shift
  actual=$("$@") || return
  if [ "$actual" != "$expected" ]; then
    printf 'expected: [%s]\nactual:   [%s]\n' "$expected" "$actual"
    return 1
  fi
}

# output_matches REGEX COMMAND...: succeeds if COMMAND succeeds and prints a line that matches.
output_matches() {
  local regex=$1 actual
  shift
  actual=$("$@") || return
  if ! grep -qE -- "$regex" <<<"$actual"; then
    printf 'expected to match: %s\nactual: [%s]\n' "$regex" "$actual"
    return 1
  fi
}

# output_differs OLD COMMAND...: succeeds if COMMAND succeeds and prints something other than OLD.
output_differs() {
  local old=$1 actual
  shift
  actual=$("$@") || return
  if [ -z "$actual" ] || [ "$actual" = "$old" ]; then
    printf 'was: [%s]\nis:  [%s]\n' "$old" "$actual"
    return 1
  fi
}

# chassis_field JSONPATH: queries the OVNChassis.
chassis_field() { k get ovnchassis "$CHASSIS" -o jsonpath="$1"; }

# patch_chassis JSON: merges JSON into the spec of the OVNChassis.
patch_chassis() { k patch ovnchassis "$CHASSIS" --type=merge -p "{\"spec\": $1}"; }

# node_status NODE [FIELD...]: prints the node's entry in status.nodes, or the given fields of it.
node_status() {
  local entry=".status.nodes[?(@.name=='$1')]" template='' field
  shift
  for field in "$@"; do
    template+="${template:+ }{$entry.$field}"
  done
  chassis_field "${template:-"{$entry}"}"
}

# configmap_entry NODE: prints the node's entry in the nodes ConfigMap.
configmap_entry() { k get configmap "$CHASSIS-nodes" -o jsonpath="{.data['$1']}"; }

is_marked_leaving() { [ "$(configmap_entry "$1" | tail -n 1)" = LEAVING=true ]; }

# job_name KIND NODE
job_name() { echo "$CHASSIS-$1-$(printf '%s' "$2" | sha256sum | cut -c1-8)"; }

# daemon_pids NODE NAME: prints the guest PIDs of the processes called NAME on NODE. A process
# belongs to a node if it is in the node's network namespace.
daemon_pids() {
  guest-exec "
    netns=\$(readlink /proc/\$(cat /run/nodes/$1.pid)/ns/net) || exit
    for pid in \$(pgrep -x $2); do
      if [ \"\$(readlink /proc/\$pid/ns/net)\" = \"\$netns\" ]; then echo \$pid; fi
    done"
}

# signal_database nb|sb SIGNAL: sends SIGNAL to all Raft members of a database.
signal_database() {
  local pidfile
  for pidfile in "$LAB/central/$1"*.pid; do
    kill "-$2" "$(<"$pidfile")"
  done
}

print_diagnostics() {
  k --request-timeout=10s get ovnchassis,ocn,jobs,ds,pods -o wide || return 0
  k get ovnchassis -o jsonpath='{.items[*].status}{"\n"}' || true
  kubectl -n ovn-chassis-system logs -l app.kubernetes.io/name=ovn-chassis --tail=20 --prefix ||
    true
}
