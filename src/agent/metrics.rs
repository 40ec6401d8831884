//! What the agent counts.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::decide::Report;
use crate::ops::Metrics;

type Label = [(&'static str, &'static str); 1];

/// The agent's own metrics. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct AgentMetrics {
    pub(super) writes: Family<Label, Counter>,
    pub(super) reports: Family<Label, Counter>,
    pub(super) repairs: Counter,
    conditions: Family<Label, Gauge>,
}

impl AgentMetrics {
    /// Adds them to what the process shows.
    pub fn register(metrics: &Metrics) -> Self {
        Self {
            writes: metrics.add(
                "agent_database_writes",
                "Changes of the local database",
                Family::default(),
            ),
            reports: metrics.add(
                "agent_status_reports",
                "Writes of the OVNChassisNode's status",
                Family::default(),
            ),
            repairs: metrics.add(
                "agent_repairs",
                "Settings set back after a change on the node",
                Counter::default(),
            ),
            conditions: metrics.add(
                "agent_condition",
                "1 while the condition is true",
                Family::default(),
            ),
        }
    }

    /// Shows the conditions of a report.
    pub(super) fn show(&self, report: &Report) {
        for condition in &report.conditions {
            self.conditions
                .get_or_create(&[("condition", condition.type_)])
                .set(i64::from(condition.status));
        }
    }
}

/// Counts one try.
pub(super) fn count(tries: &Family<Label, Counter>, is_done: bool) {
    tries
        .get_or_create(&[("outcome", if is_done { "Done" } else { "Failed" })])
        .inc();
}
