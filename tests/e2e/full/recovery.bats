#!/usr/bin/env bats
# shellcheck disable=SC2154 # take_bundle sets $bundle
# Backups of the OVN databases are restored, and a support bundle is taken from a broken cluster.
# node-a is the active gateway and node-b the standby, until the last tests drain it.

source "$BATS_TEST_DIRNAME/../sidecar.bash"

setup_file() { deploy_nodes; }

back_up_northbound() {
  ovsdb-client -t 30 backup "$(lab_sockets nb)" OVN_Northbound >"$BATS_TEST_TMPDIR/nb.db"
}

# As CobaltCore documents it: into the live database, which gives every row a new UUID.
restore_northbound() {
  ovsdb-client -t 30 restore "$(lab_sockets nb)" OVN_Northbound <"$BATS_TEST_TMPDIR/nb.db"
}

@test "support bundle has objects, logs and the state of the nodes, but no key" {
  k run unrelated --image="$LAB_IMAGE" --overrides='{"spec": {"schedulerName": "none"}}'
  defer k delete pod unrelated

  take_bundle

  assert_bundle_is_complete
  assert_output_matches 'the log of a daemon' 'bridge br-ex: added interface' \
    cat "$bundle/logs/$NAMESPACE/$(pod_field node-c .metadata.name)/ovs-vswitchd.log"
  assert_output_matches 'the log of the leader' 'database connected' \
    cat "$bundle"/logs/ovn-chassis-system/*/controller.log
  assert_output_matches 'an event' SuccessfulCreate cat "$bundle/objects/$NAMESPACE/events.json"
  assert_output 'the DaemonSet' chassis \
    jq -r '.[].metadata.name' "$bundle/objects/$NAMESPACE/daemonsets.json"
  assert_output 'its pods, and no others' 'chassis chassis chassis' \
    jq -r 'map(.metadata.labels.app) | join(" ")' "$bundle/objects/$NAMESPACE/pods.json"
  assert_output_matches "the controller's pods" ovn-chassis-controller \
    cat "$bundle/objects/ovn-chassis-system/pods.json"
  assert_output_matches 'the versions' '^node-b +gateway .* 3\.[0-9]' cat "$bundle/status.txt"

  for text in 'PRIVATE KEY' "$(k get secret ovn-client -o jsonpath='{.data.tls\.key}')"; do
    if grep -rlF "$text" "$bundle"; then
      fail 'the bundle contains a private key'
    fi
  done
}

@test "a snapshot from a parked gateway leaves no priority lowered" {
  park node-a
  back_up_northbound
  unpark node-a

  restore_northbound

  wait_for_recovery
  eventually 60 'vm3 reaches the provider network' can_reach vm3 outside
}

@test "a snapshot does not return ports to a parked gateway for good" {
  back_up_northbound
  park node-a

  restore_northbound

  eventually 90 'node-a is lowered again' output_matches "$(system_id node-a) 0\$" gateway_rows
  eventually 90 'node-b hosts the ports' hosts_all_ports node-b
  unpark node-a
  wait_for_recovery
  eventually 60 'vm3 reaches the provider network' can_reach vm3 outside
}

@test "a snapshot from before a drain is reported" {
  id=$(system_id node-a)
  back_up_northbound
  drain_by_guide node-a

  restore_northbound

  eventually 60 'the rows are reported' output_matches \
    "^True MaintenanceDeferred.*node-a left.*lrp-del-gateway-chassis PORT $id" \
    chassis_condition MaintenanceReady
  eventually 60 'vm3 reaches the provider network through node-b' can_reach vm3 outside
  nbctl lrp-del-gateway-chassis "$GATEWAY_PORT" "$id"
  eventually 60 'the report ends' \
    output_matches '^True MaintenanceIdle' chassis_condition MaintenanceReady
}

@test "support bundle works with a hung kubelet, few permissions or no API server" {
  kubelet=$(guest-exec 'cat /run/nodes/node-c.pid')
  guest-exec "kill -STOP $kubelet"
  defer guest-exec "kill -CONT $kubelet"

  take_bundle
  assert_output_matches 'node-b is complete' 'Bridge br-ex' cat "$bundle/nodes/node-b.txt"
  assert_output_matches 'node-c is an error' '^nodes/node-c.txt: ' cat "$bundle/errors.txt"

  take_bundle -n "$NAMESPACE" node-b
  assert_output 'only the state of node-b is read' node-b.txt ls "$bundle/nodes"
  assert_output 'only its logs are read' "$(pod_field node-b .metadata.name)" \
    ls "$bundle/logs/$NAMESPACE"
  assert_output_matches "the controller's namespace is found" ovn-chassis-controller \
    cat "$bundle/objects/ovn-chassis-system/leases.json"

  kubeconfig=$BATS_TEST_TMPDIR/kubeconfig
  sed 's/^  user:$/&\n    as: reader/' "$LAB/pki/admin.kubeconfig" >"$kubeconfig"
  k create role reader --verb=list --resource=ovnchassis,ovnchassisnodes
  k create rolebinding reader --role=reader --user=reader
  take_bundle -n "$NAMESPACE" --kubeconfig "$kubeconfig"
  assert_output_matches 'what is allowed is read' node-c \
    cat "$bundle/objects/$NAMESPACE/ovnchassisnodes.json"
  assert_output_matches 'the rest is listed' 'nodes.json: .*not allowed' cat "$bundle/errors.txt"

  sed "s|https://$LAB_HOST|&:1|" "$LAB/pki/admin.kubeconfig" >"$kubeconfig"
  run ovn-chassis support-bundle --kubeconfig "$kubeconfig" -o "$BATS_TEST_TMPDIR/empty.tar.gz"
  assert_matches 'the cause is shown' '^1 .*nothing could be read.*cannot reach' \
    "$status ${lines[-1]}"
}
