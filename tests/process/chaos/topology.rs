//! The networks of the chaos tests: the logical one, as a CMS maintains it, and the physical one,
//! which consists of the dummy devices of `ovs-vswitchd`.

use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use test_support::daemon::{CommandError, Daemon, run};
use test_support::network::{Device, Namespace, ip};
use test_support::node::SimNode;
use test_support::world::{DEFAULT_TIMEOUT, World};
use test_support::{Mode, poll_until};

use super::pods::{Revision, find_control_socket};
use super::snapshot::Snapshot;

pub const NODES: [&str; 3] = ["chaos-a", "chaos-b", "chaos-c"];
/// The prefix of the chassis that ovn-chassis does not manage.
pub const FOREIGN: &str = "foreign";
/// The only port that uses an HA chassis group. The group has the same name.
pub const GROUP_PORT: &str = "port-1";
/// The address that the gateways probe.
const ROUTER_ADDRESS: &str = "203.0.113.1";

/// A gateway port, and the priority that the CMS gives to each of its gateways.
pub struct Port {
    pub name: &'static str,
    pub gateways: &'static [(&'static str, i64)],
}

pub const PORTS: [Port; 3] = [
    Port {
        name: "port-0",
        gateways: &[("chaos-a", 30), ("chaos-b", 20)],
    },
    Port {
        name: GROUP_PORT,
        gateways: &[("chaos-b", 30), ("chaos-c", 20)],
    },
    Port {
        name: "port-2",
        gateways: &[("chaos-c", 30), ("chaos-a", 20), ("chaos-b", 10)],
    },
];

fn nbctl(world: &World, command: &str) {
    world
        .central
        .nbctl(&Vec::from_iter(command.split_whitespace()));
}

fn vsctl(node: &SimNode, command: &str) {
    node.vsctl(&Vec::from_iter(command.split_whitespace()));
}

fn try_appctl(node: &SimNode, command: &str) -> Result<String, CommandError> {
    let mut appctl = Command::new("ovs-appctl");
    appctl
        .arg("-t")
        .arg(find_control_socket(&node.ovs_rundir, "ovs-vswitchd"))
        .args(command.split_whitespace());
    run(&mut appctl, DEFAULT_TIMEOUT)
}

/// Retries until `ovs-vswitchd` has started and created the device that the command refers to.
fn appctl(node: &SimNode, command: &str) {
    poll_until(command, DEFAULT_TIMEOUT, || try_appctl(node, command));
}

/// Returns the entry of a revision's network in `spec.bridgeMappings`.
pub fn bridge_mapping(revision: &Revision) -> Value {
    json!({
        "physicalNetwork": revision.network,
        "bridge": revision.bridge,
        "probe": {"address": ROUTER_ADDRESS},
    })
}

/// Creates a provider network with one workload for each node, and the routers of [`PORTS`].
///
/// Their ports also list a foreign chassis that is not registered. Another one is registered, and
/// has a port of its own.
pub fn create_logical_network(world: &World) {
    // On a loaded machine, BFD must not declare a starved peer down.
    nbctl(world, "set NB_Global . options:bfd-mult=15");
    nbctl(
        world,
        "ls-add provider -- lsp-add provider localnet -- lsp-set-type localnet localnet -- \
         lsp-set-options localnet network_name=physnet1",
    );
    for node in NODES {
        nbctl(world, &format!("lsp-add provider vm-{node}"));
    }

    for (index, Port { name, .. }) in PORTS.iter().enumerate() {
        let gateway = if *name == GROUP_PORT {
            format!(
                "--id=@row create HA_Chassis chassis_name={FOREIGN}-absent priority=1 -- \
                 --id=@group create HA_Chassis_Group name={name} ha_chassis=@row -- \
                 set Logical_Router_Port {name} ha_chassis_group=@group"
            )
        } else {
            format!("lrp-set-gateway-chassis {name} {FOREIGN}-absent 1")
        };
        let command = format!(
            "lr-add lr{index} -- lrp-add lr{index} {name} 02:00:00:00:01:0{index} \
             203.0.113.1{index}/24 -- lsp-add provider to-{name} -- lsp-set-type to-{name} router \
             -- lsp-set-options to-{name} router-port={name} -- {gateway}"
        );
        nbctl(world, &command);
    }

    world.central.seed_chassis(&[FOREIGN]);
    world.seed_gateway_ports(FOREIGN, 1, &[(FOREIGN, 5)]);
}

/// Gives each healthy, active gateway the rows that it lacks, as a CMS does.
pub fn schedule_gateways(world: &World, snapshot: &Snapshot) {
    for Port { name, gateways } in PORTS {
        for (node_name, priority) in gateways {
            let node = &snapshot.nodes[node_name];
            let has_row = snapshot.ports[name].priorities.contains_key(node_name);
            if has_row || !node.is_available() {
                continue;
            }
            let command = match name {
                GROUP_PORT => "ha-chassis-group-add-chassis",
                _ => "lrp-set-gateway-chassis",
            };
            let id = &node.system_id;
            nbctl(world, &format!("{command} {name} {id} {priority}"));
        }
    }
}

/// The switch of the tunnel network, which carries the BFD sessions.
pub struct Switch {
    _vswitchd: Daemon,
    host: SimNode,
}

impl Switch {
    pub fn start(world: &World) -> Self {
        let host = SimNode::start("switch", world.dir.join("switch"), Mode::Sidecar);
        vsctl(&host, "add-br switch");
        Self {
            _vswitchd: host.start_vswitchd(),
            host,
        }
    }

    /// Drops or passes the packets that a node sends.
    pub fn set_blocked(&self, node: &str, is_blocked: bool) {
        let arguments = match is_blocked {
            true => [
                "add-flow",
                "switch",
                &format!("in_port={node},actions=drop"),
            ],
            false => ["del-flows", "switch", &format!("in_port={node}")],
        };
        let mut ofctl = Command::new("ovs-ofctl");
        ofctl
            .env("OVS_RUNDIR", &self.host.ovs_rundir)
            .args(arguments);
        run(&mut ofctl, DEFAULT_TIMEOUT).unwrap();
    }

    /// Connects a node to this switch, and plugs in its uplink and its workload by hand.
    pub fn connect(&self, node: &mut SimNode, number: usize, uplink: &Uplink) {
        let uplink = &uplink.name;
        let name = node.name.clone();
        let socket = self.host.dir.join(&name);
        let socket = socket.display();
        let command = format!(
            "add-port switch {name} -- set interface {name} type=dummy \
             options:pstream=punix:{socket}"
        );
        vsctl(&self.host, &command);

        node.encap_ip = format!("198.51.100.{number}");
        let command = format!(
            "add-br br-tunnels -- \
             set bridge br-tunnels other_config:hwaddr=02:00:00:00:02:0{number} -- \
             add-port br-tunnels eth0 -- set interface eth0 type=dummy \
             options:stream=unix:{socket} -- \
             add-br br-ex -- add-port br-ex {uplink} -- set interface {uplink} type=dummy -- \
             add-br br-int -- set bridge br-int fail_mode=secure -- \
             add-port br-int vm -- set interface vm type=dummy external_ids:iface-id=vm-{name} -- \
             set open_vswitch . external_ids:{FOREIGN}=true"
        );
        vsctl(node, &command);
    }
}

/// Gives a newly started `ovs-vswitchd` its tunnel address.
pub fn configure_tunnel_address(node: &SimNode) {
    let address = &node.encap_ip;
    appctl(
        node,
        &format!("netdev-dummy/ip4addr br-tunnels {address}/24"),
    );
    appctl(node, "ovs/route/add 198.51.100.0/24 br-tunnels");
}

/// The uplink of a node. The probe bypasses Open vSwitch, so the kernel has a device with the name
/// of the dummy one, which leads to a router.
pub struct Uplink {
    pub name: String,
    _device: Device,
    router: Namespace,
}

impl Default for Uplink {
    fn default() -> Self {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("oct-chaos{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let device = Device::veth(&name);
        ip(&format!("link set {name} up"));

        let router = Namespace::behind(&name);
        router.ip(&format!("address add {ROUTER_ADDRESS}/24 dev eth0"));
        Self {
            name,
            _device: device,
            router,
        }
    }
}

impl Uplink {
    /// Fails if `ovs-vswitchd` does not run.
    pub fn set_carrier(&self, node: &SimNode, is_up: bool) -> Result<(), CommandError> {
        let state = if is_up { "up" } else { "down" };
        let command = format!("netdev-dummy/set-admin-state {} {state}", self.name);
        try_appctl(node, &command).map(drop)
    }

    /// Drops or answers the probe. The carrier stays.
    pub fn set_blocked(&self, is_blocked: bool) {
        let state = if is_blocked { "off" } else { "on" };
        self.router.ip(&format!("link set eth0 arp {state}"));
    }
}
