//! The first copy of one batch, and which connections its ports would lose. Pure.

use std::collections::BTreeMap;

use ovn_chassis_api::{TransferProblem, TransferResult};

use super::pass::{Pass, read_agent, read_endpoints};
use super::routes::{self, Route, Routers};
use crate::gateway::checks::outage::Hosts;
use crate::gateway::checks::transfers::runs_checks;
use crate::gateway::cloud::Cloud;
use crate::gateway::moves::transaction::Transaction;

/// A batch before or between its two copies.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Its ports, and where they were.
    pub hosts: Hosts,
    /// Where the first copy goes.
    pub routers: Routers,
    pub first_results: BTreeMap<Route, TransferResult>,
    /// The connections on the routes whose first copy has failed. `None` if they cannot be counted.
    pub counts: BTreeMap<Route, Option<i32>>,
}

/// Connections that could not be copied, but can be after a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub route: Route,
    pub problem: TransferProblem,
    /// `None` if they cannot be counted.
    pub connections: Option<i32>,
}

/// How many connections a failed copy has missed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Missed {
    Known(i32),
    /// The source has yet to be asked.
    Uncounted,
    Unknown,
}

impl Batch {
    /// Creates the batch that is `due`. A route on which a copy is known to fail has its result.
    pub fn new(cloud: &impl Cloud, due: &Transaction) -> Self {
        let hosts = due.read_hosts(cloud);
        let routers = routes::predict(cloud, &hosts, due);
        let failures = routers.keys().filter_map(|route| {
            let result = TransferResult {
                problem: Some(read_endpoints(cloud, route).err()?),
                ..TransferResult::default()
            };
            Some((route.clone(), result))
        });
        Self {
            first_results: failures.collect(),
            hosts,
            routers,
            counts: BTreeMap::new(),
        }
    }

    /// Returns the routes that have yet to get their first copy.
    pub fn list_uncopied(&self) -> impl Iterator<Item = &Route> {
        let routes = self.routers.keys();
        routes.filter(|route| !self.first_results.contains_key(route))
    }

    /// Returns the routes whose first copy has failed, and whose connections can be counted.
    pub fn list_uncounted(&self, cloud: &impl Cloud) -> Vec<Route> {
        let failures = self.list_failures(cloud);
        let uncounted = failures.filter(|(_, _, missed)| *missed == Missed::Uncounted);
        uncounted.map(|(route, ..)| route.clone()).collect()
    }

    pub fn add_counts(&self, pass: &mut Pass, routes: Vec<Route>) {
        for route in routes {
            if let Some(routers) = self.routers.get(&route) {
                pass.add_count(route, routers);
            }
        }
    }

    /// Returns what the ports would lose if they moved now. A route that has yet to be counted
    /// loses nothing so far.
    pub fn find_loss(&self, cloud: &impl Cloud) -> Option<Loss> {
        let mut failures = self.list_failures(cloud);
        failures.find_map(|(route, problem, missed)| {
            let connections = match missed {
                Missed::Uncounted | Missed::Known(0) => return None,
                Missed::Known(count) => Some(count),
                Missed::Unknown => None,
            };
            Some(Loss {
                route: route.clone(),
                problem,
                connections,
            })
        })
    }

    /// Returns each route whose first copy has failed, why, and what it has missed.
    ///
    /// A source that takes no part in transfers is left out. It is not managed, or its OVNChassis
    /// has chosen to lose its connections.
    fn list_failures(
        &self,
        cloud: &impl Cloud,
    ) -> impl Iterator<Item = (&Route, TransferProblem, Missed)> {
        self.first_results.iter().filter_map(|(route, result)| {
            let problem = result.problem.filter(|problem| !problem.is_unavoidable())?;
            let source = read_agent(cloud, &route.source)?;
            // A source that sends nothing may have its connections in zones with other names.
            let reported = result.missed.filter(|n| *n > 0 || result.transferred > 0);

            let missed = match (reported, self.counts.get(route)) {
                (Some(count), _) | (None, Some(&Some(count))) => Missed::Known(count),
                (None, None) if runs_checks(&source) => Missed::Uncounted,
                (None, _) => Missed::Unknown,
            };
            Some((route, problem, missed))
        })
    }
}
