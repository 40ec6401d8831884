use std::time::{Duration, Instant};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::conditions::set_condition;
use ovn_chassis_api::{BridgeMapping, OVNChassisNode, Role};
use rstest::rstest;

use super::history::LACP_GRACE_PERIOD;
use super::networks::STABLE_PERIOD;
use super::tunnels::{GRACE_PERIOD, MAX_JITTER};
use super::*;
use crate::agent::decide::Inputs;
use crate::agent::decide::tests::{database, decide_sidecar, spec};
use crate::agent::observe::database::BrokenInterface;
use crate::agent::observe::host::Address;
use crate::agent::observe::host::tests::address;
use crate::agent::observe::links::{Bridge, Interface, InterfaceKind, Link, Links, Port};
use crate::agent::observe::ports::{BridgePort, PortOrigin};
use crate::agent::observe::probe::ProbeError;
use crate::agent::observe::snapshot::DatabaseError;

const TICK_INTERVAL: Duration = Duration::from_millis(100);

fn port(name: &str, kind: InterfaceKind, link: Link) -> Port {
    let interface = Interface {
        name: name.into(),
        kind,
        link,
    };
    Port {
        name: name.into(),
        interfaces: vec![interface],
    }
}

fn nic(link: Link) -> Port {
    port("eth1", InterfaceKind::Physical, link)
}

fn veth(link: Link) -> Port {
    port("veth0", InterfaceKind::Other, link)
}

fn local(link: Link) -> Port {
    port("br-ex", InterfaceKind::Internal, link)
}

fn deleted() -> Port {
    let error = Link::Error("No such device".into());
    port("eth1", InterfaceKind::Other, error)
}

fn patch(name: &str, peer: &str) -> Port {
    port(name, InterfaceKind::Patch { peer: peer.into() }, Link::Up)
}

fn bond(first: Link, second: Link) -> Port {
    let members = [nic(first), port("eth2", InterfaceKind::Physical, second)];
    Port {
        name: "bond0".into(),
        interfaces: members.into_iter().flat_map(|m| m.interfaces).collect(),
    }
}

/// A node that maps the network `ext` to `br-ex`, and its clock.
struct Node {
    inputs: Inputs,
    now: Instant,
}

impl Node {
    fn gateway(ports: Vec<Port>) -> Self {
        let mut inputs = Inputs::default();
        inputs.snapshot.chassis_node = OVNChassisNode::new("node-a", spec());
        inputs.snapshot.last_database = Some(database(&[("ovn-bridge-mappings", "ext:br-ex")]));
        inputs.snapshot.links = Some(Links::default());
        inputs.snapshot.chassis_node.spec.role = Role::Gateway;
        inputs.snapshot.probes.vswitchd = Ok("3.1.0".into());
        let now = Instant::now();
        let mut node = Self { inputs, now };
        node.bridge("br-ex").ports = ports;
        node
    }

    fn links(&mut self) -> &mut Links {
        self.inputs.snapshot.links.as_mut().unwrap()
    }

    fn bridge(&mut self, name: &str) -> &mut Bridge {
        self.links().bridges.entry(name.into()).or_default()
    }

    fn declare(&mut self, interface: &str) {
        self.inputs
            .snapshot
            .chassis_node
            .spec
            .settings
            .bridge_mappings = vec![BridgeMapping {
            physical_network: "ext".into(),
            bridge: "br-ex".into(),
            interface: Some(interface.into()),
            probe: None,
        }];
    }

    fn add_port_row(&mut self, name: &str, origin: PortOrigin) {
        let port = BridgePort {
            bridge: "br-ex".into(),
            origin,
            members: Vec::new(),
            may_be_uplink: true,
        };
        let database = self.inputs.database_mut();
        database.all_ports.insert(name.into(), port);
    }

    fn add_bridge_address(&mut self) {
        self.inputs.snapshot.probes.addresses = vec![Address {
            device: "br-ex".into(),
            ..address("192.0.2.9")
        }];
    }

    /// Gives the node this many tunnels in each state. `ovn-N` leads to the chassis `peer-N`.
    fn set_sessions(&mut self, sessions: &[(&str, usize)]) {
        self.links().bfd_sessions.clear();
        let states = sessions.iter().flat_map(|(state, n)| vec![*state; *n]);
        for (index, state) in states.enumerate() {
            let tunnel = format!("ovn-{index}");
            let peers = &mut self.inputs.database_mut().tunnel_peers;
            peers.insert(tunnel.clone(), format!("peer-{index}"));
            self.links().bfd_sessions.insert(tunnel, state.to_owned());
        }
    }

    fn unreachable_peers(&mut self, duration: Duration) -> Vec<String> {
        let peers = self.run(duration).unreachable_peers.into_iter();
        peers.map(|peer| peer.system_id).collect()
    }

    fn set_flow_restore_wait(&mut self, is_set: bool) {
        let database = self.inputs.snapshot.last_database.as_mut().unwrap();
        database.flow_restore_wait = is_set;
    }

    /// Observes the current state and lets time pass, waking up only when the history asks for it.
    fn run(&mut self, duration: Duration) -> NodeHealth {
        let end = self.now + duration;
        while let Some(due_at) = self.inputs.update_health(self.now).filter(|at| *at <= end) {
            assert!(due_at > self.now);
            self.now = due_at;
        }
        self.now = end;
        assess(&self.inputs.snapshot, &self.inputs.health)
    }

    /// Returns `UplinksReady` as `Reason [failed networks]: message`.
    fn uplinks(&mut self, duration: Duration) -> String {
        let health = self.run(duration);
        let [_, _, condition, _] = health.conditions;
        let is_good =
            ["UplinksUp", "NoUplinksNeeded", "NotObserved"].contains(&condition.reason.into());
        assert_eq!(condition.status, is_good);
        let failed = health.failed_networks.join(",");
        format!("{} [{failed}]: {}", condition.reason, condition.message)
    }

    #[track_caller]
    fn assert_uplinks(&mut self, duration: Duration, prefix: &str) {
        let found = self.uplinks(duration);
        assert!(found.starts_with(prefix), "{found}");
    }

    fn tunnels(&mut self, duration: Duration) -> &'static str {
        self.run(duration).conditions[3].reason.into()
    }

    /// Writes the status, and replaces the agent with one that cannot reach the daemons yet.
    fn replace_agent(&mut self) {
        let report = decide_sidecar(&self.inputs).report;
        let mut status = report.status;
        let time = Time(Timestamp::UNIX_EPOCH);
        for condition in &report.conditions {
            set_condition(&mut status.conditions, condition, None, &time);
        }
        self.inputs.snapshot.chassis_node.status = Some(status);
        self.inputs.health = HealthHistory::default();
        self.inputs.snapshot.database_error = Some(DatabaseError::NotConnected("db.sock".into()));
    }
}

#[rstest]
#[case::up(vec![nic(Link::Up)], "UplinksUp []", "up: ext")]
#[case::no_carrier(vec![nic(Link::NoCarrier)], "UplinkDown [ext]", "ext: eth1 has no carrier")]
#[case::admin_down(vec![nic(Link::AdminDown)], "UplinkDown [ext]", "administratively")]
#[case::deleted(vec![deleted()], "UplinkMissing [ext]", "No such device")]
#[case::new(vec![nic(Link::Unknown)], "UplinkDown []", "waiting")]
#[case::no_port(vec![local(Link::Up)], "UplinkMissing [ext]", "add-port br-ex")]
#[case::veth(vec![veth(Link::Up)], "UplinksUp []", "")]
#[case::veth_beside_nic(vec![nic(Link::NoCarrier), veth(Link::Up)], "UplinkDown [ext]", "eth1")]
#[case::stale_port(vec![deleted(), veth(Link::Up)], "UplinksUp []", "degraded: eth1")]
#[case::half_bond(vec![bond(Link::Up, Link::NoCarrier)], "UplinksUp []", "degraded: eth2")]
#[case::dead_bond(
    vec![bond(Link::NoLacpPartner, Link::NoCarrier)],
    "UplinkDown [ext]",
    "eth1 has no LACP partner, eth2 has no carrier"
)]
#[case::dangling_patch(vec![patch("a", "b")], "UplinkMissing [ext]", "")]
fn checks_uplink(#[case] ports: Vec<Port>, #[case] prefix: &str, #[case] fragment: &str) {
    let mut node = Node::gateway(ports);
    node.bridge("br-ex").has_localnet_port = true;
    let found = node.uplinks(TICK_INTERVAL);
    assert!(found.starts_with(prefix), "{found}");
    assert!(found.contains(fragment), "{found}");
}

#[test]
fn declared_interface_decides_alone() {
    let mut node = Node::gateway(vec![nic(Link::Up), veth(Link::NoCarrier)]);
    node.declare("veth0");
    node.add_port_row("veth0", PortOrigin::Foreign);
    node.assert_uplinks(TICK_INTERVAL, "UplinkDown [ext]");
}

#[test]
fn follows_patch_ports() {
    let mut node = Node::gateway(vec![patch("a", "b")]);
    node.bridge("br-trunk").ports = vec![patch("b", "a"), nic(Link::Up)];
    node.assert_uplinks(TICK_INTERVAL, "UplinksUp");
    node.bridge("br-trunk").ports[1] = nic(Link::NoCarrier);
    node.assert_uplinks(TICK_INTERVAL, "UplinkDown [ext]");
}

#[test]
fn nearest_nic_decides() {
    let mut node = Node::gateway(vec![patch("a", "b"), nic(Link::NoCarrier)]);
    let other_nic = port("eth2", InterfaceKind::Physical, Link::Up);
    node.bridge("br-trunk").ports = vec![patch("b", "a"), other_nic];
    node.assert_uplinks(TICK_INTERVAL, "UplinkDown [ext]");
}

#[test]
fn deleted_bridge_fails() {
    let mut node = Node::gateway(vec![nic(Link::Up)]);
    node.run(TICK_INTERVAL);
    node.links().bridges.clear();
    node.assert_uplinks(TICK_INTERVAL, "UplinkMissing [ext]");
}

#[test]
fn routing_host_needs_no_port() {
    let mut node = Node::gateway(vec![local(Link::Up)]);
    node.add_bridge_address();
    node.assert_uplinks(TICK_INTERVAL, "UplinksUp");
    node.bridge("br-ex").ports = vec![local(Link::AdminDown)];
    node.assert_uplinks(TICK_INTERVAL, "UplinkDown [ext]");
}

#[test]
fn address_does_not_hide_removed_port() {
    let mut node = Node::gateway(vec![local(Link::Up), nic(Link::Up)]);
    node.add_bridge_address();
    node.assert_uplinks(TICK_INTERVAL, "UplinksUp");
    node.bridge("br-ex").ports.pop();
    node.assert_uplinks(TICK_INTERVAL, "UplinkMissing [ext]");
}

#[test]
fn compute_node_needs_only_used_networks() {
    let mut node = Node::gateway(vec![deleted()]);
    node.inputs.snapshot.chassis_node.spec.role = Role::Chassis;
    node.assert_uplinks(TICK_INTERVAL, "NoUplinksNeeded []");
    assert_eq!(node.inputs.health.find_unused_missing_uplinks().len(), 1);

    node.bridge("br-ex").has_localnet_port = true;
    node.assert_uplinks(TICK_INTERVAL, "UplinkMissing [ext]");
    assert!(node.inputs.health.find_unused_missing_uplinks().is_empty());
}

#[test]
fn unused_mapping_fails_no_gateway() {
    let mut node = Node::gateway(vec![local(Link::Up)]);
    node.assert_uplinks(TICK_INTERVAL, "NoUplinksNeeded []");
    assert_eq!(node.inputs.health.find_unused_missing_uplinks().len(), 1);

    node.bridge("br-ex").has_localnet_port = true;
    node.assert_uplinks(TICK_INTERVAL, "UplinkMissing [ext]");
}

#[test]
fn follows_chassis_specific_mappings() {
    let mut node = Node::gateway(vec![nic(Link::Up)]);
    node.inputs.set("system-id", "id-a");
    node.inputs.set("ovn-bridge-mappings-id-a", "ext:br-other");
    node.bridge("br-other").ports = vec![veth(Link::NoCarrier)];
    node.assert_uplinks(TICK_INTERVAL, "UplinkDown [ext]");
}

#[test]
fn lone_gateway_is_healthy() {
    let mut node = Node::gateway(vec![]);
    node.inputs.snapshot.last_database = Some(database(&[]));
    node.assert_uplinks(TICK_INTERVAL, "NoUplinksNeeded");
    assert_eq!(node.tunnels(GRACE_PERIOD + MAX_JITTER), "TunnelsUp");
}

#[test]
fn nothing_fails_without_vswitchd() {
    let mut node = Node::gateway(vec![]);
    node.inputs.snapshot.probes.vswitchd = Err(ProbeError::NotProbed);
    node.assert_uplinks(TICK_INTERVAL, "NotObserved []");
    assert_eq!(node.tunnels(TICK_INTERVAL), "NotObserved");
}

#[test]
fn flapping_link_stays_failed() {
    let mut node = Node::gateway(vec![nic(Link::NoCarrier)]);
    let failed = node.uplinks(TICK_INTERVAL);
    for link in [Link::Up, Link::AdminDown, Link::Up, Link::NoCarrier] {
        node.bridge("br-ex").ports = vec![nic(link)];
        assert_eq!(node.uplinks(STABLE_PERIOD - TICK_INTERVAL), failed);
    }
    node.bridge("br-ex").ports = vec![nic(Link::Up)];
    node.assert_uplinks(STABLE_PERIOD, "UplinksUp []");
}

#[rstest]
#[case::healthy(Link::Up, "up", "UplinksUp []", "TunnelsUp")]
#[case::failed(Link::NoCarrier, "down", "UplinkDown [ext]", "BFDSessionsDown")]
fn conditions_survive_restarts(
    #[case] link: Link,
    #[case] session: &str,
    #[case] uplinks: &str,
    #[case] tunnels: &str,
) {
    let long = GRACE_PERIOD + MAX_JITTER;
    let mut node = Node::gateway(vec![nic(link)]);
    node.set_sessions(&[(session, 2)]);
    node.run(long);

    node.replace_agent();
    node.assert_uplinks(long, uplinks);
    assert_eq!(node.tunnels(long), tunnels);

    node.inputs.snapshot.database_error = None;
    node.bridge("br-ex").ports = vec![nic(Link::Unknown)];
    node.set_sessions(&[("unknown", 2)]);
    node.assert_uplinks(long, uplinks);
    assert_eq!(node.tunnels(long), tunnels);
}

#[test]
fn protocols_get_time_after_restart() {
    let mut node = Node::gateway(vec![bond(Link::Up, Link::Up)]);
    node.run(TICK_INTERVAL);

    node.set_flow_restore_wait(true);
    node.bridge("br-ex").ports = vec![bond(Link::NoLacpPartner, Link::NoLacpPartner)];
    node.set_sessions(&[("down", 2)]);
    node.assert_uplinks(Duration::from_secs(60), "UplinksUp");

    node.set_flow_restore_wait(false);
    assert_eq!(node.tunnels(GRACE_PERIOD - TICK_INTERVAL), "TunnelsUp");
    node.assert_uplinks(TICK_INTERVAL, "UplinksUp");
    node.assert_uplinks(LACP_GRACE_PERIOD - GRACE_PERIOD, "UplinkDown [ext]");
}

#[test]
fn carrier_loss_counts_during_restart() {
    let mut node = Node::gateway(vec![nic(Link::NoCarrier)]);
    node.set_flow_restore_wait(true);
    node.assert_uplinks(TICK_INTERVAL, "UplinkDown [ext]");
}

#[test]
fn reports_when_all_sessions_are_down() {
    let mut node = Node::gateway(vec![]);
    node.set_sessions(&[("down", 1), ("init", 1)]);
    assert_eq!(node.tunnels(GRACE_PERIOD - TICK_INTERVAL), "TunnelsUp");
    assert_eq!(node.tunnels(MAX_JITTER + TICK_INTERVAL), "BFDSessionsDown");
    node.set_sessions(&[("down", 1), ("up", 1)]);
    assert_eq!(node.tunnels(TICK_INTERVAL), "TunnelsUp");
}

#[rstest]
#[case::gateway(true, "up", "BFDSessionsLost")]
#[case::compute_node(false, "up", "TunnelsUp")]
#[case::new_sessions(true, "init", "TunnelsUp")]
fn gateway_reports_lost_sessions_at_once(
    #[case] has_rows: bool,
    #[case] previous: &str,
    #[case] expected: &str,
) {
    let mut node = Node::gateway(vec![]);
    let status = node
        .inputs
        .snapshot
        .chassis_node
        .status
        .get_or_insert_default();
    let drain = status.lifecycle.get_or_insert_default();
    drain.placement.has_gateway_rows = has_rows;

    node.set_sessions(&[(previous, 2)]);
    assert_eq!(node.tunnels(TICK_INTERVAL), "TunnelsUp");
    node.set_sessions(&[("down", 2)]);
    assert_eq!(node.tunnels(Duration::ZERO), expected);
}

#[test]
fn nodes_report_a_shared_failure_at_different_times() {
    let early_reports = (0..100).filter(|index| {
        let mut node = Node::gateway(vec![]);
        node.inputs.snapshot.chassis_node.spec.node_name = format!("node-{index}");
        node.set_sessions(&[("down", 2)]);
        node.tunnels(GRACE_PERIOD + MAX_JITTER / 2) == "BFDSessionsDown"
    });
    let count = early_reports.count();
    assert!((30..70).contains(&count), "{count} of 100");
}

#[rstest]
#[case::one_of_two(&[("down", 1), ("up", 1)])]
#[case::only_peer(&[("down", 1)])]
fn dead_peer_changes_no_condition(#[case] sessions: &[(&str, usize)]) {
    let mut node = Node::gateway(vec![nic(Link::Up)]);
    node.set_sessions(&[("up", sessions.len())]);
    let before = node.run(TICK_INTERVAL).conditions;
    node.set_sessions(sessions);
    assert_eq!(node.run(GRACE_PERIOD + MAX_JITTER).conditions, before);
}

#[rstest]
#[case::gateway(true, &["peer-1", "peer-2"])]
#[case::compute_node(false, &[])]
fn gateway_lists_unreachable_peers(#[case] is_gateway: bool, #[case] expected: &[&str]) {
    let mut node = Node::gateway(vec![]);
    node.inputs
        .snapshot
        .chassis_node
        .spec
        .gateway_flag
        .set(is_gateway);
    node.set_sessions(&[("up", 1), ("down", 1), ("init", 1), ("unknown", 1)]);
    assert!(node.unreachable_peers(GRACE_PERIOD / 2).is_empty());
    assert_eq!(node.unreachable_peers(GRACE_PERIOD / 2), expected);

    node.replace_agent();
    assert_eq!(node.unreachable_peers(Duration::ZERO), expected);
    node.inputs.snapshot.database_error = None;
    assert_eq!(node.unreachable_peers(Duration::ZERO), expected);

    node.set_sessions(&[("up", 4)]);
    assert!(node.unreachable_peers(Duration::ZERO).is_empty());
}

#[test]
fn dead_peers_hide_no_new_failure() {
    let mut node = Node::gateway(vec![]);
    node.inputs
        .snapshot
        .chassis_node
        .spec
        .gateway_flag
        .set(true);
    node.set_sessions(&[("down", 99), ("up", 2)]);
    node.run(GRACE_PERIOD);

    node.set_sessions(&[("down", 100), ("up", 1)]);
    let peers = node.unreachable_peers(GRACE_PERIOD);
    assert_eq!(peers.len(), ovn_chassis_api::MAX_UNREACHABLE_PEERS);
    assert_eq!(peers[0], "peer-99");
}

#[rstest]
#[case::invalid_peers("bad geneve 'remote_ip'", 2, 2, NodeReason::Running)]
#[case::some_peers("Address already in use", 2, 3, NodeReason::Running)]
#[case::all_peers("Address already in use", 1, 1, NodeReason::InterfaceError)]
fn broken_tunnels_count_only_if_none_works(
    #[case] error: &str,
    #[case] broken: usize,
    #[case] total: usize,
    #[case] expected: NodeReason,
) {
    let mut node = Node::gateway(vec![]);
    node.set_sessions(&[("unknown", total)]);
    let broken = (0..broken).map(|index| BrokenInterface {
        name: format!("ovn-{index}"),
        kind: "geneve".into(),
        bridge: "br-int".into(),
        error: error.into(),
    });
    node.inputs.database_mut().broken_interfaces = broken.collect();

    let [ovs, ..] = node.run(GRACE_PERIOD).conditions;
    assert_eq!(ovs.reason, expected);
}
