# Runs Neutron beside the lab's central, and its OVN metadata agent on a node.

NOVA_PORT=8775
NEUTRON_PORT=9696
NEUTRON=("$REPO/tests/neutron/run" "$LAB/neutron")

# neutron COMMAND [ARGUMENT...]: see tests/neutron/run.
neutron() { ip netns exec "$LAB_NETNS" "${NEUTRON[@]}" "$@"; }

# neutron_api METHOD PATH [JSON]
neutron_api() { neutron request $NEUTRON_PORT "$@"; }

# neutron_create KIND JSON: prints the ID of the new resource.
neutron_create() {
  local response
  response=$(neutron_api POST "$1s" "{\"$1\": $2}") || fail "cannot create a $1: $response"
  jq -r ".$1.id" <<<"$response"
}

start_neutron() {
  NEUTRON_VENV=$("$REPO/tests/neutron/install")
  export NEUTRON_VENV
  rm -rf "$LAB/neutron"
  in_background mariadb "${NEUTRON[@]}" mariadb
  neutron init "$(lab_sockets nb)" "$(lab_sockets sb)"
  in_background neutron-api "${NEUTRON[@]}" api $NEUTRON_PORT
  eventually 180 'Neutron responds' neutron_api GET networks
  in_background neutron-maintenance "${NEUTRON[@]}" maintenance
  in_background nova python3 "$REPO/tests/e2e/nova-metadata.py" $NOVA_PORT
}

# start_metadata_agent NODE: runs it as user 42424 without capabilities, so only its group gives it
# access to db.sock. Like sudo in Neutron's images, a set-user-ID helper starts what needs root.
start_metadata_agent() {
  local home=/tmp/metadata
  "$REPO/tests/lab/install-packages" haproxy
  guest-exec -n "$1" "
    set -e
    mkdir -p $home/{venv,state}
    mount --bind $NEUTRON_VENV $home/venv
    cp /run/lab/ovn-pki/{ca.crt,client.crt,client.key} $home/
    cat >$home/agent.conf <<INI
[DEFAULT]
state_path = $home/state
nova_metadata_host = $LAB_HOST
nova_metadata_port = $NOVA_PORT
metadata_workers = 0
[agent]
root_helper = $home/setpriv --reuid=0 --regid=0 --clear-groups
[oslo_concurrency]
lock_path = $home/state/lock
[ovs]
ovsdb_connection = unix:/run/openvswitch/db.sock
[ovn]
ovn_sb_connection = $(lab_remotes 6642)
ovn_sb_ca_cert = $home/ca.crt
ovn_sb_certificate = $home/client.crt
ovn_sb_private_key = $home/client.key
INI
    chown 42424:42424 $home/state $home/client.key
    install -m 4750 -g 42424 /usr/bin/setpriv $home/
    grep -q :42424: /etc/passwd || echo neutron:x:42424:42424::$home/state:/bin/false >>/etc/passwd
    grep -q :42424: /etc/group || echo neutron:x:42424: >>/etc/group
    cd $home/state
    HOME=$home/state PATH=$home/venv/bin:\$PATH setsid setpriv --reuid=42424 --regid=42424 \
      --clear-groups $home/venv/bin/python $home/venv/bin/neutron-ovn-metadata-agent \
      --config-file $home/agent.conf >/run/lab/log/metadata-agent.log 2>&1 </dev/null &
    echo \$! >$home/pid"
}

# Fails if the agent has exited.
# shellcheck disable=SC2016 # expanded in the guest
metadata_agent_pid() { guest-exec 'pid=$(cat /tmp/metadata/pid); kill -0 $pid && echo $pid'; }

# create_network CIDR: creates a tenant network with one subnet, and prints the network's ID.
create_network() {
  local network
  network=$(neutron_create network '{}') || return
  neutron_create subnet "{\"network_id\": \"$network\", \"ip_version\": 4, \"cidr\": \"$1\"}" \
    >/dev/null || return
  echo "$network"
}

# create_router NETWORK: connects a tenant network to the lab's provider network.
create_router() {
  local external router subnet
  external=$(neutron_create network '{"router:external": true, "provider:network_type": "flat",
    "provider:physical_network": "physnet1"}')
  neutron_create subnet '{"network_id": "'"$external"'", "ip_version": 4, "enable_dhcp": false,
    "cidr": "172.31.70.0/24", "gateway_ip": "172.31.70.254"}'
  router=$(neutron_create router '{"external_gateway_info": {"network_id": "'"$external"'"}}')
  subnet=$(neutron_api GET "networks/$1" | jq -r '.network.subnets[0]')
  neutron_api PUT "routers/$router/add_router_interface" '{"subnet_id": "'"$subnet"'"}'
}

# create_instance NAME NODE NETWORK ADDRESS INSTANCE_ID: creates a port, and plugs a network
# namespace into it as Nova would a virtual machine. The routes are those that DHCP would give.
create_instance() {
  local name=$1 node=$2 network=$3 address=$4 port mac metadata
  port=$(neutron_create port '{"network_id": "'"$network"'", "binding:host_id": "'"$node"'",
    "device_owner": "compute:nova", "device_id": "'"$5"'", "port_security_enabled": false,
    "fixed_ips": [{"ip_address": "'"$address"'"}]}')
  mac=$(neutron_api GET "ports/$port" | jq -r .port.mac_address)
  metadata=$(neutron_api GET "ports?network_id=$network&device_owner=network:distributed" |
    jq -r '.ports[0].fixed_ips[0].ip_address')
  guest-exec "
    set -e
    ip netns add $name
    ip link add $name mtu 1442 netns $node type veth peer name eth0 mtu 1442 netns $name
    nsenter --net=/run/netns/$node ip link set $name up
    nsenter --net=/run/netns/$name sh -ec '
      ip link set eth0 address $mac up
      ip addr add $address/24 dev eth0
      ip route add default via ${address%.*}.1
      ip route add 169.254.169.254 via $metadata'
    setsid nsenter --net=/run/netns/$name /run/traffic serve 7070 >/dev/null 2>&1 </dev/null &"
  guest-exec -n "$node" "ovs-vsctl --timeout=20 add-port br-int $name \
    -- set interface $name external_ids:iface-id=$port 'external_ids:attached-mac=\"$mac\"'"
}
