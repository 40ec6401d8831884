//! Everything that the agent has observed about the node.

use std::path::PathBuf;
use std::time::Instant;

use crate::agent::apply::record::Record;
use crate::agent::certificate::plan::CertificateStatus;
use crate::agent::gateway_probe::history::ProbeResults;
use crate::agent::health::HealthHistory;
use crate::agent::health::checks::Problems;
use crate::agent::health::used_networks::UsedNetworks;
use crate::agent::observe::database::LocalDatabase;
use crate::agent::observe::links::Links;
use crate::agent::observe::probe::Probes;
use crate::agent::uplinks::devices::UplinkInputs;
use crate::agent::verification::trial::Verifier;
use crate::api::{OVNChassisNode, OVNChassisNodeStatus};
use crate::host::warm_restart::Phase;
use crate::ovsdb::ValueError;

/// The reason why the local database cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error("no connection to {}", .0.display())]
    NotConnected(PathBuf),
    #[error("invalid database contents: {0}")]
    InvalidContents(#[from] ValueError),
}

/// The inputs of [`super::decide`].
#[derive(Debug, Default)]
pub struct Inputs {
    /// Its shared settings are those that `verifier` selects, and may differ from the stored spec.
    pub chassis_node: OVNChassisNode,
    /// The fields of the spec that hold a default, because this version cannot decode them.
    pub unreadable_spec: Option<String>,
    pub verifier: Verifier,
    pub used_networks: UsedNetworks,
    /// The latest snapshot of the local database. It is stale while `database_error` is set.
    pub last_database: Option<LocalDatabase>,
    pub database_error: Option<DatabaseError>,
    /// `None` while the database is unreachable.
    pub links: Option<Links>,
    pub health: HealthHistory,
    /// The ID in `system-id.conf`, used if the database has none.
    pub system_id_file: Option<String>,
    /// The pod's `status.hostIP` at startup.
    pub host_ip: String,
    pub kernel_hostname: Option<String>,
    /// The record of this database or of the previous one.
    pub record: Option<Record>,
    pub probes: Probes,
    pub gateway_probes: ProbeResults,
    pub problems: Problems,
    pub uplinks: UplinkInputs,
    /// `None` unless the node has its own certificate.
    pub certificate: Option<CertificateStatus>,
    /// The phase of the `ovs-vswitchd` restart in progress.
    pub vswitchd_restart: Option<Phase>,
    /// The phase of the `ovn-controller` restart in progress.
    pub controller_restart: Option<Phase>,
    /// The error message of the last write, if it failed.
    pub write_error: Option<String>,
    /// The last status in which all settings were applied.
    pub last_applied: Option<OVNChassisNodeStatus>,
    /// How often drift from the current settings was repaired.
    pub repairs: u32,
    /// The keys of the last repair.
    pub repaired: Vec<String>,
}

impl Inputs {
    /// Returns the database only while it is reachable, so that no write is based on stale data.
    pub fn database(&self) -> Option<&LocalDatabase> {
        match self.database_error {
            None => self.last_database.as_ref(),
            Some(_) => None,
        }
    }

    /// Updates [`Self::used_networks`]. Returns when to do so again.
    pub fn update_used_networks(&mut self, now: Instant) -> Option<Instant> {
        let database = self.last_database.as_ref()?;
        let links = self.links.as_ref()?;
        let mapped = database
            .effective_bridge_mappings()
            .map(|(name, bridge)| (name, links.has_localnet_port(bridge)));
        self.used_networks.update(mapped, now)
    }

    /// Whether our `ovsdb-server` is waiting because the datapath belongs to another installation.
    pub fn is_takeover_pending(&self) -> bool {
        self.database_error.is_some()
            && (self.probes.foreign.is_some() || self.probes.ovsdb_blocker.is_some())
    }
}
