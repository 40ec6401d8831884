//! Everything that the agent knows about the node, with the methods that update it. Pure.

use std::time::Instant;

use ovn_chassis_api::{ProbeStatus, StopRequest, TransferEndpoint, TransferResult};

use crate::agent::apply::history::ApplyHistory;
use crate::agent::gateway_probe::history::GatewayProbeResults;
use crate::agent::gateway_probe::plan::{find_problems as find_probe_problems, list_statuses};
use crate::agent::health::HealthHistory;
use crate::agent::health::checks::{self, Problems};
use crate::agent::health::used_networks::UsedNetworks;
use crate::agent::observe::snapshot::Snapshot;

/// The inputs of [`super::decide`]: the latest snapshot of the node, what the agent remembers of
/// earlier ones, and the results of its background tasks.
#[derive(Debug, Default)]
pub struct Inputs {
    pub snapshot: Snapshot,
    pub applied: ApplyHistory,
    pub health: HealthHistory,
    pub problems: Problems,
    pub used_networks: UsedNetworks,
    pub gateway_probes: GatewayProbeResults,
    pub stop_request: Option<StopRequest>,
    pub transfer_endpoint: Option<TransferEndpoint>,
    pub transfer_results: Vec<TransferResult>,
    pub failed_transfer_checks: Vec<TransferResult>,
}

impl Inputs {
    /// Records the snapshot in [`Self::health`]. Returns when to do so again.
    pub fn update_health(&mut self, now: Instant) -> Option<Instant> {
        self.health.update(&self.snapshot, now)
    }

    /// Updates [`Self::used_networks`]. Returns when to do so again.
    pub fn update_used_networks(&mut self, now: Instant) -> Option<Instant> {
        let database = self.snapshot.last_database.as_ref()?;
        let links = self.snapshot.links.as_ref()?;
        let mapped = database
            .effective_bridge_mappings()
            .map(|(name, bridge)| (name, links.has_localnet_port(bridge)));
        self.used_networks.update(mapped, now)
    }

    /// Returns `status.probes`.
    pub fn gateway_probe_statuses(&self) -> Vec<ProbeStatus> {
        list_statuses(&self.snapshot, &self.health, &self.gateway_probes)
    }

    /// Runs the configuration checks. Returns `None` while the database is unreachable.
    pub fn find_problems(&self) -> Option<Vec<String>> {
        let snapshot = &self.snapshot;
        let mut found = checks::find_problems(snapshot.database()?, &snapshot.probes);
        found.extend(self.health.find_unused_missing_uplinks());
        found.extend(find_probe_problems(
            &self.gateway_probes,
            &self.gateway_probe_statuses(),
        ));
        Some(found)
    }
}
