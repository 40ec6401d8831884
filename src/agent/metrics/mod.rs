//! Prometheus metrics of the agent.

mod datapath;

use datapath::DatapathMetrics;
use ovn_chassis_api::ProbeState;
use ovn_chassis_runtime::ops::Metrics;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::decide::Report;
use crate::ovs::rundir::RunDirs;

type Label = [(&'static str, &'static str); 1];

/// The agent's own metrics. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct AgentMetrics {
    pub(super) writes: Family<Label, Counter>,
    pub(super) reports: Family<Label, Counter>,
    pub(super) repairs: Counter,
    conditions: Family<Label, Gauge>,
    probes: Family<[(&'static str, String); 1], Gauge>,
    datapath: DatapathMetrics,
}

impl AgentMetrics {
    /// Creates the metrics and adds them to the registry.
    pub fn register(metrics: &Metrics) -> Self {
        Self {
            writes: metrics.add(
                "agent_database_writes",
                "Writes to the local database",
                Family::default(),
            ),
            reports: metrics.add(
                "agent_status_reports",
                "Updates of the OVNChassisNode status",
                Family::default(),
            ),
            repairs: metrics.add(
                "agent_repairs",
                "Repairs of settings that drifted on the node",
                Counter::default(),
            ),
            conditions: metrics.add(
                "agent_condition",
                "1 while the condition is true",
                Family::default(),
            ),
            probes: metrics.add(
                "agent_probe_answered",
                "1 while the gateway's probe of the physical network is answered, 0 while it is not",
                Family::default(),
            ),
            datapath: DatapathMetrics::register(metrics),
        }
    }

    /// Makes each scrape of `metrics` fetch the statistics of the daemons in `dirs`.
    pub(super) fn collect_on_scrape(&self, metrics: &Metrics, dirs: &RunDirs) {
        let datapath = self.datapath.clone();
        let dirs = dirs.clone();
        metrics.set_collector(move || {
            let datapath = datapath.clone();
            let dirs = dirs.clone();
            Box::pin(async move { datapath.refresh(&dirs).await })
        });
    }

    /// Exports the conditions of a report, and the state of its uplinks and tunnels.
    pub(super) fn set_report(&self, report: &Report) {
        self.datapath.set_summary(&report.datapath);
        self.conditions.clear();
        for condition in &report.conditions {
            self.conditions
                .get_or_create(&[("condition", condition.type_)])
                .set(i64::from(condition.status));
        }

        self.probes.clear();
        let probes = report.status.probes.iter();
        for probe in probes.filter(|probe| probe.state != ProbeState::Unknown) {
            self.probes
                .get_or_create(&[("network", probe.network.clone())])
                .set(i64::from(probe.state == ProbeState::Answered));
        }
    }
}

/// Counts one attempt by its outcome.
pub(super) fn count_outcome(attempts: &Family<Label, Counter>, succeeded: bool) {
    let outcome = if succeeded { "Done" } else { "Failed" };
    attempts.get_or_create(&[("outcome", outcome)]).inc();
}
