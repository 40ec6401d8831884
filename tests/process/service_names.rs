//! Service names in the controller's database addresses, served by CoreDNS.

use std::net::Ipv4Addr;

use serde_json::json;
use test_support::central::Topology;
use test_support::daemon::{Daemon, DaemonCommand};
use test_support::kube_api::OVN_CHASSIS;
use test_support::world::{GATEWAY_LABEL, World};
use test_support::{binaries, scratch};

/// Starts CoreDNS with shuffled answers, and writes a resolv.conf as kubelet would for a pod.
pub fn start_dns(world: &World) -> Daemon {
    // resolv.conf cannot name a port, so each server gets its own loopback address.
    let [high, low] = scratch::free_port().to_be_bytes();
    let address = Ipv4Addr::new(127, 53, high, low);
    let resolv_conf = format!(
        "nameserver {address}\noptions ndots:5\n\
         search ovn-chassis-system.svc.cluster.local svc.cluster.local cluster.local\n"
    );
    std::fs::write(world.dir.join("resolv.conf"), resolv_conf).unwrap();

    let corefile = world.dir.join("Corefile");
    let config = format!(
        ". {{
            bind {address}
            loadbalance
            hosts {} {{
                reload 100ms
            }}
        }}",
        world.dir.join("hosts").display()
    );
    std::fs::write(&corefile, config).unwrap();
    DaemonCommand::new("coredns", binaries::tool("coredns"), world.dir.path())
        .args(["-conf", corefile.to_str().unwrap()])
        .start()
}

/// Atomically replaces the DNS records. The Southbound Service gets the addresses `southbound`.
pub fn write_records(world: &World, southbound: &[&str]) {
    let domain = format!("{}.svc.cluster.local", world.namespace);
    let mut hosts = format!("127.0.0.1 central-nb.{domain} other.{domain}\n");
    for address in southbound {
        hosts += &format!("{address} central-sb.{domain}\n");
    }
    let temporary = world.dir.join("hosts.new");
    std::fs::write(&temporary, hosts).unwrap();
    std::fs::rename(temporary, world.dir.join("hosts")).unwrap();
}

/// Starts the controller in a mount namespace, so that only it sees the cluster DNS.
pub fn start_controller(world: &mut World) {
    let mut program = world.controller_command(&[], &[]);
    let resolv_conf = world.dir.join("resolv.conf");
    let script = r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#;
    let wrapper = [
        "--mount",
        "sh",
        "-c",
        script,
        resolv_conf.to_str().unwrap(),
        program.path.to_str().unwrap(),
    ];
    program.arguments.splice(..0, wrapper.map(String::from));
    program.path = "unshare".into();
    world.delete_lease();
    world.controllers.push(program.start());
}

/// Returns the Southbound address with each of `hosts` in place of its IP address.
pub fn southbound_remotes(world: &World, hosts: &[&str]) -> String {
    let address = world.central.southbound.addresses();
    let list: Vec<_> = hosts
        .iter()
        .map(|host| address.replace("127.0.0.1", host))
        .collect();
    list.join(",")
}

pub fn set_southbound(world: &World, hosts: &[&str]) {
    let patch = json!({"spec": {"central": {"southbound": southbound_remotes(world, hosts)}}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
}

/// Creates an OVNChassis with Service names, and returns the DNS server and the full name of the
/// Southbound Service.
pub fn use_service_names(world: &World) -> (Daemon, String) {
    write_records(world, &["127.0.0.1"]);
    let dns = start_dns(world);
    let short_name = format!("central-sb.{}.svc", world.namespace);
    let full_name = format!("{short_name}.cluster.local");
    world.create_chassis(json!({"centralRef": null, "central": {
        "northbound": world.central.northbound.addresses().replace("127.0.0.1", "central-nb"),
        "southbound": southbound_remotes(world, &[&short_name]),
        "clientSecretName": "central-client",
    }}));
    (dns, full_name)
}

#[test]
fn wrong_names_are_reported_and_an_outage_is_survived() {
    let mut world = World::new("dns", Topology::default().without_northd());
    let (mut dns, full_name) = use_service_names(&world);
    world.add_node("dns-a", true, true);
    start_controller(&mut world);
    world.start_agent("dns-a");
    world.wait_gateway("dns-a");

    set_southbound(&world, &["missing"]);
    world.wait_condition_message("CentralReady", "False", "AddressNotResolved", &["missing"]);
    set_southbound(&world, &["other"]);
    let cause = "is not valid for other";
    world.wait_condition_message("CentralReady", "False", "DatabaseNotReachable", &[cause]);

    // One member without a record does not block the others.
    set_southbound(&world, &["missing", &full_name]);
    world.wait_condition_message("CentralReady", "True", "CentralResolved", &["missing"]);

    // Without DNS, a new leader still drains a node.
    dns.kill();
    world.restart_controller();
    let fragments = ["last known", &full_name];
    world.wait_condition_message("CentralReady", "True", "CentralResolved", &fragments);
    world.seed_gateway_ports("lr0", 1, &[(&world.recorded_system_id("dns-a"), 1)]);
    world.label("dns-a", &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated("dns-a");
    assert!(world.central.gateway_rows().is_empty());
}
