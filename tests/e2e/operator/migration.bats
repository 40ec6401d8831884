#!/usr/bin/env bats
# Runs the bash blocks of docs/operator/migrate.md: a rollback to DaemonSets like CobaltCore's, and then a
# migration under traffic. It is the first migration of node-a and node-b, and the second of node-c.

source "$BATS_TEST_DIRNAME/../helpers.bash"

# No node is a gateway yet, because it would be parked while the test changes its uplink.
setup_file() {
  install-operator
  set_roles 'node-a node-b node-c' ''
}

# run_block TEXT: runs the block that contains TEXT. The blocks share variables, including $node.
run_block() {
  local block=$BATS_TEST_TMPDIR/block.bash
  read_code_block docs/operator/migrate.md bash "$1" >"$block"
  # With eval, bats would not report a failure inside the block.
  # shellcheck source=/dev/null
  source "$block"
}

# It has no readiness probes. Each exec probe starts runc, and together with the startup probes of
# our waiting pods, they overload an emulated guest.
install_predecessor() {
  local labels="app.kubernetes.io/name: ovnchassis, app.kubernetes.io/instance: $CHASSIS"
  sed -e "s|image: IMAGE|image: $LAB_IMAGE|; s|name: baseline-|name: $CHASSIS-|; /tolerations:/d" \
    -e "s|app.kubernetes.io/instance: baseline|$labels|" -e '/readinessProbe:/d' \
    -e 's|/var/lib/openvswitch/conf.db|/run/openvswitch/conf.db|' \
    "$BENCH/baseline-daemonsets.yaml" | k create -f -
}

# Prints the rows that a migration must preserve.
preserved_rows() {
  local node
  sbctl --format=csv --columns=hostname,name,_uuid list Chassis | sort || return
  nbctl --format=csv --columns=name,priority,_uuid list Gateway_Chassis | sort || return
  for node in $LAB_NODES; do
    guest-exec -n "$node" 'ovs-vsctl --timeout=10 --format=csv --columns=name,_uuid list Port' |
      grep -E '^(vm|eth)' | sort || return
  done
}

no_uplink_is_declared() {
  k get ocn -o json | jq -e '.items | all(
    .spec.bridgeMappings[0].interface == null and .status.appliedHash == .spec.configHash)'
}

count_restarts() {
  get_pods -o json | jq '[.items[].status.containerStatuses[].restartCount] | add'
}

@test "rollback and migration" {
  # The predecessor's uplinks are plugged in by hand.
  force_settings "$(bridge_mapping physnet1 br-ex)"
  eventually 60 'no node has a declared uplink' no_uplink_is_declared
  for node in $LAB_NODES; do
    plug_uplink_by_hand "$node" "$UPLINK"
  done

  set_roles 'node-a node-b node-c' 'node-a node-b'
  create_topology
  ensure_gateways node-a:30 node-b:20

  # Roll back. vm3 is plugged in again under the predecessor, so our database on node-c lacks it.
  run_block old_daemonsets=
  guest-exec -n node-c 'ovs-vsctl --timeout=20 del-port vm3'
  run_block --replicas=0
  install_predecessor
  for node in $LAB_NODES; do
    run_block 'hook export'
  done
  k wait "ds/$CHASSIS-ovs" "ds/$CHASSIS-ovn-controller" \
    --for=jsonpath='{.status.numberReady}'=3 --timeout=180s
  guest-exec -n node-c \
    'ovs-vsctl --timeout=20 add-port br-int vm3 \
      -- set interface vm3 external_ids:iface-id=bench-vm3'

  # Remove all traces of ovn-chassis from two nodes.
  for node in node-a node-b; do
    guest-exec -n $node 'rm -r /var/lib/openvswitch/* /run/ovn-chassis/*'
    k patch ocn $node --type=merge -p '{"metadata": {"finalizers": null}}'
    k delete ocn $node
    kubectl annotate node $node ovn.openstack.c5c3.io/system-id-
  done
  eventually 90 'the BFD sessions are up' bfd_sessions_up node-a:30 node-b:20
  rows=$(preserved_rows)

  # Migrate.
  kubectl scale deployment ovn-chassis-controller -n ovn-chassis-system --replicas=2
  run_block 'old_daemonsets[@]'
  for node in node-a node-b; do
    k wait "ocn/$node" --for=create --timeout=120s
  done
  k wait ocn --all --timeout=180s \
    --for=jsonpath='{.status.conditions[?(@.type=="OVSReady")].reason}'=ForeignOpenVSwitch
  start_flows 'east-west:vm1>vm2' 'north-south:vm3>outside'
  for node in node-c node-b node-a; do
    run_block ForeignOpenVSwitch
  done

  wait_for_recovery
  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
  assert_output 'chassis, gateway rows and ports are preserved' "$rows" preserved_rows
  assert_output 'no container restarted' 0 count_restarts
  guest-exec -n node-a 'test -s /var/lib/openvswitch/conf.db.imported'

  # The OVS and OVN tools work in the pods without extra flags.
  k exec "$(pod_on node-a ovs)" -- \
    sh -ec 'ovs-appctl fdb/show br-ex; ovs-ofctl show br-ex; ovs-dpctl show'
  k exec "$(pod_on node-a ovn-controller)" -- ovn-appctl -t ovn-controller connection-status
}
