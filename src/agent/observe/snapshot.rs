//! The state of the node at one moment, on which all decisions of one reconcile are based. Pure.

use std::path::PathBuf;

use ovn_chassis_api::OVNChassisNode;
use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_ovsdb::ValueError;

use super::database::LocalDatabase;
use super::links::Links;
use super::probe::Probes;
use crate::agent::check_result::CheckResult;
use crate::host::warm_restart::Phase;

/// The reason why the local database cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error("no connection to {}", .0.display())]
    NotConnected(PathBuf),
    #[error("invalid database contents: {0}")]
    InvalidContents(#[from] ValueError),
}

/// What the agent has last observed.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// Whether the agent runs without `--operator`.
    pub is_sidecar_mode: bool,
    pub chassis_node: OVNChassisNode,
    /// The fields of the spec that hold a default, because this version cannot decode them.
    pub unreadable_spec: Option<String>,
    /// The latest contents of the local database. They are stale while `database_error` is set.
    pub last_database: Option<LocalDatabase>,
    pub database_error: Option<DatabaseError>,
    /// `None` while the database is unreachable.
    pub links: Option<Links>,
    /// The ID in `system-id.conf`, used if the database has none.
    pub system_id_file: Option<String>,
    pub probes: Probes,
    /// The phase of the `ovs-vswitchd` restart in progress.
    pub vswitchd_restart: Option<Phase>,
    /// The phase of the `ovn-controller` restart in progress.
    pub controller_restart: Option<Phase>,
}

impl Snapshot {
    /// Returns the database only while it is reachable, so that no write is based on stale data.
    pub fn database(&self) -> Option<&LocalDatabase> {
        match self.database_error {
            None => self.last_database.as_ref(),
            Some(_) => None,
        }
    }

    /// Whether a warm restart of `ovs-vswitchd` is in progress, and not overdue.
    pub fn is_vswitchd_restarting(&self) -> bool {
        matches!(
            self.vswitchd_restart,
            Some(Phase::Stopping | Phase::WaitingForFlows)
        )
    }

    /// Returns what to append to the message that a daemon does not respond. `flag` sets the
    /// directory of its socket.
    pub fn socket_hint(&self, flag: &str) -> String {
        if !self.is_sidecar_mode {
            return String::new();
        }
        format!(
            "; check that it is running, that it was started with --pidfile, and that the \
             agent's container mounts its run directory at the path in {flag}"
        )
    }

    /// Explains why the local database is unreachable.
    pub fn explain_unreachable_database(&self) -> CheckResult {
        let message = match &self.database_error {
            Some(error) => format!("ovsdb-server is not responding: {error}"),
            None => "ovsdb-server is not responding".to_owned(),
        };
        let hint = self.socket_hint("--ovs-rundir");
        CheckResult::new(false, NodeReason::DatabaseUnreachable, message + &hint)
    }
}
