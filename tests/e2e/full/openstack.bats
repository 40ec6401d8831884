#!/usr/bin/env bats
# The systems that the guide names, together: Neutron, its OVN metadata agent and its database sync.
# node-a is the active gateway, and runs the metadata agent and vm1. vm3 is on node-c.
# The central and the example's daemons run OVN 26.03, the daemons from an image like CobaltCore's.
#
# lab: LAB_SUITE=trixie LAB_HOST_SUITE=sid LAB_VARIANTS=cobaltcore

source "$BATS_TEST_DIRNAME/../sidecar.bash"
source "$BATS_TEST_DIRNAME/../neutron.bash"

EXAMPLE_FILTER="s|&image .*|\\&image $COBALTCORE_IMAGE|"
INSTANCE_ID=11111111-2222-4333-8444-555555555555

setup_file() {
  start_neutron
  install_daemons
  set_roles 'node-a node-b node-c' node-a
  start_metadata_agent node-a
  # See benches/packet-loss/topology/north-south.
  nbctl set NB_Global . options:bfd-mult=30
  "$BENCH/topology/install-traffic"
  guest-exec \
    'setsid nsenter --net=/run/netns/upstream /run/traffic serve 7070 >/dev/null 2>&1 </dev/null &'

  network=$(create_network 192.168.70.0/24)
  create_router "$network"
  create_instance vm1 node-a "$network" 192.168.70.11 $INSTANCE_ID
  create_instance vm3 node-c "$network" 192.168.70.13 "${INSTANCE_ID//1/3}"
  # A gateway that joins later becomes the standby.
  set_roles 'node-a node-b node-c' 'node-a node-b'
  eventually 120 'Neutron has scheduled both gateways' output_matches "$(system_id node-b)" \
    nbctl --bare --columns=chassis_name list HA_Chassis
  eventually 120 'the BFD sessions are up' bfd_sessions_up node-a node-b
  neutron inconsistencies >"$BATS_FILE_TMPDIR/inconsistencies"
}

# fetch_metadata WORKLOAD
fetch_metadata() {
  guest-exec "nsenter --net=/run/netns/$1 curl -sSf -m 20 http://169.254.169.254/openstack"
}

# alive_agents NODE
alive_agents() {
  neutron_api GET agents |
    jq -r --arg host "$1" '[.agents[] | select(.host == $host and .alive).binary] | sort | join(" ")'
}

gateway_host() {
  sbctl --bare --columns=hostname list Chassis \
    "$(sbctl --bare --columns=chassis find Port_Binding type=chassisredirect)"
}

@test "a workload reaches the metadata service through Neutron's agent" {
  # Python is slow in the emulator: the agent and its helpers have needed 13 minutes to start.
  eventually 900 'vm1 gets its metadata' output_is $INSTANCE_ID fetch_metadata vm1

  assert_output 'the agent runs as its own user' 42424 \
    guest-exec "stat -c %u /proc/$(metadata_agent_pid)"
  assert_output 'Neutron lists both agents of node-a' 'neutron-ovn-metadata-agent ovn-controller' \
    alive_agents node-a
}

@test "metadata and traffic survive a rollout" {
  agent=$(metadata_agent_pid)
  start_flows 'east-west:vm1>vm3' 'north-south:vm3>upstream'

  k rollout status daemonset/chassis --timeout=900s
  k rollout restart daemonset/chassis
  k rollout status daemonset/chassis --timeout=900s
  eventually 300 'all nodes are ready' all_nodes_ready
  wait_for_phase node-a Active
  eventually 120 'node-a hosts the port again' output_is node-a gateway_host

  assert_loss east-west=0 "north-south=$MAX_PLANNED_LOSS"
  assert_output 'vm1 gets its metadata' $INSTANCE_ID fetch_metadata vm1
  # To serve another network, the agent has to write to the new ovsdb-server.
  network=$(create_network 192.168.71.0/24)
  create_instance vm2 node-a "$network" 192.168.71.12 "${INSTANCE_ID//1/2}"
  eventually 300 'vm2 gets its metadata' output_is "${INSTANCE_ID//1/2}" fetch_metadata vm2
  assert_output 'the agent was not restarted' "$agent" metadata_agent_pid
}

@test "the guide's drain leaves Neutron consistent" {
  id=$(system_id node-a)
  start_flows 'north-south:vm3>upstream'

  drain_by_guide node-a

  assert_loss "north-south=$MAX_PLANNED_LOSS"
  assert_output 'node-b hosts the port' node-b gateway_host
  eventually 60 'no agent of node-a is alive' output_is '' alive_agents node-a
  assert_output 'the agent of node-b is alive' ovn-controller alive_agents node-b

  # The metadata agent still runs, and writes to Chassis_Private when nb_cfg changes.
  metadata_agent_pid
  nbctl --wait=hv sync
  assert_output 'the sync finds nothing new' "$(<"$BATS_FILE_TMPDIR/inconsistencies")" \
    neutron inconsistencies
  assert_output 'no row of node-a has returned' 0 count_rows "$id"
  assert_output_matches 'maintenance is idle' '^True MaintenanceIdle' \
    chassis_condition MaintenanceReady
}
