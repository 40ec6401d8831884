//! What `/metrics` shows of the controller.

use prometheus_client::metrics::{
    counter::Counter, family::Family, gauge::Gauge, histogram::Histogram,
};

use super::context::{Context, Counters};
use crate::k8s::{ObjectKey, api_server::Requests};
use crate::model::reason::Reason;
use crate::ops::Metrics;

/// Upper bounds in seconds: a gateway without ports is drained in less than one, a roll may take minutes for a node.
const DURATIONS: [f64; 10] = [0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3600.0];

type Gauges = Family<Vec<(&'static str, String)>, Gauge>;

/// The gauge with these labels.
fn at(gauges: &Gauges, labels: &[(&'static str, &str)]) -> Gauge {
    gauges
        .get_or_create(
            &labels
                .iter()
                .map(|(name, value)| (*name, (*value).to_owned()))
                .collect(),
        )
        .clone()
}

/// The gauges are set from the caches before each scrape. The rest is counted where it happens.
pub struct ControllerMetrics {
    leading: Gauge,
    conditions: Gauges,
    nodes: Gauges,
    entered: Gauges,
    failures: Gauges,
    ports: Gauges,
    under_way: Gauge,
    returned: Gauge,
    databases: Gauges,
    certificates: Gauges,
    pub(super) requests: Requests,
    pub(super) counters: Counters,
}

impl ControllerMetrics {
    pub fn register(metrics: &Metrics) -> Self {
        let gauge = |name, help| metrics.add(name, help, Gauge::default());
        let gauges = |name, help| metrics.add(name, help, Gauges::default());
        let durations: fn() -> Histogram = || Histogram::new(DURATIONS);
        let phases = Family::new_with_constructor(durations);
        let counters = Counters {
            phases: metrics.add(
                "controller_phase_duration_seconds",
                "Time that nodes spent in a phase",
                phases,
            ),
            drains: metrics.add(
                "controller_drain_duration_seconds",
                "Time from the start of a drain until the node had no gateway duty left",
                durations(),
            ),
            handovers: metrics.add(
                "controller_handovers",
                "Nodes that went through a roll",
                Counter::default(),
            ),
        };
        Self {
            counters,
            leading: gauge(
                "controller_leading",
                "1 while this process holds the lease and reconciles",
            ),
            conditions: gauges(
                "controller_condition",
                "1 while the condition of the OVNChassis is true",
            ),
            nodes: gauges("controller_nodes", "Nodes by phase and reason"),
            entered: gauges(
                "controller_phase_start_timestamp_seconds",
                "Unix time at which the node that has been longest in the phase entered it",
            ),
            failures: gauges("controller_failed_drains", "Nodes whose last Job failed"),
            ports: gauges(
                "controller_gateway_ports",
                "Gateway ports that a node carries",
            ),
            under_way: gauge(
                "controller_handovers_in_progress",
                "Nodes whose turn it is in a roll",
            ),
            returned: gauge(
                "controller_returned_registrations",
                "Registrations that came back after their node left",
            ),
            databases: gauges(
                "controller_database_connected",
                "1 while the database can be read and written",
            ),
            certificates: gauges(
                "controller_certificate_expiry_timestamp_seconds",
                "Unix time at which the client certificate in a Secret expires",
            ),
            requests: metrics.add(
                "controller_api_requests",
                "Requests to the API server by result, without watches",
                Family::default(),
            ),
        }
    }

    pub(super) fn set_gauges(&self, ctx: &Context) {
        let Self {
            conditions,
            nodes,
            entered,
            failures,
            ports,
            databases,
            certificates,
            ..
        } = self;
        [
            conditions,
            nodes,
            entered,
            failures,
            ports,
            databases,
            certificates,
        ]
        .into_iter()
        .for_each(Gauges::clear);
        self.leading
            .set((ctx.api.claim.is_held() && ctx.leads_since.get().is_some()).into());
        self.returned.set(0);
        self.under_way.set(0);
        for chassis in ctx.chassis.all() {
            let key = ObjectKey::of(&*chassis);
            let (namespace, name, shared) = (
                ("namespace", &*key.namespace),
                ("chassis", &*key.name),
                ctx.shared(&key),
            );
            for condition in &chassis.shown().conditions {
                let labels = [
                    namespace,
                    name,
                    ("condition", &condition.type_),
                    ("reason", &condition.reason),
                ];
                at(conditions, &labels).set((condition.status == "True").into());
            }
            self.returned.inc_by(
                chassis
                    .shown()
                    .departed
                    .iter()
                    .map(|node| i64::from(node.returned))
                    .sum(),
            );
            if let Some(link) = &shared.link {
                let connected =
                    |database| at(databases, &[namespace, name, ("database", database)]);
                connected("OVN_Northbound").set(link.northbound.is_synced().into());
                connected("OVN_Southbound").set(link.southbound.is_synced().into());
            }
            for (secret, expires) in &shared.expiries {
                at(certificates, &[namespace, ("secret", secret)]).set(*expires);
            }
            let failed = at(failures, &[namespace, name]);
            for object in ctx.objects_of(&key) {
                let (phase, drain) = (object.phase().to_string(), object.drain());
                failed.inc_by(drain.failure.is_some().into());
                self.under_way.inc_by(object.spec.handover.is_some().into());
                at(
                    nodes,
                    &[
                        ("phase", &phase),
                        ("reason", object.reason().map_or("", Reason::as_str)),
                    ],
                )
                .inc();
                if let Some(since) = drain
                    .last_transition_time
                    .as_ref()
                    .map(|time| time.0.as_second())
                {
                    let first = at(entered, &[("phase", &phase)]);
                    first.set(if first.get() == 0 {
                        since
                    } else {
                        since.min(first.get())
                    });
                }
                if object.spec.gateway {
                    let carried = drain
                        .gateway_ports
                        .iter()
                        .map(|group| i64::from(group.count))
                        .sum();
                    at(ports, &[namespace, ("node", &object.spec.node_name)]).set(carried);
                }
            }
        }
    }
}
