#!/usr/bin/env bats
# Carrying the tunnels on a separate network with spec.encapCIDRs.

source "$BATS_TEST_DIRNAME/../helpers.bash"

setup_file() {
  install-operator
  set_roles 'node-a node-b' ''
}

# Connects node-a (10.30.0.1) and node-b (10.30.0.2) through a second bridge.
create_tunnel_network() {
  # shellcheck disable=SC2016 # expanded in the guest
  guest-exec '
    ip link add tunnels type bridge && ip link set tunnels up
    number=0
    for node in node-a node-b; do
      number=$((number + 1))
      ip link add t$number type veth peer name eth2 netns $node
      ip link set t$number up master tunnels
      ip -n $node addr add 10.30.0.$number/24 dev eth2
      ip -n $node link set eth2 up
    done'
}

encap_ips() { sbctl --bare --columns=ip list Encap | sort | xargs; }
ping_node_b() { guest-exec -n node-a 'busybox ping -c 3 -W 1 192.168.30.2'; }
tunnel_network_packets() { guest-exec 'cat /sys/class/net/t1/statistics/rx_packets'; }

@test "encapCIDRs moves the tunnels" {
  create_tunnel_network
  create_host_ports

  # Nodes in different tunnel networks cannot reach each other, so all of them move at once.
  force_settings '{"encapCIDRs": ["10.30.0.0/24"]}'
  eventually 60 'the encap IPs are in the tunnel network' output_is '10.30.0.1 10.30.0.2' encap_ips
  eventually 60 'node-a reaches node-b' ping_node_b
  before=$(tunnel_network_packets)
  ping_node_b
  after=$(tunnel_network_packets)
  ((after - before >= 3)) || fail 'the pings did not use the tunnel network'

  force_settings '{"encapCIDRs": null}'
  eventually 60 'the encap IPs are the node IPs' output_is '10.0.2.21 10.0.2.22' encap_ips
  eventually 60 'node-a still reaches node-b' ping_node_b
}
