//! Decides which gateway ports of a chassis have to move, and who can take them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::SystemId;
use crate::model::lists::{count, some_of};
use crate::ovn::northbound::{
    Candidate, GatewayPort, GatewayView, Lowering, PhysicalNetworks, plan_lowering,
};
use crate::ovsdb::Uuid;

/// Whether another chassis can take gateway ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    Able,
    /// Gets a port only if nobody else can take it: its node is cordoned, parked or already drained, or waits for this chassis itself.
    LastResort,
    /// It is drained or rolled itself: its end is waited for.
    Busy,
    /// It is not registered, or known to be dead. OVN skips it.
    Gone,
}

/// The gateway ports for which a chassis is a candidate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortsAround {
    /// Ports that are still on the chassis, although another one could take them.
    pub here: Vec<String>,
    /// Ports that nobody else can take, by the cause as a message names it: `without any gateway`.
    pub stranded: BTreeMap<String, Vec<String>>,
    /// For each port that another one can take: who, the next one first.
    pub successors: BTreeMap<String, Vec<SystemId>>,
    /// The busy chassis that ports in `here` wait for, because no other can take them.
    pub busy: BTreeSet<SystemId>,
    /// Chassis that get ports because nobody else is left.
    pub last_resort: BTreeSet<SystemId>,
    /// What is to change so that the others take over; None if the order is right.
    pub lowering: Option<Lowering>,
    /// The chassis has the highest priority for a port that others could take. That port would come back after a failover.
    pub comes_back: bool,
}

/// Another candidate for some of the ports.
#[derive(Clone, Debug)]
pub struct Other {
    pub availability: Availability,
    /// Physical networks that it has a bridge for.
    pub networks: BTreeSet<String>,
}

/// Judges the ports around a chassis.
///
/// `networks` says over which physical network a port reaches the outside. `here` are the ports that sit on the chassis, or have left it and
/// arrived nowhere. `others` are the other candidates that are registered. `wants_parking`: a person cordoned or parked the chassis.
pub fn judge(
    northbound: &GatewayView,
    networks: &PhysicalNetworks,
    here: &BTreeSet<String>,
    others: &BTreeMap<SystemId, Other>,
    wants_parking: bool,
) -> PortsAround {
    let chassis = &northbound.chassis;
    // The rows of candidates that lack a port's physical network. All ports of a group move together, so a successor needs the
    // networks of all of them.
    let mut lacking: BTreeMap<Uuid, &String> = BTreeMap::new();
    for port in &northbound.ports {
        let Some(network) = networks.of(port) else {
            continue;
        };
        let reaches = |c: &&Candidate| {
            others
                .get(&c.chassis)
                .is_some_and(|other| other.networks.contains(network))
        };
        lacking.extend(
            port.others(chassis)
                .filter(|c| !reaches(c))
                .map(|c| (c.row, network)),
        );
    }
    let availability = |other: &Candidate| {
        others
            .get(&other.chassis)
            .map_or(Availability::Gone, |other| other.availability)
    };
    let can_take = |other: &Candidate| match availability(other) {
        Availability::Gone => false,
        // Two cordoned chassis would hand a port to each other for ever.
        Availability::LastResort if wants_parking => false,
        _ => !lacking.contains_key(&other.row),
    };
    let mut ports = PortsAround::default();
    let mut without_able = BTreeSet::new();
    for port in &northbound.ports {
        let is_here = here.contains(&port.name);
        let candidates = port.successors(chassis);
        let mut successors = candidates.clone();
        successors.retain(|other| can_take(other));
        if successors.is_empty() {
            let living = candidates
                .iter()
                .find(|other| availability(other) != Availability::Gone);
            let why = match living.and_then(|other| lacking.get(&other.row)) {
                _ if candidates.is_empty() => "without any gateway".to_owned(),
                Some(network) => {
                    format!("without a gateway that reaches physical network {network}")
                }
                None => "without a gateway that is registered".to_owned(),
            };
            let is_ours = port
                .candidates
                .iter()
                .any(|candidate| candidate.chassis == *chassis);
            // A cordon removes no rows, so it concerns only the ports that are here.
            if is_ours && (!wants_parking || is_here) {
                ports
                    .stranded
                    .entry(why)
                    .or_default()
                    .push(port.name.clone());
            }
            continue;
        }
        successors.sort_by_key(|other| availability(other) == Availability::LastResort);
        let has_able = successors
            .iter()
            .any(|other| availability(other) == Availability::Able);
        let best = if has_able {
            Availability::Able
        } else {
            Availability::LastResort
        };
        let takers: Vec<&Candidate> = successors
            .iter()
            .copied()
            .filter(|other| availability(other) == best)
            .collect();
        // Among equal priorities OVN may choose either chassis.
        let own = port
            .effective()
            .into_iter()
            .find(|candidate| candidate.chassis == *chassis);
        ports.comes_back |= own
            .zip(takers.first())
            .is_some_and(|(own, other)| own.priority >= other.priority);
        let ids = |of: &[&Candidate]| {
            of.iter()
                .map(|other| other.chassis.clone())
                .collect::<Vec<_>>()
        };
        if !has_able {
            without_able.insert(port.uuid);
        }
        if is_here {
            ports.here.push(port.name.clone());
            match takers.as_slice() {
                _ if has_able => {}
                [] => ports.busy.extend(ids(&successors)),
                takers => ports.last_resort.extend(ids(takers)),
            }
        }
        ports.successors.insert(port.name.clone(), ids(&successors));
    }
    let may_take = |port: &GatewayPort, other: &Candidate| match availability(other) {
        Availability::Gone => None,
        Availability::Able => Some(can_take(other)),
        Availability::LastResort => Some(can_take(other) && without_able.contains(&port.uuid)),
        Availability::Busy => Some(false),
    };
    ports.lowering = plan_lowering(northbound, may_take, |port| here.contains(&port.name));
    ports
}

impl PortsAround {
    /// Names of the ports that nobody else can take.
    pub fn stranded_names(&self) -> Vec<String> {
        self.stranded.values().flatten().cloned().collect()
    }

    /// The same for people: `1 port will be left without any gateway: lr0-p0; …`.
    pub fn say_stranded(&self) -> String {
        let say = |(why, ports): (&String, &Vec<String>)| {
            format!(
                "{} will be left {why}: {}",
                count(ports.len(), "port"),
                some_of(ports)
            )
        };
        self.stranded.iter().map(say).collect::<Vec<_>>().join("; ")
    }

    /// Counts the ports that are still on a lost node as stranded. Their other gateways may be dead too.
    pub fn given_up(mut self) -> Self {
        if !self.here.is_empty() {
            let why = "on a node that is gone, because no other gateway has taken over";
            self.stranded
                .entry(why.to_owned())
                .or_default()
                .append(&mut self.here);
        }
        self
    }
}

/// Ports that wait, and the chassis whose end they wait for.
pub fn say_waiting(ports: &[String], busy: &BTreeSet<SystemId>) -> String {
    let here = format!("{}: {}", count(ports.len(), "gateway port"), some_of(ports));
    if busy.is_empty() {
        return here;
    }
    let others: Vec<_> = busy
        .iter()
        .map(|chassis| format!("chassis {chassis}"))
        .collect();
    format!(
        "{here}; the drain or roll of {} comes to its end first",
        some_of(&others)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ovn::northbound::view::tests::view;
    use rstest::rstest;

    /// `cordoned`, `busy` and `dead` are what they are called. `poor` has no bridge for the ports' physical network.
    fn judge_ports(ports: &[&str], here: &[&str], wants_parking: bool) -> PortsAround {
        let northbound = view(ports);
        let other = |chassis: &SystemId| {
            let availability = match chassis.as_str() {
                "dead" => Availability::Gone,
                "cordoned" => Availability::LastResort,
                "busy" => Availability::Busy,
                _ => Availability::Able,
            };
            let networks = if *chassis == "poor".into() {
                vec![]
            } else {
                vec!["physnet1".to_owned()]
            };
            (
                chassis.clone(),
                Other {
                    availability,
                    networks: networks.into_iter().collect(),
                },
            )
        };
        let others = northbound.other_chassis().into_iter().map(other).collect();
        let routed = northbound
            .ports
            .iter()
            .map(|port| (port.name.clone(), "physnet1".to_owned()))
            .collect();
        let networks = PhysicalNetworks {
            routed,
            ..PhysicalNetworks::default()
        };
        judge(
            &northbound,
            &networks,
            &here.iter().map(|port| port.to_string()).collect(),
            &others,
            wants_parking,
        )
    }

    /// What waits here and for whom, whose priority changes, what is left behind, and whether what has left comes back.
    fn say(ports: &PortsAround) -> String {
        let mut said = vec![ports.say_stranded()];
        if !ports.here.is_empty() {
            said.push(say_waiting(&ports.here, &ports.busy));
        }
        said.extend(
            ports
                .last_resort
                .iter()
                .map(|chassis| format!("even to {chassis}")),
        );
        if let Some(lowering) = &ports.lowering {
            said.push("goes down".to_owned());
            said.extend(
                lowering
                    .raised()
                    .map(|(other, to)| format!("{} goes up to {to}", other.chassis)),
            );
        }
        said.extend(ports.comes_back.then(|| "comes back".to_owned()));
        said.retain(|text| !text.is_empty());
        said.join("; ")
    }

    #[rstest]
    #[case::field20_a_port_that_sits_here_is_waited_for(
        &["gw1 2, gw2 1", "gw1 2, gw2 1"], &["lrp-0"], "1 gateway port: lrp-0; goes down; comes back"
    )]
    #[case::nobody_waits_for_one_that_is_not_registered(
        &["gw1 2, dead 1", "gw1 2"], &["lrp-0", "lrp-1"],
        "1 port will be left without a gateway that is registered: lrp-0; 1 port will be left without any gateway: lrp-1"
    )]
    #[case::field21_nor_for_one_without_the_network(
        &["gw1 2, poor 1"], &["lrp-0"],
        "1 port will be left without a gateway that reaches physical network physnet1: lrp-0"
    )]
    #[case::field21_a_port_goes_to_who_reaches_its_network_and_not_to_who_is_next(
        &["gw1 3, poor 2, gw2 1"], &["lrp-0"], "1 gateway port: lrp-0; goes down; gw2 goes up to 3; comes back"
    )]
    #[case::field21_who_reaches_it_goes_down_too(
        &["gw1 3, poor 2, busy 1"], &["lrp-0"],
        "1 gateway port: lrp-0; the drain or roll of chassis busy comes to its end first"
    )]
    #[case::a_cordoned_one_gets_none(
        &["gw1 3, cordoned 2, gw2 1"], &["lrp-0"], "1 gateway port: lrp-0; goes down; gw2 goes up to 3; comes back"
    )]
    #[case::unless_nobody_else_is_left(
        &["gw1 3, cordoned 2"], &["lrp-0"], "1 gateway port: lrp-0; even to cordoned; goes down; comes back"
    )]
    #[case::who_goes_down_too_is_named_only_for_what_sits_here(
        &["gw1 2, gw2 1", "gw1 2, busy 1"], &["lrp-0"], "1 gateway port: lrp-0; goes down; comes back"
    )]
    #[case::its_row_is_gone_and_its_binding_is_not(&["gw2 1"], &["lrp-0"], "1 gateway port: lrp-0")]
    #[case::what_left_the_first_choice_comes_back(&["gw1 2, gw2 1"], &[], "goes down; comes back")]
    #[case::who_is_chosen_among_equals_nobody_says(&["gw1 1, gw2 1"], &[], "goes down; comes back")]
    #[case::nothing_comes_back_to_the_second_choice(&["gw2 2, gw1 1"], &[], "goes down")]
    #[case::one_that_goes_itself_is_nobody_to_move_to(&["gw1 2, busy 1"], &[], "")]
    #[case::nor_is_nobody(&["gw1 2"], &[], "1 port will be left without any gateway: lrp-0")]
    fn ports_move_to_who_can_take_them(
        #[case] ports: &[&str],
        #[case] here: &[&str],
        #[case] said: &str,
    ) {
        assert_eq!(say(&judge_ports(ports, here, false)), said);
    }

    #[test]
    fn a_cordon_moves_nothing_to_another_cordoned_chassis() {
        let ports = ["gw1 2, cordoned 1", "gw1 3, cordoned 2, gw2 1"];
        let judged = judge_ports(&ports, &["lrp-0", "lrp-1"], true);
        assert_eq!(judged.here, ["lrp-1"]);
        assert_eq!(
            judged.successors,
            BTreeMap::from([("lrp-1".to_owned(), vec!["gw2".into()])])
        );
        assert_eq!(judged.stranded_names(), ["lrp-0"]);
        assert_eq!(
            judge_ports(&ports, &[], false).successors["lrp-1"],
            ["gw2".into(), "cordoned".into()]
        );
    }

    #[test]
    fn field18_what_a_node_that_is_gone_keeps_for_too_long_is_left_behind_and_named() {
        let ports = PortsAround {
            here: vec!["a".to_owned()],
            ..PortsAround::default()
        }
        .given_up();
        let said = "1 port will be left on a node that is gone, because no other gateway has taken over: a";
        assert_eq!(ports.say_stranded(), said);
    }
}
