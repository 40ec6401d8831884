//! Metrics of the uplinks, tunnels and datapath.
//!
//! The state of uplinks and tunnels comes from the latest report. Statistics are fetched when a
//! scrape arrives, so they cost nothing on a node that is not scraped. A value that cannot be
//! fetched is omitted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ovn_chassis_runtime::ops::Metrics;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use crate::agent::health::{DatapathSummary, UplinkSummary};
use crate::agent::observe::host::read_conntrack;
use crate::host::daemon::Daemon;
use crate::ovs::appctl::fetch_openflow_counts;
use crate::ovs::rundir::RunDirs;
use crate::ovs::statistics::{
    DatapathStatistics, InterfaceStatistics, fetch_datapath_statistics, fetch_interface_statistics,
};

/// Well below the default scrape timeout of Prometheus, which is ten seconds.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The daemons are queried at most this often, however many scrapes arrive.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The session states of RFC 5880, which are exported even if no session is in them.
const BFD_STATES: [&str; 4] = ["admin_down", "down", "init", "up"];

type Labels = Vec<(&'static str, String)>;
type Counters = Family<Labels, Counter>;
type Gauges = Family<Labels, Gauge>;

/// The datapath metrics of the agent. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct DatapathMetrics {
    uplink_up: Gauges,
    uplink_needed: Gauges,
    uplink_errors: Counters,
    uplink_drops: Counters,
    bfd_sessions: Gauges,
    hits: Counters,
    misses: Counters,
    lost_upcalls: Counters,
    flows: Gauges,
    /// This and the next two have no labels. They are families so that they can be absent.
    openflow_rules: Gauges,
    conntrack_entries: Gauges,
    conntrack_limit: Gauges,
    southbound_connected: Gauge,
    /// The uplinks of the latest report.
    uplinks: Arc<Mutex<Vec<UplinkSummary>>>,
    /// When the last refresh began. Locked during a refresh, so that concurrent scrapes share it.
    refreshed_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl DatapathMetrics {
    pub(super) fn register(metrics: &Metrics) -> Self {
        Self {
            uplink_up: metrics.add(
                "agent_uplink_up",
                "1 while the uplink of the physical network can carry packets",
                Family::default(),
            ),
            uplink_needed: metrics.add(
                "agent_uplink_needed",
                "1 while the node is a gateway or has a workload that uses the physical network",
                Family::default(),
            ),
            uplink_errors: metrics.add(
                "agent_uplink_errors",
                "Receive and transmit errors of each uplink interface",
                Family::default(),
            ),
            uplink_drops: metrics.add(
                "agent_uplink_dropped_packets",
                "Packets that each uplink interface dropped, by direction",
                Family::default(),
            ),
            bfd_sessions: metrics.add(
                "agent_bfd_sessions",
                "BFD sessions on tunnels, by state",
                Family::default(),
            ),
            hits: metrics.add(
                "agent_datapath_hits",
                "Packets that matched a datapath flow",
                Family::default(),
            ),
            misses: metrics.add(
                "agent_datapath_misses",
                "Packets that matched no datapath flow and needed an upcall to ovs-vswitchd",
                Family::default(),
            ),
            lost_upcalls: metrics.add(
                "agent_datapath_lost_upcalls",
                "Packets that were dropped because their upcall did not reach ovs-vswitchd",
                Family::default(),
            ),
            flows: metrics.add(
                "agent_datapath_flows",
                "Flows cached in the datapath",
                Family::default(),
            ),
            openflow_rules: metrics.add(
                "agent_openflow_rules",
                "OpenFlow rules in all bridges, including hidden ones",
                Family::default(),
            ),
            conntrack_entries: metrics.add(
                "agent_conntrack_entries",
                "Entries in the kernel's connection tracking table",
                Family::default(),
            ),
            conntrack_limit: metrics.add(
                "agent_conntrack_entries_limit",
                "Entries at which the kernel drops new connections, or 0 without a limit",
                Family::default(),
            ),
            southbound_connected: metrics.add(
                "agent_southbound_connected",
                "1 while ovn-controller reports a connection to the Southbound database",
                Gauge::default(),
            ),
            uplinks: Arc::default(),
            refreshed_at: Arc::default(),
        }
    }

    /// Exports the state of the uplinks and tunnels.
    pub(super) fn set_summary(&self, summary: &DatapathSummary) {
        self.uplinks.lock().clone_from(&summary.uplinks);

        self.uplink_up.clear();
        self.uplink_needed.clear();
        for uplink in &summary.uplinks {
            let labels = vec![("network", uplink.network.clone())];
            set_gauge(&self.uplink_up, &labels, u8::from(uplink.is_up));
            set_gauge(&self.uplink_needed, &labels, u8::from(uplink.is_needed));
        }

        self.bfd_sessions.clear();
        for state in BFD_STATES {
            set_gauge(&self.bfd_sessions, &vec![("state", state.to_owned())], 0);
        }
        for (state, count) in &summary.bfd_sessions {
            set_gauge(&self.bfd_sessions, &vec![("state", state.clone())], *count);
        }
    }

    /// Fetches the statistics, unless they are recent.
    pub(super) async fn refresh(&self, dirs: &RunDirs) {
        let mut refreshed_at = self.refreshed_at.lock().await;
        if refreshed_at.is_some_and(|at| at.elapsed() < MIN_REFRESH_INTERVAL) {
            return;
        }
        // Set this first, because a client can cancel the refresh by disconnecting.
        *refreshed_at = Some(Instant::now());

        let uplinks = self.uplinks.lock().clone();
        let names: Vec<String> = uplinks
            .iter()
            .flat_map(|uplink| uplink.interfaces.clone())
            .collect();
        let database = dirs.db_socket();
        let vswitchd = Daemon::OvsVswitchd.control_socket(dirs);
        let (interfaces, datapaths, counts, status) = tokio::join!(
            fetch_interface_statistics(&database, &names, QUERY_TIMEOUT),
            fetch_datapath_statistics(&vswitchd, QUERY_TIMEOUT),
            fetch_openflow_counts(&vswitchd, QUERY_TIMEOUT),
            Daemon::OvnController.call_any_instance(dirs, "connection-status", QUERY_TIMEOUT)
        );

        self.set_interfaces(&uplinks, &interfaces.unwrap_or_default());
        self.set_datapaths(&datapaths.unwrap_or_default());
        self.openflow_rules.clear();
        if let Some(rules) = counts.ok().and_then(|counts| counts.rules) {
            set_gauge(&self.openflow_rules, &Vec::new(), rules);
        }
        if let Some(table) = read_conntrack() {
            set_gauge(&self.conntrack_entries, &Vec::new(), table.count);
            set_gauge(&self.conntrack_limit, &Vec::new(), table.max);
        }
        let is_connected = status.is_ok_and(|status| status == "connected");
        self.southbound_connected.set(i64::from(is_connected));
    }

    fn set_interfaces(
        &self,
        uplinks: &[UplinkSummary],
        interfaces: &BTreeMap<String, InterfaceStatistics>,
    ) {
        self.uplink_errors.clear();
        self.uplink_drops.clear();
        for uplink in uplinks {
            for (name, statistics) in interfaces {
                if uplink.interfaces.contains(name) {
                    self.add_interface(&uplink.network, name, statistics);
                }
            }
        }
    }

    fn add_interface(&self, network: &str, name: &str, statistics: &InterfaceStatistics) {
        for (counters, key, direction) in [
            (&self.uplink_errors, "rx_errors", "receive"),
            (&self.uplink_errors, "tx_errors", "transmit"),
            (&self.uplink_drops, "rx_dropped", "receive"),
            (&self.uplink_drops, "tx_dropped", "transmit"),
        ] {
            if let Some(value) = statistics.get(key) {
                let labels = vec![
                    ("network", network.to_owned()),
                    ("interface", name.to_owned()),
                    ("direction", direction.to_owned()),
                ];
                counters.get_or_create(&labels).inc_by(*value);
            }
        }
    }

    /// A counter cannot be set, so each one is created again with the datapath's total.
    fn set_datapaths(&self, datapaths: &[DatapathStatistics]) {
        self.hits.clear();
        self.misses.clear();
        self.lost_upcalls.clear();
        self.flows.clear();
        for datapath in datapaths {
            let labels = vec![("datapath", datapath.kind.clone())];
            self.hits.get_or_create(&labels).inc_by(datapath.hits);
            self.misses.get_or_create(&labels).inc_by(datapath.misses);
            self.lost_upcalls
                .get_or_create(&labels)
                .inc_by(datapath.lost);
            set_gauge(&self.flows, &labels, datapath.flows);
        }
    }
}

fn set_gauge(gauges: &Gauges, labels: &Labels, value: impl TryInto<i64>) {
    let value = value.try_into().unwrap_or(i64::MAX);
    gauges.get_or_create(labels).set(value);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exports_interface_totals() {
        let registry = Metrics::default();
        let metrics = DatapathMetrics::register(&registry);
        let uplinks = [UplinkSummary {
            network: "ext".to_owned(),
            interfaces: vec!["eth1".to_owned()],
            ..UplinkSummary::default()
        }];
        let statistics = [("rx_errors".to_owned(), 3), ("tx_dropped".to_owned(), 4)];
        let interfaces = BTreeMap::from([("eth1".to_owned(), statistics.into())]);

        metrics.set_interfaces(&uplinks, &interfaces);
        metrics.set_interfaces(&uplinks, &interfaces);
        let text = registry.render().unwrap();
        for line in [
            r#"errors_total{network="ext",interface="eth1",direction="receive"} 3"#,
            r#"dropped_packets_total{network="ext",interface="eth1",direction="transmit"} 4"#,
        ] {
            assert!(text.contains(line), "{text}");
        }

        metrics.set_interfaces(&[], &interfaces);
        assert!(!registry.render().unwrap().contains("network="));
    }
}
