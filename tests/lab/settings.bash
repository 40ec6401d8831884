# shellcheck shell=bash
# What every script of the lab agrees on. Sourced, never run. Each value can be set from outside.

# Everything of one running lab. The guest mounts file systems of its own over /tmp and /run, so it cannot be there.
export LAB=${LAB:-/var/tmp/ovn-chassis-lab}
# What outlives a lab and a checkout: the control plane's programs, the image layers, the nodes' disk.
export LAB_CACHE=${LAB_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ovn-chassis}
# All processes of the lab live in this network namespace; `down` ends exactly those.
export LAB_NETNS=${LAB_NETNS:-ovn-chassis-lab}
export LAB_NODES=${LAB_NODES:-node-a node-b node-c}
export LAB_MEMORY_MB=${LAB_MEMORY_MB:-6000}
# Share of the processors that the lab's processes get when the machine does other things too (nice value of their sessions, as root).
export LAB_NICE=${LAB_NICE--15}
# Debian release of the image's userland: trixie has OVS 3.5 and OVN 25.03, bookworm 3.1 and 23.03.
export LAB_SUITE=${LAB_SUITE:-trixie}
# Members of each of the two OVN database clusters (1 or 3).
export LAB_RAFT_MEMBERS=${LAB_RAFT_MEMBERS:-3}

# The packages of tools.txt.
export LAB_TOOLS=$LAB_CACHE/tools
export LAB_BIN=$LAB_TOOLS/bin
# Signs the nodes' certificates in the process tests. Its definitions are beside the program, in crds.
export CERT_MANAGER_VERSION=1.21.3
export LAB_CERT_MANAGER=$LAB_CACHE/cert-manager-$CERT_MANAGER_VERSION/cert-manager
# Images carry a tag other than "latest", so that kubelet never tries to pull what was imported.
export LAB_IMAGE=localhost/ovn-chassis:lab LAB_PAUSE_IMAGE=localhost/pause:lab
# The commit whose program stands for an earlier version.
export LAB_OLDER=${LAB_OLDER:-7ac9257a0fe7b9b230c73cca40e2840ca351126c}

# Addresses: the lab's side of the wire, one more per further Raft member, the API server's Service, the first node.
export LAB_HOST=10.0.2.2 LAB_API_SERVICE=10.96.0.1
lab_member_address() { echo "10.0.2.$((1 + $1))"; } # members count from 1
lab_node_address() { echo "10.0.2.$((21 + $1))"; }  # nodes count from 0
lab_pod_subnet() { echo "10.244.$((21 + $1)).0/24"; }
# "ssl:10.0.2.2:6641,ssl:10.0.2.3:6641,…" for port $1
lab_remotes() {
  local out='' i
  for ((i = 1; i <= LAB_RAFT_MEMBERS; i++)); do out+=${out:+,}ssl:$(lab_member_address "$i"):$1; done
  echo "$out"
}
# The same members over their unix sockets, for the tools on this machine: database $1 is nb or sb.
lab_sockets() {
  local out='' i
  for ((i = 1; i <= LAB_RAFT_MEMBERS; i++)); do out+=${out:+,}unix:$LAB/central/$1$i.sock; done
  echo "$out"
}

# Runs a program in the lab's network.
lab_inside() {
  lab_must_run
  if [ "$(ip netns identify)" = "$LAB_NETNS" ]; then exec "$@"; fi
  exec ip netns exec "$LAB_NETNS" "$@"
}
lab_must_run() { [ -e "/run/netns/$LAB_NETNS" ] || { echo 'no lab runs: make lab-up starts one' >&2; exit 1; }; }
# The lab is the caller's until it ends: nobody else starts one meanwhile. Processes that outlive the caller must not inherit descriptor 8.
lab_claim() {
  exec 8>"$LAB.lock"
  flock -n 8 || { echo 'the lab is in use: let the demo, test or measurement that runs in it end, or stop it, then start again' >&2; exit 1; }
  export LAB_CLAIMED=1
}
# The program as `build-image` builds it.
lab_binary() { echo "${CARGO_TARGET_DIR:-target}/$(rustc -vV | sed -n 's/^host: //p')/${PROFILE:-lab}/ovn-chassis"; }

case $LAB in /tmp/* | /run/*) echo "LAB=$LAB must not be under /tmp or /run: the guest mounts its own there" >&2; exit 2 ;; esac
