//! Which routers of a batch go from which gateway to which. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovn::northbound::Candidate;

use crate::gateway::checks::outage::Hosts;
use crate::gateway::cloud::Cloud;
use crate::gateway::moves::transaction::{Transaction, read_host};

/// An old gateway and a new one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub source: SystemId,
    pub destination: SystemId,
}

/// The names of the routers that take each route.
pub type Routers = BTreeMap<Route, BTreeSet<String>>;

/// Returns where OVN is going to bind the ports once `batch` is committed.
pub fn predict(cloud: &impl Cloud, hosts: &Hosts, batch: &Transaction) -> Routers {
    let changes = batch.steps.iter().flat_map(|step| &step.changes);
    let changed = BTreeMap::from_iter(changes.map(|change| (change.old.row, &change.new)));

    group(cloud, hosts, |_, rows| {
        let rows = rows
            .iter()
            .map(|row| *changed.get(&row.row).unwrap_or(&row));
        choose_host(cloud, rows)
    })
}

/// Returns where the ports have gone since they were on `hosts`. The old gateway's release can undo
/// a claim at any moment, so a port that is bound nowhere counts for the gateway that OVN chooses.
pub fn observe(cloud: &impl Cloud, hosts: &Hosts) -> Routers {
    group(cloud, hosts, |port, rows| {
        read_host(cloud, port).or_else(|| choose_host(cloud, rows.iter()))
    })
}

/// Of equal priorities, OVN prefers the greater name (`controller/ha-chassis.c`).
fn choose_host<'a>(
    cloud: &impl Cloud,
    rows: impl Iterator<Item = &'a Candidate>,
) -> Option<SystemId> {
    let best = cloud.southbound(|index| {
        let registered = rows.filter(|row| index.registered(&row.chassis).is_some());
        registered.max_by_key(|row| (row.priority, &row.chassis))
    });
    Some(best.ok()??.chassis.clone())
}

/// Whether one of the `routers` has a gateway port on the chassis. Returns true if the Southbound
/// database cannot be read.
pub fn hosts_any(cloud: &impl Cloud, chassis: &SystemId, routers: &BTreeSet<String>) -> bool {
    let has_router = cloud.southbound(|index| {
        let ports = index.ports_on(chassis).iter();
        let mut hosted = ports.filter_map(|port| index.router_of(port));
        hosted.any(|router| routers.contains(router))
    });
    has_router.unwrap_or(true)
}

/// Leaves out a port unless both ends are among its candidates. Any chassis can bind a port in the
/// Southbound database, and must not get at the router's connections that way.
fn group(
    cloud: &impl Cloud,
    hosts: &Hosts,
    find_destination: impl Fn(&str, &[Candidate]) -> Option<SystemId>,
) -> Routers {
    let read_route = |(port, host): (&String, &Option<SystemId>)| {
        let router = cloud.southbound(|index| index.router_of(port).cloned());
        let router = router.ok()??;
        let rows = cloud.northbound(|index| index.effective_rows(port)).ok()?;
        let source = host.clone()?;
        let destination = find_destination(port, &rows)?;

        let is_candidate = |id: &SystemId| rows.iter().any(|row| row.chassis == *id);
        let is_valid = source != destination && is_candidate(&source) && is_candidate(&destination);
        is_valid.then_some((
            Route {
                source,
                destination,
            },
            router,
        ))
    };

    let mut routers = Routers::new();
    for (route, router) in hosts.iter().filter_map(read_route) {
        routers.entry(route).or_default().insert(router);
    }
    routers
}

#[cfg(test)]
mod tests {
    use ovn_chassis_ovn::northbound::plan_lowering;
    use rstest::rstest;

    use super::*;
    use crate::model::database::{Databases, system_id};
    use crate::model::leader::View;
    use crate::model::world::World;

    #[rstest]
    #[case::claimed(Some(1))]
    #[case::released_after_the_claim(None)]
    fn second_copy_goes_to_the_successor(#[case] host: Option<usize>) {
        let mut databases = Databases::new(&[&[0, 1]]);
        let (source, destination) = (system_id(0), system_id(1));
        let view = databases.northbound.index.view(&source, &BTreeSet::new());
        databases.commit(&plan_lowering(&view, |_, _| Some(true), |_| true));
        databases.bind(0, host);

        let world = World {
            databases,
            ..World::default()
        };
        let cloud = View {
            world: &world,
            started_at: 0,
        };
        let hosts = [("lrp-0".to_owned(), Some(source.clone()))].into();
        let route = Route {
            source,
            destination,
        };
        assert_eq!(Vec::from_iter(observe(&cloud, &hosts).keys()), [&route]);
    }
}
