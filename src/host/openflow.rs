//! Keeps the OpenFlow rules of other programs across a graceful restart of `ovs-vswitchd`.
//!
//! 1. The preStop hook saves the state of every bridge except the integration bridge.
//! 2. The next entrypoint marks that snapshot as pending, starts the daemon and restores it.
//! 3. The agent does not clear `flow-restore-wait` while a snapshot is pending, unless the flag
//!    times out.
//!
//! A snapshot is used once. After a crash there is none, because an older one could bring back
//! rules that their owner has deleted since.

use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::daemon::Daemon;
use super::node::LocalNode;
use super::state_dir::{read_state, replace_state};
use super::warm_restart::{FLOW_TIMEOUT, read_boot_id, uptime};
use crate::ovs::openflow::{
    Bridge, MAX_STATE_BYTES, OpenFlowError, Switch, Tables, fetch_bridges, has_any_bridge,
    has_created_bridges,
};

/// State file with the snapshot of the `ovs-vswitchd` that was stopped last.
const SAVED_FILE: &str = "openflow";
/// State file with the snapshot that the running `ovs-vswitchd` has not received yet.
const PENDING_FILE: &str = "openflow.pending";
/// State file that describes what the last restart lost.
const ERROR_FILE: &str = "openflow.error";

/// An older snapshot is ignored. This allows for an image pull between the stop and the start.
pub(crate) const STALE_SNAPSHOT_THRESHOLD: Duration = Duration::from_secs(15 * 60);
/// The longest time that a restore may take once the bridges exist. New connections wait meanwhile.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a stop waits for an `ovsdb-server` that is down.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The errors appear in a condition, so their length is limited.
const MAX_ERROR_CHARS: usize = 1000;

/// When a snapshot was written.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SavedAt {
    boot_id: String,
    /// See [`uptime`].
    uptime: Duration,
}

impl SavedAt {
    pub(super) fn now() -> Self {
        Self {
            boot_id: read_boot_id(),
            uptime: uptime(),
        }
    }

    /// Whether the snapshot has the state of the last `ovs-vswitchd`.
    pub(super) fn is_recent(&self) -> bool {
        self.is_recent_at(&Self::now())
    }

    fn is_recent_at(&self, now: &Self) -> bool {
        let age = now.uptime.checked_sub(self.uptime);
        self.boot_id == now.boot_id && age.is_some_and(|age| age < STALE_SNAPSHOT_THRESHOLD)
    }
}

/// The OpenFlow state of a node.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Snapshot {
    saved_at: SavedAt,
    bridges: Vec<(Bridge, Tables)>,
    /// Why other bridges could not be saved.
    errors: Vec<String>,
}

/// A [`Snapshot`] in format 1 of the run directory.
#[derive(Deserialize)]
struct SnapshotFormat1 {
    boot_id: String,
    saved_at: Duration,
    bridges: Vec<(Bridge, Tables)>,
    errors: Vec<String>,
}

impl From<SnapshotFormat1> for Snapshot {
    fn from(old: SnapshotFormat1) -> Self {
        Self {
            saved_at: SavedAt {
                boot_id: old.boot_id,
                uptime: old.saved_at,
            },
            bridges: old.bridges,
            errors: old.errors,
        }
    }
}

impl Snapshot {
    fn parse(text: &str) -> serde_json::Result<Self> {
        let format_1 = serde_json::from_str::<SnapshotFormat1>(text);
        format_1
            .map(Self::from)
            .or_else(|_| serde_json::from_str(text))
    }

    fn tables_of(&self, bridge: &Bridge) -> Option<&Tables> {
        self.bridges
            .iter()
            .find(|(saved, _)| saved.id == bridge.id)
            .map(|(_, tables)| tables)
    }
}

impl LocalNode {
    /// Whether the running `ovs-vswitchd` has yet to receive the saved rules.
    pub fn is_openflow_restore_pending(&self) -> bool {
        self.state_dir.file(PENDING_FILE).exists()
    }

    /// Describes the rules that the last restart lost and how to recover, as a message for users.
    pub fn read_openflow_error(&self) -> Option<String> {
        let path = self.state_dir.file(ERROR_FILE);
        let errors = read_state(&path).ok().filter(|text| !text.is_empty())?;
        Some(format!(
            "OpenFlow rules of other programs were lost when ovs-vswitchd restarted ({errors}): \
             make those programs add them again, then delete {} on the node",
            path.display()
        ))
    }

    /// Saves a snapshot before `ovs-vswitchd` stops, within `time_limit`.
    pub(crate) async fn save_openflow(&self, time_limit: Duration) -> anyhow::Result<()> {
        let mut snapshot = match self.read_snapshot(PENDING_FILE) {
            // The daemon's tables are still incomplete.
            Ok(Some(pending)) => pending,
            _ => self.take_snapshot(time_limit).await,
        };
        for error in &snapshot.errors {
            tracing::warn!("{error}");
        }

        snapshot.saved_at = SavedAt::now();
        let text = serde_json::to_string(&snapshot)?;
        Ok(replace_state(&self.state_dir.file(SAVED_FILE), &text)?)
    }

    async fn take_snapshot(&self, time_limit: Duration) -> Snapshot {
        let deadline = Instant::now() + time_limit;
        // If the daemon no longer responds, fall back to the snapshot of an earlier stop attempt.
        let mut earlier = self
            .read_snapshot(SAVED_FILE)
            .unwrap_or_default()
            .filter(|earlier| earlier.saved_at.is_recent())
            .unwrap_or_default();
        let database_deadline = deadline.min(Instant::now() + DATABASE_TIMEOUT);
        let bridges = match self.fetch_bridges_until(database_deadline).await {
            Ok(bridges) => bridges,
            Err(error) => {
                if earlier.bridges.is_empty() {
                    earlier.errors = vec![format!("{error:#}")];
                }
                return earlier;
            }
        };

        let mut snapshot = Snapshot::default();
        let mut free_bytes = MAX_STATE_BYTES;
        for bridge in bridges {
            let switch = Switch::new(&self.dirs, &bridge, deadline);
            // An exiting daemon has already removed its sockets.
            if !switch.exists() && earlier.tables_of(&bridge).is_none() {
                continue;
            }
            let result = match switch.fetch_tables().await {
                Ok(tables) if tables.size_in_bytes() > free_bytes => Err(OpenFlowError::TooLarge),
                Ok(tables) => Ok(tables),
                Err(error) => earlier.tables_of(&bridge).cloned().ok_or(error),
            };
            match result {
                Ok(tables) => {
                    free_bytes = free_bytes.saturating_sub(tables.size_in_bytes());
                    snapshot.bridges.push((bridge, tables));
                }
                Err(error) => {
                    let message = format!("cannot save bridge {}: {error}", bridge.name);
                    snapshot.errors.push(message);
                }
            }
        }
        snapshot
    }

    /// Lists the bridges. Retries until `deadline`, because `ovsdb-server` may be restarting.
    async fn fetch_bridges_until(&self, deadline: Instant) -> anyhow::Result<Vec<Bridge>> {
        loop {
            let result = timeout_at(deadline, fetch_bridges(&self.dirs))
                .await
                .context("timed out listing the bridges")?;
            if result.is_ok() || Instant::now() + POLL_INTERVAL >= deadline {
                return result.context("cannot list the bridges");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Marks the saved snapshot as pending, or discards it if it is stale or corrupt.
    ///
    /// Call this before `ovs-vswitchd` starts.
    pub(crate) fn prepare_openflow_restore(&self) {
        self.remove_state(ERROR_FILE);
        let saved = self.state_dir.file(SAVED_FILE);
        // Without a newer snapshot, one that a crash left pending still applies.
        if let Err(error) = fs::rename(&saved, self.state_dir.file(PENDING_FILE))
            && error.kind() != ErrorKind::NotFound
        {
            self.report_errors(&[format!("cannot rename {}: {error}", saved.display())]);
        }

        match self.read_snapshot(PENDING_FILE) {
            Ok(None) => {}
            Ok(Some(snapshot)) if snapshot.saved_at.is_recent() => return,
            Ok(Some(_)) => tracing::warn!("the saved OpenFlow rules are stale; ignoring them"),
            Err(error) => self.report_errors(&[format!("{error:#}")]),
        }
        self.remove_state(PENDING_FILE);
    }

    /// Restores the pending snapshot to a newly started `ovs-vswitchd`, and reports what is lost.
    ///
    /// Cancel-safe: the snapshot then stays pending for the next daemon.
    pub(crate) async fn restore_openflow(&self) {
        let errors = match self.restore_pending_snapshot().await {
            Ok(errors) => errors,
            Err(error) => vec![format!("{error:#}")],
        };
        let is_running = self.state_dir.is_daemon_locked(Daemon::OvsVswitchd);
        if is_running.unwrap_or(true) {
            self.report_errors(&errors);
            self.remove_state(PENDING_FILE);
        }
    }

    /// Returns an error message for each bridge that was not saved or restored completely.
    async fn restore_pending_snapshot(&self) -> anyhow::Result<Vec<String>> {
        let snapshot = self.read_snapshot(PENDING_FILE)?.unwrap_or_default();
        let mut errors = snapshot.errors.clone();
        if snapshot.bridges.is_empty() {
            return Ok(errors);
        }

        timeout(FLOW_TIMEOUT, self.wait_for_bridges())
            .await
            .context("ovs-vswitchd did not create its bridges")?;
        let deadline = Instant::now() + RESTORE_TIMEOUT;

        // A bridge that was deleted or recreated in the meantime gets nothing.
        for bridge in self.fetch_bridges_until(deadline).await? {
            let Some(tables) = snapshot.tables_of(&bridge) else {
                continue;
            };
            let name = &bridge.name;
            let switch = Switch::new(&self.dirs, &bridge, deadline);
            match switch.restore_tables(tables).await {
                Ok(()) => tracing::info!("bridge {name}: restored {} flows", tables.flow_count()),
                Err(error) => errors.push(format!("cannot restore bridge {name}: {error}")),
            }
        }
        Ok(errors)
    }

    /// Waits until `ovs-vswitchd` has created its bridges, unless it has none to create.
    pub(super) async fn wait_for_bridges(&self) {
        while !has_created_bridges(&Daemon::OvsVswitchd.control_socket(&self.dirs)).await {
            if matches!(has_any_bridge(&self.dirs).await, Ok(false)) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn read_snapshot(&self, file: &str) -> anyhow::Result<Option<Snapshot>> {
        let text = read_state(&self.state_dir.file(file))?;
        if text.is_empty() {
            return Ok(None);
        }
        let snapshot = Snapshot::parse(&text).context("the saved rules are corrupt")?;
        Ok(Some(snapshot))
    }

    fn report_errors(&self, errors: &[String]) {
        if errors.is_empty() {
            return;
        }
        let message: String = errors.join("; ").chars().take(MAX_ERROR_CHARS).collect();
        tracing::error!("OpenFlow rules of other programs are lost: {message}");
        if let Err(error) = replace_state(&self.state_dir.file(ERROR_FILE), &message) {
            tracing::warn!("{error}");
        }
    }

    pub(super) fn remove_state(&self, file: &str) {
        let path = self.state_dir.file(file);
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!("cannot remove {}: {error}", path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::after_stop("a", 101, true)]
    #[case::slow_restart("a", 700, true)]
    #[case::too_old("a", 1000, false)]
    #[case::other_boot("b", 101, false)]
    #[case::from_the_future("a", 50, false)]
    fn uses_only_current_snapshot(#[case] boot_id: &str, #[case] now: u64, #[case] expected: bool) {
        let at = |boot_id: &str, seconds| SavedAt {
            boot_id: boot_id.to_owned(),
            uptime: Duration::from_secs(seconds),
        };
        assert_eq!(at("a", 100).is_recent_at(&at(boot_id, now)), expected);
    }

    #[test]
    fn reads_the_snapshot_of_each_release() {
        for stored in test_support::releases::stored(&format!("run/{SAVED_FILE}")) {
            let snapshot = Snapshot::parse(&stored.text()).unwrap();
            let moves = [
                ("/boot_id", "/saved_at/boot_id"),
                ("/saved_at", "/saved_at/uptime"),
            ];
            let reread = serde_json::json!(snapshot);
            stored.assert_whole("Run directory", &stored.json(), &reread, &moves);
            assert_eq!(snapshot.bridges[0].1.flow_count(), 2);
        }
    }
}
