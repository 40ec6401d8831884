#!/usr/bin/env bats
# shellcheck disable=SC2016 # expanded in the guest
# Adopting a node that already runs another Open vSwitch.

source "$BATS_TEST_DIRNAME/../helpers.bash"

setup_file() {
  install-operator
  set_roles node-a ''
}

on_node_c() { guest-exec -n node-c "$*"; }

condition() { node_condition node-c "$1"; }

ovs_settings() { on_node_c 'ovs-vsctl --timeout=10 list open_vswitch .'; }
encap_ip() { on_node_c 'ovs-vsctl --timeout=10 get open_vswitch . external_ids:ovn-encap-ip'; }
ovsdb_server_log() { k logs "$(pod_on node-c ovs)" -c ovsdb-server; }

# Starts an Open vSwitch with OVN settings and a bridge that connects the namespaces cni1 and cni2.
start_foreign_ovs() {
  local number
  on_node_c '
    set -e
    cd /run/openvswitch
    ovsdb-tool create /var/lib/openvswitch/conf.db /usr/share/openvswitch/vswitch.ovsschema
    quiet="--detach -vconsole:off -vsyslog:off -vfile:off"
    ovsdb-server /var/lib/openvswitch/conf.db --remote=punix:db.sock \
      --pidfile=$PWD/cni-db.pid --unixctl=$PWD/cni-db.ctl $quiet
    ovs-vsctl --no-wait init
    ovs-vswitchd unix:$PWD/db.sock \
      --pidfile=$PWD/cni-switch.pid --unixctl=$PWD/cni-switch.ctl $quiet
    ovs-vsctl --timeout=30 add-br br-cni -- set open_vswitch . external_ids:system-id=earlier \
      external_ids:ovn-remote=tcp:192.0.2.50:6642 external_ids:ovn-encap-type=geneve \
      external_ids:ovn-encap-ip=10.20.0.12 external_ids:ovn-bridge-mappings=physnet9:br-cni'

  for number in 1 2; do
    guest-exec "
      set -e
      ip netns add cni$number
      ip link add cni$number type veth peer name eth0 netns cni$number
      ip link set cni$number netns node-c
      nsenter --net=/run/netns/node-c ip link set cni$number up
      nsenter --net=/run/netns/cni$number sh -c '
        ip addr add 192.168.71.$number/24 dev eth0
        ip link set lo up
        ip link set eth0 up'"
    on_node_c "ovs-vsctl --timeout=30 add-port br-cni cni$number"
  done
}

stop_foreign_ovs() {
  on_node_c '
    for daemon in cni-switch cni-db; do ovs-appctl -t /run/openvswitch/$daemon.ctl exit; done'
}

remove_foreign_ovs() {
  stop_foreign_ovs >/dev/null || true
  on_node_c 'ovs-vsctl --timeout=10 --if-exists del-br br-cni' || true
  guest-exec '
    for netns in cni1 cni2; do
      for pid in $(ip netns pids $netns); do kill -9 $pid; done
      ip netns del $netns
    done'
}

assert_seccomp_enabled() {
  local component pod containers container
  for component in ovs ovn-controller; do
    pod=$(pod_on node-c $component)
    containers=$(k get pod "$pod" -o jsonpath='{.spec.containers[*].name}')
    assert_matches "$pod has containers" . "$containers"
    for container in $containers; do
      assert_output "$container has a seccomp filter" 2 \
        k exec "$pod" -c "$container" -- sed -n 's/^Seccomp:\t//p' /proc/self/status
    done
  done
}

@test "adopt a node with a running OVS" {
  "$BENCH/topology/install-traffic"
  defer remove_foreign_ovs
  defer kubectl annotate node node-c ovn.openstack.c5c3.io/overwrite-settings-
  start_foreign_ovs
  start_ping cni1 192.168.71.2 100000
  settings=$(ovs_settings)

  # While the other Open vSwitch runs, nothing on the node changes.
  kubectl label node node-c "$CHASSIS_LABEL=true"
  eventually 180 'the other Open vSwitch is reported' \
    output_matches '^False ForeignOpenVSwitch: .*/run/openvswitch/cni-db.pid' condition Applied
  eventually 120 'our ovsdb-server waits' \
    output_matches 'ovsdb-server is waiting' ovsdb_server_log
  assert_output 'the settings are unchanged' "$settings" ovs_settings
  result=$(stop_ping)
  assert_no_loss 50 "$result"

  # Our daemons then take over the database, but keep its settings.
  stop_foreign_ovs
  eventually 180 'the conflicting settings are reported' \
    output_matches '^False SettingsDiffer: .*10\.20\.0\.12.*overwrite-settings' condition Applied
  assert_output_matches 'the bridge mapping is reported' physnet9:br-cni condition Applied
  assert_output 'the encap IP is kept' '"10.20.0.12"' encap_ip

  # The annotation allows overwriting them.
  kubectl annotate node node-c ovn.openstack.c5c3.io/overwrite-settings=true
  eventually 180 'node-c joins' nodes_ready 2
  address=$(node_address node-c)
  assert_output 'the encap IP is overwritten' "\"$address\"" encap_ip
  assert_output_matches 'group 42424 can use the database' '^br-cni$' \
    on_node_c 'setpriv --reuid=42424 --regid=42424 --clear-groups ovs-vsctl --timeout=10 list-br'
  assert_seccomp_enabled

  # A host device that has the name of an OVS bridge is reported.
  on_node_c 'ip link add br-lan type bridge && ovs-vsctl --timeout=10 --no-wait add-br br-lan \
    -- set open_vswitch . external_ids:ovn-bridge-mappings=lan:br-lan'
  eventually 60 'the name conflict is reported' \
    output_matches '^False InterfaceError: .*br-lan on br-lan: .*File exists' condition OVSReady
  on_node_c 'ovs-vsctl --timeout=10 --no-wait del-br br-lan; ip link del br-lan'
  eventually 60 'OVSReady recovers' output_matches '^True' condition OVSReady
}
