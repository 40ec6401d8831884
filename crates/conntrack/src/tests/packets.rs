//! Real connections through a gateway that forwards nothing but what it was given.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};

use rstest::rstest;
use socket2::{Domain, Protocol, Socket, Type};
use test_support::network::Namespace;
use test_support::poll_until_true;
use test_support::world::DEFAULT_TIMEOUT;

use super::gateways::{Gateway, link};
use crate::OnConflict::{Keep, Replace};

/// The server is `.1`. `.2` is a VIP for it, `.3` a VIP that also has SNAT, and `.4` has no NAT.
/// Like OVN's flows, the rules depend on the mark and the label that the first packet has set.
const RULES: &str = "
table inet gateway {
  chain zoning {
    type filter hook prerouting priority raw
    iifname != peer ct zone set $number
  }
  chain destination {
    type nat hook prerouting priority dstnat
    ip daddr { 10.2.0.2, 10.2.0.3 } meta l4proto { tcp, udp } dnat ip to 10.2.0.1:8080
    ip daddr { 10.2.0.2, 10.2.0.3 } dnat ip to 10.2.0.1
    ip6 daddr { fd02::2, fd02::3 } meta l4proto { tcp, udp } dnat ip6 to [fd02::1]:8080
    ip6 daddr { fd02::2, fd02::3 } dnat ip6 to fd02::1
  }
  chain source {
    type nat hook postrouting priority srcnat
    ct original ip daddr { 10.2.0.1, 10.2.0.3 } snat ip to 10.3.0.1 fully-random
    ct original ip6 daddr { fd02::1, fd02::3 } snat ip6 to fd03::1 fully-random
  }
  chain admission {
    ct state new ct mark set 0x10002 ct label set 77
  }
  chain forwarding {
    type filter hook forward priority filter; policy drop
    jump admission
    ct mark 0x10002 ct label 77 accept
  }
}";

struct Network {
    client: Namespace,
    server: Namespace,
}

impl Network {
    fn around(gateways: [&Gateway; 2]) -> Self {
        let client = create_host(&["10.1.0.1", "fd01::1"]);
        let server = create_host(&["10.2.0.1", "fd02::1", "10.2.0.4", "fd02::4"]);
        for Gateway {
            namespace, zone, ..
        } in gateways
        {
            namespace.sh(&format!(
                "sysctl net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
                 sysctl net.ipv6.conf.default.accept_dad=0
                 nft -f - <<'END'\ndefine number = {zone}{RULES}\nEND"
            ));
            for (number, host) in [(1, &client), (2, &server)] {
                link(
                    namespace,
                    &format!("host{number}"),
                    host,
                    &format!("gateway{zone}"),
                );
                host.ip(&format!("address add fe80::2/64 dev gateway{zone} nodad"));
                namespace.sh(&format!(
                    "ip address add fe80::1/64 dev host{number} nodad
                     ip route add 10.{number}.0.0/24 via inet6 fe80::2 dev host{number}
                     ip route add fd0{number}::/64 via fe80::2 dev host{number}"
                ));
            }
        }
        Self { client, server }
    }

    fn route_through(&self, gateway: &Gateway) {
        let route = format!(
            "route replace default via inet6 fe80::1 dev gateway{}",
            gateway.zone
        );
        for host in [&self.client, &self.server] {
            host.sh(&format!("ip -4 {route}; ip -6 {route}"));
        }
    }
}

fn create_host(addresses: &[&str]) -> Namespace {
    let host = Namespace::create();
    host.sh("sysctl net.ipv4.ping_group_range='0 0' net.ipv6.conf.default.accept_dad=0");
    host.ip("link set lo up");
    for address in addresses {
        host.ip(&format!("address add {address} dev lo"));
    }
    host
}

/// One connection of each protocol.
struct Connections {
    /// The server's end and the client's.
    pairs: [[Socket; 2]; 2],
    ping: Socket,
    echo_request: u8,
}

impl Connections {
    fn open(network: &Network, target: SocketAddr, server: SocketAddr) -> Self {
        let listener = network.server.enter(|| TcpListener::bind(server)).unwrap();
        let tcp_client = network
            .client
            .enter(|| TcpStream::connect_timeout(&target, DEFAULT_TIMEOUT))
            .unwrap();
        let (tcp_server, _) = listener.accept().unwrap();

        let connect = |protocol| {
            let create = || Socket::new(Domain::for_address(target), Type::DGRAM, Some(protocol));
            let socket = network.client.enter(create).unwrap();
            socket.connect(&target.into()).unwrap();
            socket
        };
        let udp_server = network.server.enter(|| UdpSocket::bind(server)).unwrap();
        let udp_client = connect(Protocol::UDP);
        udp_client.send(&[0]).unwrap();
        udp_server.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
        let (_, peer) = udp_server.recv_from(&mut [0]).unwrap();
        udp_server.connect(peer).unwrap();

        let (icmp, echo_request) = match target.ip() {
            IpAddr::V4(_) => (Protocol::ICMPV4, 8),
            IpAddr::V6(_) => (Protocol::ICMPV6, 128),
        };
        Self {
            pairs: [
                [tcp_server.into(), tcp_client.into()],
                [udp_server.into(), udp_client],
            ],
            ping: connect(icmp),
            echo_request,
        }
    }

    /// Sends more than a TCP window, so that the entry of the previous gateway is out of date.
    fn exchange(&self) {
        for [server, client] in &self.pairs {
            for _ in 0..200 {
                deliver(server, client, &mut [0; 1000]);
                deliver(client, server, &mut [0; 1000]);
            }
        }
        deliver(
            &self.ping,
            &self.ping,
            &mut [self.echo_request, 0, 0, 0, 0, 0, 0, 1],
        );
    }
}

#[track_caller]
fn deliver(mut from: &Socket, mut to: &Socket, data: &mut [u8]) {
    to.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    from.write_all(data).unwrap();
    to.read_exact(data).unwrap();
}

/// Without the window scale, the kernel misses acknowledgements, and keeps the entry only for
/// `nf_conntrack_tcp_timeout_unacknowledged`.
#[test]
#[ignore = "needs root"]
fn connection_may_idle_after_a_burst() {
    let address = "10.2.0.1:8080".parse().unwrap();
    let [old, new] = Gateway::pair();
    let network = Network::around([&old, &new]);
    network.route_through(&old);
    let [[mut server, mut client], _] = Connections::open(&network, address, address).pairs;
    deliver(&client, &server, &mut [0; 10]);
    deliver(&server, &client, &mut [0; 10]);
    wait_until_acknowledged(&old);
    new.pull_from(&old, Replace);
    network.route_through(&new);

    for size in [1, 100, 300_000] {
        std::thread::scope(|scope| {
            scope.spawn(|| server.write_all(&vec![0; size]).unwrap());
            client.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
            client.read_exact(&mut vec![0; size]).unwrap();
        });
        deliver(&client, &server, &mut [0; 20]);
    }
    wait_until_acknowledged(&new);
}

/// The old gateway has forwarded data that the client never got, so it is sent again.
#[test]
#[ignore = "needs root"]
fn connection_survives_with_data_in_flight() {
    let address = "10.2.0.1:8080".parse().unwrap();
    let [old, new] = Gateway::pair();
    let network = Network::around([&old, &new]);
    network.route_through(&old);
    let [[mut server, mut client], _] = Connections::open(&network, address, address).pairs;
    deliver(&server, &client, &mut [0; 10]);

    let drop_all = "table loss { chain input { type filter hook input priority 0; drop; }; }";
    network.client.sh(&format!("nft '{drop_all}'"));
    server.write_all(&[0; 5000]).unwrap();
    new.pull_from(&old, Replace);
    assert!(new.read_timeout() < 3600, "the data is unacknowledged");
    network.route_through(&new);
    network.client.sh("nft delete table loss");

    client.read_exact(&mut [0; 5000]).unwrap();
    wait_until_acknowledged(&new);
}

fn wait_until_acknowledged(gateway: &Gateway) {
    poll_until_true("a timeout of days", DEFAULT_TIMEOUT, || {
        gateway.read_timeout() > 24 * 3600
    });
}

#[rstest]
#[case::snat(1, 8080, 1)]
#[case::dnat(2, 80, 1)]
#[case::both(3, 80, 1)]
#[case::neither(4, 8080, 4)]
#[ignore = "needs root"]
fn connections_survive_repeated_moves(
    #[case] target: u8,
    #[case] port: u16,
    #[case] server: u8,
    #[values("10.2.0.", "fd02::")] prefix: &str,
) {
    let address = |host, port| SocketAddr::new(format!("{prefix}{host}").parse().unwrap(), port);
    let [a, b] = Gateway::pair();
    let network = Network::around([&a, &b]);
    network.route_through(&a);
    let connections = Connections::open(&network, address(target, port), address(server, 8080));
    connections.exchange();

    for (old, new) in [(&a, &b), (&b, &a), (&a, &b)] {
        new.namespace.sh("nft flush chain inet gateway admission");
        assert_eq!(new.pull_from(old, Replace).copied, 3);
        network.route_through(new);
        connections.exchange();
        assert_eq!(new.pull_from(old, Keep).present, 3);
        connections.exchange();
    }
}
