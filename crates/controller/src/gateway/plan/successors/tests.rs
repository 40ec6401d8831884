use ovn_chassis_ovn::northbound::fixtures::{apply, view};
use rstest::rstest;

use super::*;

/// Derives the state of a peer from its name. `unmapped` has no bridge mapping for the physical
/// network of the ports, `lost1` has lost its uplink to it, and `lost2` has lost another one.
fn peer(id: &SystemId) -> Peer {
    let availability = match id.as_str() {
        "dead" => Availability::Unregistered,
        "cordoned" | "lost1" | "lost2" => Availability::LastResort,
        "busy" => Availability::Busy,
        "restarting" => Availability::Restarting,
        "unreachable" => Availability::Unknown,
        "isolated" => Availability::Unhealthy,
        _ => Availability::Available,
    };
    let networks = match id.as_str() {
        "unmapped" => BTreeSet::new(),
        _ => BTreeSet::from(["physnet1".to_owned()]),
    };
    let failed_network = id.as_str().strip_prefix("lost");
    let problem = match id.as_str() {
        "isolated" => Some("no tunnels"),
        "unreachable" => Some("no report"),
        _ => failed_network.map(|_| "no carrier"),
    };
    Peer {
        availability,
        networks,
        failed_networks: BTreeSet::from_iter(failed_network.map(|n| format!("physnet{n}"))),
        has_just_recovered: false,
        is_returning: false,
        problem: problem.map(|problem| format!("{id}: {problem}")),
    }
}

/// Plans the failover of `gw1`. Each entry of `ports` lists the candidates of one port with their
/// priorities. The ports are named `lrp-0`, `lrp-1` and so on.
pub fn plan_for(ports: &[&str], bound: &[&str], is_parking: bool) -> MovePlan {
    let cause = MoveCause {
        is_parking,
        ..MoveCause::default()
    };
    plan_with(&view(ports), bound, &cause)
}

/// Like [`plan_for`], for a gateway that has lost its uplink to `network`.
pub fn plan_after_loss(network: &str, ports: &[&str], bound: &[&str]) -> MovePlan {
    let cause = MoveCause {
        is_parking: true,
        outage: Some(Outage {
            networks: [network.to_owned()].into(),
            is_certain: true,
            ..Outage::default()
        }),
        ..MoveCause::default()
    };
    plan_with(&view(ports), bound, &cause)
}

/// Plans a failover to peers whose state follows from their names.
pub fn plan_with(northbound: &GatewayView, bound: &[&str], cause: &MoveCause) -> MovePlan {
    let peers = northbound
        .other_chassis()
        .into_iter()
        .map(|id| (id.clone(), peer(id)))
        .collect();
    let network_of = |_: &GatewayPort| Some("physnet1".to_owned());
    let bound = bound.iter().map(ToString::to_string).collect();

    plan_move(northbound, network_of, &bound, &peers, cause)
}

/// Summarizes a plan in one line.
fn summarize(plan: &MovePlan) -> String {
    let mut parts = Vec::new();
    if !plan.without_successor.is_empty() {
        parts.push(plan.format_without_successor());
    }
    if !plan.bound.is_empty() {
        parts.push(format_waiting(&plan.bound, &plan.busy));
    }
    for id in &plan.last_resort {
        parts.push(format!("last resort {id}"));
    }
    if !plan.lowering.is_empty() {
        parts.push("lowered".to_owned());
    }
    for Change { old, new } in plan.lowering.iter().flat_map(|step| &step.changes) {
        if new.priority > old.priority {
            parts.push(format!("{} raised to {}", old.chassis, new.priority));
        }
    }
    if plan.would_fail_back {
        parts.push("fails back".to_owned());
    }
    parts.join("; ")
}

#[rstest]
#[case::bound_port(
    &["gw1 2, gw2 1", "gw1 2, gw2 1"],
    &["lrp-0"],
    "1 gateway port: lrp-0; lowered; fails back"
)]
#[case::unregistered_peer(
    &["gw1 2, dead 1", "gw1 2"],
    &["lrp-0", "lrp-1"],
    "1 port will be left without a gateway that is registered: lrp-0; \
     1 port will be left without any gateway: lrp-1"
)]
#[case::peer_without_network(
    &["gw1 2, unmapped 1"],
    &["lrp-0"],
    "1 port will be left without a gateway that reaches physical network physnet1: lrp-0"
)]
#[case::skips_peer_without_network(
    &["gw1 3, unmapped 2, gw2 1"],
    &["lrp-0"],
    "1 gateway port: lrp-0; lowered; gw2 raised to 3; fails back"
)]
#[case::waits_for_busy_peer(
    &["gw1 3, unmapped 2, busy 1"],
    &["lrp-0"],
    "1 gateway port: lrp-0; the drain, restart or hold-down of chassis busy must finish first"
)]
#[case::skips_cordoned_peer(
    &["gw1 3, cordoned 2, gw2 1"],
    &["lrp-0"],
    "1 gateway port: lrp-0; lowered; gw2 raised to 3; fails back"
)]
#[case::cordoned_peer_as_last_resort(
    &["gw1 3, cordoned 2"],
    &["lrp-0"],
    "1 gateway port: lrp-0; last resort cordoned; lowered; fails back"
)]
#[case::busy_peer_of_unbound_port(
    &["gw1 2, gw2 1", "gw1 2, busy 1"],
    &["lrp-0"],
    "1 gateway port: lrp-0; lowered; fails back"
)]
#[case::binding_without_row(&["gw2 1"], &["lrp-0"], "1 gateway port: lrp-0")]
#[case::highest_priority_fails_back(&["gw1 2, gw2 1"], &[], "lowered; fails back")]
#[case::equal_priority_fails_back(&["gw1 1, gw2 1"], &[], "lowered; fails back")]
#[case::standby_does_not_fail_back(&["gw2 2, gw1 1"], &[], "lowered")]
#[case::skips_unhealthy_peers(
    &["gw1 4, isolated 3, lost1 2, gw2 1"],
    &["lrp-0"],
    "1 gateway port: lrp-0; lowered; gw2 raised to 4; fails back"
)]
#[case::names_unhealthy_peers(
    &["gw1 3, isolated 2, lost1 1"],
    &["lrp-0"],
    "1 port will be left without a healthy gateway (isolated: no tunnels, lost1: no carrier): lrp-0"
)]
#[case::unreachable_peer(
    &["gw1 2, unreachable 1"],
    &["lrp-0"],
    "1 port will be left without a healthy gateway (unreachable: no report): lrp-0"
)]
#[case::only_busy_peer(&["gw1 2, busy 1"], &[], "")]
#[case::no_peer(&["gw1 2"], &[], "1 port will be left without any gateway: lrp-0")]
fn plans_failover(#[case] ports: &[&str], #[case] bound: &[&str], #[case] expected: &str) {
    assert_eq!(summarize(&plan_for(ports, bound, false)), expected);
}

#[test]
fn parking_skips_cordoned_peers() {
    let ports = ["gw1 2, cordoned 1", "gw1 3, cordoned 2, gw2 1"];

    let parking = plan_for(&ports, &["lrp-0", "lrp-1"], true);
    assert_eq!(parking.bound, ["lrp-1"]);
    assert_eq!(
        parking.successors,
        BTreeMap::from([("lrp-1".to_owned(), vec!["gw2".into()])])
    );
    assert_eq!(parking.ports_without_successor(), ["lrp-0"]);

    let drain = plan_for(&ports, &[], false);
    assert_eq!(drain.successors["lrp-1"], ["gw2".into(), "cordoned".into()]);
}

#[test]
fn ports_bound_to_a_lost_node_have_no_successor() {
    let mut plan = MovePlan {
        bound: vec!["a".to_owned()],
        ..MovePlan::default()
    };
    plan.mark_bound_without_successor();

    assert_eq!(
        plan.format_without_successor(),
        "1 port will be left on a node that is gone, because no other gateway has taken over: a"
    );
}

#[rstest]
#[case::available_first("physnet1", "gw1 3, cordoned 2, gw2 1", "lowered; gw2 raised to 3")]
#[case::cordoned("physnet1", "gw1 2, cordoned 0", "lowered; cordoned raised to 1")]
#[case::in_hold_down("physnet1", "gw1 2, busy 0", "lowered; busy raised to 1")]
#[case::lost_another_uplink("physnet1", "gw1 2, lost2 0", "lowered; lost2 raised to 1")]
#[case::lost_the_same_uplink("physnet1", "gw1 2, lost1 0", "healthy gateway (lost1: no carrier)")]
#[case::restarting_last("physnet1", "gw1 3, restarting 2, gw2 1", "lowered; gw2 raised to 3")]
#[case::restarting_at_all("physnet1", "gw1 2, restarting 1", "lowered")]
#[case::unknown_last(
    "physnet1",
    "gw1 3, unreachable 2, busy 1",
    "lowered; busy raised to 3"
)]
#[case::unknown_at_all("physnet1", "gw1 2, unreachable 1", "lowered")]
#[case::working_port_moves("physnet2", "gw1 2, gw2 1", "lowered")]
#[case::working_port_stays("physnet2", "gw1 2, lost2 1", "not cordoned or parked")]
#[case::working_port_waits("physnet2", "gw1 2, busy 1", "busy must finish first")]
#[case::working_port_awaits_restart("physnet2", "gw1 2, restarting 1", "must finish first")]
fn fails_over_after_uplink_loss(#[case] lost: &str, #[case] port: &str, #[case] expected: &str) {
    let plan = plan_after_loss(lost, &[port], &["lrp-0"]);
    let summary = summarize(&plan);
    assert!(summary.contains(expected), "{summary}");
    assert_eq!(!plan.lowering.is_empty(), expected.contains("lowered"));
}

#[test]
fn port_stays_with_a_successor_that_computes_its_flows() {
    // The successor still responded when it was chosen.
    let mut northbound = view(&["gw1 3, restarting 2, gw2 1"]);
    let lowering = plan_lowering(&northbound, |_, _| Some(true), |_| true);
    apply(&mut northbound, &lowering);

    let plan = plan_with(&northbound, &["lrp-0"], &MoveCause::default());
    assert_eq!(plan.lowering, []);
    assert!(plan.in_transit.contains("lrp-0"));
    // It is recorded as a failed successor if the port is not claimed in time.
    assert_eq!(plan.successors["lrp-0"][0], "restarting".into());
}

#[test]
fn displaced_port_stays_where_it_is() {
    let cause = MoveCause {
        is_parking: true,
        outage: Some(Outage {
            displaced: [("lrp-0".to_owned(), Some("restarting".into()))].into(),
            ..Outage::default()
        }),
        ..MoveCause::default()
    };
    let plan = plan_with(&view(&["gw1 3, restarting 2, gw2 1"]), &[], &cause);
    assert_eq!(summarize(&plan), "lowered; fails back");
}

#[rstest]
#[case("physnet1", 2)]
#[case("physnet2", 0)]
fn only_ports_that_are_cut_off_are_urgent(#[case] failed: &str, #[case] urgent: usize) {
    let plan = plan_after_loss(failed, &["gw1 2, gw2 1"; 2], &["lrp-0", "lrp-1"]);
    assert_eq!((plan.lowering.len(), plan.urgent.len()), (2, urgent));
}

#[test]
fn port_without_a_physical_network_needs_no_uplink() {
    let peers = [("lost2".into(), peer(&"lost2".into()))].into();
    let plan = plan_move(
        &view(&["gw1 2, lost2 1"]),
        |_| None,
        &BTreeSet::new(),
        &peers,
        &MoveCause::default(),
    );
    assert_eq!(plan.successors["lrp-0"], ["lost2".into()]);
}

#[rstest]
#[case::in_transit(true, &["lrp-0"], 1)]
#[case::already_moved(true, &[], 0)]
#[case::no_longer_forwards(false, &["lrp-0"], 0)]
fn undoes_move_without_successor(
    #[case] may_undo: bool,
    #[case] bound: &[&str],
    #[case] steps: usize,
) {
    // The move began while the successor was healthy.
    let mut northbound = view(&["gw1 2, isolated 1"]);
    let lowering = plan_lowering(&northbound, |_, _| Some(true), |_| true);
    apply(&mut northbound, &lowering);

    let cause = MoveCause {
        may_undo,
        ..MoveCause::default()
    };
    let plan = plan_with(&northbound, bound, &cause);
    assert_eq!(plan.undo.len(), steps);
    assert_eq!(plan.in_transit, BTreeSet::new());
}

/// Plans for a router with two ports. `lrp-1` is on `physnet2`, which only `gw3` and `gw4` map.
fn plan_router(ports: [&str; 2], is_external: bool, cause: &MoveCause) -> MovePlan {
    let mut northbound = view(&ports);
    for port in &mut northbound.ports {
        port.router = Some(Uuid::nil());
    }
    northbound.ports[1].is_external = is_external;

    let ids = northbound.other_chassis().into_iter();
    let mut peers = BTreeMap::from_iter(ids.map(|id| (id.clone(), peer(id))));
    for id in ["gw3", "gw4"] {
        if let Some(peer) = peers.get_mut(&id.into()) {
            peer.networks.insert("physnet2".to_owned());
        }
    }
    let network_of = |port: &GatewayPort| match port.name.as_str() {
        "lrp-0" => Some("physnet1".to_owned()),
        _ => Some("physnet2".to_owned()),
    };
    let mut bound = BTreeSet::from(["lrp-0", "lrp-1"].map(str::to_owned));
    bound.retain(|port| {
        cause
            .outage
            .iter()
            .all(|own| !own.displaced.contains_key(port))
    });
    plan_move(&northbound, network_of, &bound, &peers, cause)
}

#[rstest]
#[case::has_both_networks(["gw1 3, gw2 2, gw3 1"; 2], true, false, "lrp-0 lrp-1 to gw3 gw3")]
#[case::first_port_chooses(
    ["gw1 3, gw4 2, gw3 1", "gw1 3, gw3 2, gw4 1"],
    false,
    false,
    "lrp-0 lrp-1 to gw4 gw4"
)]
#[case::stays_with_its_hosts(["gw1 3, gw2 2"; 2], true, false, " to ")]
#[case::leaves_them_at_a_stop(["gw1 3, gw2 2"; 2], true, true, "lrp-0 to gw2")]
#[case::no_common_gateway(["gw1 3, gw2 2", "gw1 3, gw3 2"], false, false, "lrp-0 lrp-1 to gw2 gw3")]
fn router_goes_to_one_successor(
    #[case] ports: [&str; 2],
    #[case] is_external: bool,
    #[case] is_stopping: bool,
    #[case] expected: &str,
) {
    let cause = MoveCause {
        is_parking: true,
        is_stopping,
        ..MoveCause::default()
    };
    let plan = plan_router(ports, is_external, &cause);
    assert!(plan.lowering.len() <= 1);

    let moving = plan.lowering.first().cloned().unwrap_or_default().ports;
    let hosts = Vec::from_iter(moving.iter().map(|port| plan.successors[port][0].as_str()));
    assert_eq!(
        format!("{} to {}", moving.join(" "), hosts.join(" ")),
        expected
    );
    assert_eq!(plan.ports_without_successor().len(), 2 - moving.len());
}

#[test]
fn router_follows_an_external_port_that_is_cut_off() {
    let cause = MoveCause {
        is_parking: true,
        outage: Some(Outage {
            networks: ["physnet2".to_owned()].into(),
            ..Outage::default()
        }),
        ..MoveCause::default()
    };
    let plan = plan_router(["gw1 3, gw2 2, gw3 1"; 2], true, &cause);
    assert_eq!(plan.urgent[0].ports, ["lrp-0", "lrp-1"]);
    assert_eq!(plan.successors["lrp-0"], ["gw3".into()]);
}

#[test]
fn router_leaves_a_host_that_ovn_chose_if_that_lacks_a_network() {
    let displaced = ["lrp-0", "lrp-1"].map(|port| (port.to_owned(), Some("gw2".into())));
    let cause = MoveCause {
        is_parking: true,
        outage: Some(Outage {
            displaced: displaced.into(),
            ..Outage::default()
        }),
        ..MoveCause::default()
    };
    let plan = plan_router(["gw1 3, gw2 2, gw3 1"; 2], true, &cause);
    assert_eq!(summarize(&plan).matches("gw3 raised to 3").count(), 2);
}
