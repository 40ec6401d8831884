# Copies what the running release has stored into tests/upgrade/stored, for `make test`.

# The successors of this port have the lowest priority, so a move has to raise one of them.
create_tied_port() {
  nbctl lr-add tied -- lrp-add tied tied-uplink 0a:00:00:00:71:02 172.31.70.2/24 \
    -- lsp-add outside tied-port -- lsp-set-type tied-port router \
    -- lsp-set-addresses tied-port router -- lsp-set-options tied-port router-port=tied-uplink \
    -- lrp-set-gateway-chassis tied-uplink "$(system_id node-a)" 1 \
    -- lrp-set-gateway-chassis tied-uplink "$(system_id node-b)" 0 \
    -- lrp-set-gateway-chassis tied-uplink "$(system_id node-c)" 0
}

# record_objects DIRECTORY
record_objects() {
  rm -rf "$1"
  mkdir -p "$1"
  k get ovnchassis "$CHASSIS" -o json >"$1/ovnchassis.json"
  k get configmap "$CHASSIS-nodes" -o json >"$1/configmap.json"
  k get ocn node-a -o json >"$1/parked-node.json"
  k get ocn node-b -o json >"$1/active-node.json"
  kubectl get node node-a -o json | jq '{metadata: (.metadata | {name, labels, annotations})}' \
    >"$1/node.json"

  create_tied_port
  eventually 60 'a successor is raised' output_matches ovn-chassis-raised gateway_priorities
  ip netns exec "$LAB_NETNS" ovsdb-client query "unix:$LAB/central/nb1.sock" '["OVN_Northbound",
    {"op": "select", "table": "Gateway_Chassis", "where": [],
     "columns": ["name", "chassis_name", "priority", "external_ids"]}]' |
    jq '.[0].rows | sort_by(.name)' >"$1/gateway-chassis.json"
  nbctl lr-del tied -- lsp-del tied-port
}

# record_files NODE DIRECTORY DESTINATION [PATTERN]: copies the regular files that are not empty.
record_files() {
  mkdir -p "$3"
  guest-exec -n "$1" "cd $2
    find . -maxdepth 1 -type f -size +0 -name '${4-*}' | tar -cf - -T - | base64" |
    base64 -d | tar -xf - -C "$3" --no-same-permissions
}

# record_run_directory POD DIRECTORY: the next pod takes seconds to start, and then consumes the
# files that the hooks of POD have left on node-b.
record_run_directory() {
  k delete pod "$1" --timeout=400s
  record_files node-b /run/ovn-chassis "$2/run"
  [ -s "$2/run/openflow" ] || fail 'the next pod was faster than the recording'
  eventually 120 'node-b has a new pod' output_matches . get_pods -o name \
    --field-selector spec.nodeName=node-b
}

skip_unless_recording() { [ -n "${RECORD-}" ] || skip 'RECORD=1 runs this'; }
