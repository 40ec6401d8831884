# Settings and functions shared by the lab scripts. Values with a default can be overridden from
# the environment.

REPO=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
export REPO

# State of the running lab.
export LAB=${LAB:-/var/tmp/ovn-chassis-lab}
# Downloads and build results that are shared between labs and checkouts.
export LAB_CACHE=${LAB_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ovn-chassis}
# Every lab process runs in this network namespace, which is how `down` finds them.
export LAB_NETNS=${LAB_NETNS:-ovn-chassis-lab}
export LAB_NODES=${LAB_NODES:-node-a node-b node-c}
export LAB_MEMORY_MB=${LAB_MEMORY_MB:-6000}
# Nice value of the lab's sessions, so that other load on the host does not starve them.
export LAB_NICE=${LAB_NICE--15}
# Debian release of the image: bookworm (OVN 23.03), trixie (25.03) or sid (26.03).
export LAB_SUITE=${LAB_SUITE:-trixie}
# Debian release of the OVS and OVN that run on the host: the lab's central, and everything in the
# integration suites. Empty for the host's own packages.
export LAB_HOST_SUITE=${LAB_HOST_SUITE-}
# Size of each OVN database cluster: 1 or 3.
export LAB_RAFT_MEMBERS=${LAB_RAFT_MEMBERS:-3}

# The packages of tools.txt.
export LAB_TOOLS=$LAB_CACHE/tools
export LAB_BIN=$LAB_TOOLS/bin
# The guest's kernel: empty for the default of the host's Debian release, or a series such as 6.12.
export LAB_LINUX=${LAB_LINUX-}
# The unpacked guest kernel package.
export LAB_KERNEL=$LAB_CACHE/kernel${LAB_LINUX:+-$LAB_LINUX}
# What build-release exports and builds, in one directory for each commit.
export LAB_RELEASES=$LAB_CACHE/releases
# What install-qemu unpacks.
export LAB_QEMU=$LAB_CACHE/qemu
# Signs node certificates in the tests. Its CRDs are in the directory `crds` next to the binary.
export CERT_MANAGER_VERSION=1.21.3
export LAB_CERT_MANAGER=$LAB_CACHE/cert-manager-$CERT_MANAGER_VERSION/cert-manager
# What install-ovn unpacks for LAB_HOST_SUITE.
export LAB_OVN=${LAB_HOST_SUITE:+$LAB_CACHE/ovn-$LAB_HOST_SUITE}
export OVS_PKGDATADIR=$LAB_OVN/usr/share/openvswitch
export OVN_PKGDATADIR=$LAB_OVN/usr/share/ovn
if [ -n "$LAB_OVN" ] && [[ :$PATH: != *":$LAB_OVN/commands:"* ]]; then
  export PATH=$LAB_OVN/commands:$PATH
fi
# With the tag "latest", the kubelet would try to pull these instead of using the imported images.
export LAB_IMAGE=localhost/ovn-chassis:lab
export LAB_PAUSE_IMAGE=localhost/pause:lab
# The nodes pull images with this prefix from that port of the control plane's address.
export LAB_REGISTRY=localhost:5443

# The control plane's address, and the cluster IP of the `kubernetes` Service.
export LAB_HOST=10.0.2.2
export LAB_API_SERVICE=10.96.0.1

case $LAB in
  /tmp/* | /run/*)
    echo "LAB=$LAB must not be under /tmp or /run: the guest mounts over them" >&2
    exit 2
    ;;
esac

# Raft members are numbered from 1, nodes from 0.
lab_member_address() { echo "10.0.2.$((1 + $1))"; }
lab_node_address() { echo "10.0.2.$((21 + $1))"; }
lab_pod_subnet() { echo "10.244.$((21 + $1)).0/24"; }

# lab_remotes PORT: prints the SSL remotes of all Raft members, separated by commas.
lab_remotes() {
  local remotes='' i
  for ((i = 1; i <= LAB_RAFT_MEMBERS; i++)); do
    remotes+=${remotes:+,}ssl:$(lab_member_address "$i"):$1
  done
  echo "$remotes"
}

# lab_sockets nb|sb: prints the Unix socket remotes of all Raft members, separated by commas.
lab_sockets() {
  local remotes='' i
  for ((i = 1; i <= LAB_RAFT_MEMBERS; i++)); do
    remotes+=${remotes:+,}unix:$LAB/central/$1$i.sock
  done
  echo "$remotes"
}

lab_target_dir() { realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$REPO/target}"; }

# Prints the path of the binary that `build-binary` produces.
lab_binary() { echo "$(lab_target_dir)/lab/debug/ovn-chassis"; }

# Prints the tag or commit of each earlier release, oldest first.
lab_releases() { awk '/^[^#]/ {print $1}' "$REPO/tests/upgrade/releases"; }

lab_kernel_image() { echo "$LAB_KERNEL/boot/vmlinuz-$(<"$LAB_KERNEL/version")"; }

# lab_unpack_deb PACKAGE DIRECTORY: downloads a Debian package and unpacks it without installing it.
lab_unpack_deb() (
  cd "$2" || exit
  download=(apt-get -qq -o APT::Sandbox::User=root download "$1")
  if ! "${download[@]}"; then
    apt-get -q update >/dev/null # The package lists are missing or stale.
    "${download[@]}"
  fi
  dpkg-deb --extract ./*.deb .
  rm ./*.deb
)

# lab_bootstrap ARGUMENT...: runs mmdebstrap. A snapshot mirror serves sid with an expired Release
# file. The option stays in the result, and so also applies to apt-get in an image.
lab_bootstrap() { mmdebstrap -q --aptopt='Acquire::Check-Valid-Until "false"' "$@"; }

# lab_use_libraries ROOT BINARY: points a binary at the libraries that are unpacked in ROOT.
lab_use_libraries() {
  local libraries=$1/usr/lib/x86_64-linux-gnu
  # Unlike a RUNPATH, an RPATH also applies to the libraries' own dependencies.
  patchelf --set-interpreter "$libraries/ld-linux-x86-64.so.2" --force-rpath \
    --set-rpath "$libraries:$1/lib/x86_64-linux-gnu" "$2"
}

lab_is_running() { [ -e "/run/netns/$LAB_NETNS" ]; }

lab_require_running() {
  if ! lab_is_running; then
    echo 'The lab is not running. Start it with "make lab-up".' >&2
    exit 1
  fi
}

# lab_exec COMMAND...: replaces the shell with COMMAND, in the lab's network namespace.
lab_exec() {
  lab_require_running
  if [ "$(ip netns identify)" = "$LAB_NETNS" ]; then
    exec "$@"
  fi
  exec ip netns exec "$LAB_NETNS" "$@"
}

# Locks the lab until the caller exits. Processes that outlive the caller must close descriptor 8.
lab_lock() {
  exec 8>"$LAB.lock"
  if ! flock -n 8; then
    echo 'The lab is in use by another demo, test or benchmark.' >&2
    exit 1
  fi
  export LAB_LOCKED=1
}

# lab_print_log NAME: prints the end of a component's log to stderr.
lab_print_log() {
  echo "Last lines of $LAB/log/$1.log:" >&2
  tail -n 20 "$LAB/log/$1.log" >&2 || true
}

# Fails, and prints the component's log, if a component that `up` started has exited.
lab_check_components() {
  local pidfile name pid state
  for pidfile in "$LAB"/pids/*.pid; do
    [ -s "$pidfile" ] || continue
    read -r pid <"$pidfile"
    read -r _ _ state _ 2>/dev/null <"/proc/$pid/stat" || state=Z
    # `down` creates the stop file before it kills anything.
    if [ "$state" = Z ] && [ ! -e "$LAB/stop" ]; then
      name=$(basename "$pidfile" .pid)
      echo "FAILED: lab component $name exited" >&2
      lab_print_log "$name"
      return 1
    fi
  done
}

# lab_descendants PID [EXCLUDED_PID]: prints the PIDs of a process tree, without its root.
lab_descendants() {
  local child
  for child in $(pgrep -P "$1"); do
    if [ "$child" != "${2-}" ]; then
      echo "$child"
      lab_descendants "$child" "${2-}"
    fi
  done
}

# Terminates the calling script as soon as a lab component exits. The script's children are
# terminated too, because bash defers a trap until the foreground command has returned.
lab_start_watchdog() {
  trap 'exit 143' TERM
  (
    self=$BASHPID
    while lab_check_components; do
      sleep 1
      if [ ! -e "/proc/$$" ] || [ -e "$LAB/stop" ]; then
        exit 0
      fi
    done
    mapfile -t children < <(lab_descendants $$ "$self")
    kill $$ "${children[@]}" 2>/dev/null
  ) 8>&- >/dev/null &
}
