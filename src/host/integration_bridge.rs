//! Carries the flows of the integration bridge over a restart of both `ovs-vswitchd` and
//! `ovn-controller`, so that the node forwards without the Southbound database.
//!
//! 1. The preStop hook of `ovs-vswitchd` saves the TLV map, the meters, the groups and the flows.
//! 2. Once a new `ovs-vswitchd` has its bridges, `hook start` marks that snapshot as pending, and
//!    tries once to restore it. The groups and the flows are one bundle, because a missing flow may
//!    be an ACL.
//! 3. The next `hook start` of `ovn-controller` waits for that. Its daemon later replaces all flows
//!    at once, including a marker that shows them as restored.
//!
//! An `ovn-controller` that is running gets no restore, because it would not know those flows.
//! Without a restore, `flow-restore-wait` stays set until `ovn-controller` has installed its own.
//!
//! A snapshot is a gzip file, whose checksum reveals any damage. It contains a [`Header`] as one
//! line of JSON, followed by the OpenFlow messages that rebuild the tables.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::daemon::Daemon;
use super::node::LocalNode;
use super::openflow::SavedAt;
use super::state_dir::LOCK_POLL_INTERVAL;
use super::warm_restart::FLOW_TIMEOUT;
use crate::ovs::datapath::{fetch_controller_start, fetch_integration_bridge, fetch_logical_ports};
use crate::ovs::openflow::connection::Connection;
use crate::ovs::openflow::wire::{self, Dump, Flow};

/// State file with the snapshot of the `ovs-vswitchd` that was stopped last.
const SAVED_FILE: &str = "flows";
/// State file with the snapshot that is being written.
const NEW_FILE: &str = "flows.new";
/// State file with the snapshot that is being restored.
const PENDING_FILE: &str = "flows.pending";

/// The size limit of a snapshot before compression. That is over a million flows.
const MAX_BYTES: u64 = 256 << 20;
const BUFFER_BYTES: usize = 64 << 10;

/// The name of each interface, and the logical port that it has, by OpenFlow port number.
type Ports = BTreeMap<u32, String>;

/// The first line of a snapshot.
#[derive(Serialize, Deserialize)]
enum Header {
    Saved {
        saved_at: SavedAt,
        /// Identifies the `ovn-controller` that ran last.
        controller_start: Option<String>,
        bridge: String,
        ports: Ports,
    },
    /// Why there are no flows. The next container logs that, because the kubelet discards the
    /// output of a preStop hook.
    NotSaved(String),
}

struct SnapshotWriter {
    file: BufWriter<GzEncoder<File>>,
    bytes: u64,
}

impl SnapshotWriter {
    fn create(path: &Path, header: &Header) -> anyhow::Result<Self> {
        let encoder = GzEncoder::new(File::create(path)?, Compression::fast());
        let mut writer = Self {
            file: BufWriter::with_capacity(BUFFER_BYTES, encoder),
            bytes: 0,
        };
        writer.write(format!("{}\n", serde_json::to_string(header)?).as_bytes())?;
        Ok(writer)
    }

    fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.bytes += bytes.len() as u64;
        ensure_size(self.bytes)?;
        Ok(self.file.write_all(bytes)?)
    }

    fn finish(self) -> anyhow::Result<()> {
        self.file.into_inner()?.finish()?;
        Ok(())
    }
}

fn ensure_size(bytes: u64) -> anyhow::Result<()> {
    let limit = MAX_BYTES >> 20;
    ensure!(bytes <= MAX_BYTES, "they exceed the limit of {limit} MiB");
    Ok(())
}

/// Checks a whole snapshot, and returns its header and a reader for its messages.
fn open_snapshot(path: &Path) -> anyhow::Result<(Header, impl BufRead + use<>)> {
    let damaged = || format!("{} is damaged", path.display());
    let mut contents = GzDecoder::new(File::open(path)?).take(MAX_BYTES + 1);
    ensure_size(io::copy(&mut contents, &mut io::sink()).with_context(damaged)?)?;

    let decoder = GzDecoder::new(File::open(path)?);
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, decoder);
    let mut line = String::new();
    reader.read_line(&mut line).with_context(damaged)?;
    let header = serde_json::from_str(&line).with_context(damaged)?;
    Ok((header, reader))
}

impl LocalNode {
    /// Saves a snapshot before `ovs-vswitchd` stops, or the reason why there is none. The gateway
    /// ports must have had their chance to leave.
    pub(crate) async fn save_flows(&self, time_limit: Duration) -> anyhow::Result<()> {
        // Only `hook start` restores the flows, and makes the next `ovn-controller` wait for that.
        let uses_hook_start = self.state_dir.is_daemon_locked(Daemon::OvsVswitchd)?
            && self.state_dir.was_daemon_locked(Daemon::OvnController);
        if !uses_hook_start {
            return Ok(());
        }

        let saved = self.state_dir.file(SAVED_FILE);
        // A switch that has not got its flows yet leaves the snapshot to the next one.
        let is_unused = saved.exists() && self.read_restart(Daemon::OvsVswitchd).is_some();
        if is_unused || fs::rename(self.state_dir.file(PENDING_FILE), &saved).is_ok() {
            return Ok(());
        }

        let new = self.state_dir.file(NEW_FILE);
        let result = timeout(time_limit, self.write_snapshot(&new)).await;
        if let Err(error) = result.context("the dump timed out").flatten() {
            SnapshotWriter::create(&new, &Header::NotSaved(format!("{error:#}")))?.finish()?;
        }
        Ok(fs::rename(new, saved)?)
    }

    async fn write_snapshot(&self, path: &Path) -> anyhow::Result<()> {
        ensure!(
            self.read_restart(Daemon::OvsVswitchd).is_none(),
            "the previous switch had not got its flows yet"
        );
        // OVN runs BFD on a gateway that shares a port with another one (`controller/bfd.c`).
        let has_warning = self.state_dir.read_stop_warning().is_some();
        if has_warning || !self.state_dir.read_has_released_ports() {
            ensure!(
                self.fetch_bfd_sessions().await?.is_empty(),
                "they may serve gateway ports that another gateway has taken over since"
            );
        }

        let bridge = fetch_integration_bridge(&self.dirs).await?;
        let mut switch = Connection::open(&self.dirs.openflow_socket(&bridge)).await?;
        let ports = self.fetch_ports(&mut switch).await?;
        let header = Header::Saved {
            saved_at: SavedAt::now(),
            controller_start: fetch_controller_start(&self.dirs, &bridge).await?,
            bridge,
            ports: ports.clone(),
        };
        let mut file = SnapshotWriter::create(path, &header)?;

        // Each kind of entry can refer to those before it.
        let add_mapping = |entry: &[u8]| file.write(&wire::add_tlv_mapping(entry)?);
        switch.dump(Dump::TlvMap, add_mapping).await?;
        let add_meter = |entry: &[u8]| file.write(&wire::add_meter(entry)?);
        switch.dump(Dump::Meters, add_meter).await?;
        file.write(&wire::open_bundle()?)?;
        switch.check_group_sizes().await?;
        let add_group = |entry: &[u8]| file.write(&wire::add_group(entry)?);
        switch.dump(Dump::Groups, add_group).await?;

        let add_flow = |entry: &[u8]| {
            let flow = Flow::parse(entry)?;
            // The next switch could give that number to a new workload.
            if let Some(port) = flow.ingress_port().filter(|port| !ports.contains_key(port)) {
                bail!("they serve OpenFlow port {port}, whose interface was gone");
            }
            file.write(&flow.add()?)
        };
        switch.dump(Dump::Flows, add_flow).await?;
        file.write(&wire::marker_flow()?)?;
        file.finish()
    }

    /// Asks the switch for the numbers, because `Interface.ofport` is stale while it starts.
    async fn fetch_ports(&self, switch: &mut Connection) -> anyhow::Result<Ports> {
        let mut logical_ports: BTreeMap<Vec<u8>, String> = BTreeMap::new();
        for (interface, logical_port) in fetch_logical_ports(&self.dirs).await? {
            let name = interface.bytes().take(wire::PORT_NAME_BYTES).collect();
            *logical_ports.entry(name).or_default() += &format!(" ({logical_port})");
        }

        let mut ports = Ports::new();
        let add_port = |entry: &[u8]| {
            let (number, name) = wire::parse_port(entry)?;
            let logical_port = logical_ports.get(name).map_or("", String::as_str);
            let name = String::from_utf8_lossy(name);
            ports.insert(number, format!("{name}{logical_port}"));
            anyhow::Ok(())
        };
        switch.dump(Dump::Ports, add_port).await?;
        Ok(ports)
    }

    /// Restores the snapshot to a newly started `ovs-vswitchd`, unless `ovn-controller` is running.
    /// Returns whether it did. A switch that never gets its bridges leaves it to the next one.
    ///
    /// Cancel-safe: the switch then has all flows or none.
    pub(crate) async fn restore_flows(&self) -> bool {
        if self.is_flow_restore_pending() {
            // Another attempt could run out of memory again.
            log_failure("the previous container was killed while it restored them");
            self.cancel_flow_restore();
        }
        // The operator's `ovn-controller` does not wait for a restore.
        let is_locked = self.state_dir.is_daemon_locked(Daemon::OvnController);
        let is_wanted = self.dirs.is_sidecar_mode && !is_locked.unwrap_or(true);
        if !is_wanted || !self.state_dir.file(SAVED_FILE).exists() {
            self.discard_flows();
            return false;
        }

        let started_at = Instant::now();
        let result = timeout(FLOW_TIMEOUT, self.restore_snapshot()).await;
        self.cancel_flow_restore();

        if let Err(error) = result.context("the restore timed out").flatten() {
            log_failure(&format!("{error:#}"));
            return false;
        }
        let seconds = started_at.elapsed().as_secs_f64();
        tracing::info!("restored the flows of the integration bridge after {seconds:.1} s");
        true
    }

    async fn restore_snapshot(&self) -> anyhow::Result<()> {
        self.wait_for_bridges().await;
        let pending = self.state_dir.file(PENDING_FILE);
        fs::rename(self.state_dir.file(SAVED_FILE), &pending)
            .context("ovn-controller has started")?;

        let (header, messages) = open_snapshot(&pending)?;
        let (controller_start, bridge, ports) = match header {
            Header::NotSaved(cause) => bail!(cause),
            Header::Saved { saved_at, .. } if !saved_at.is_recent() => bail!("they are too old"),
            Header::Saved {
                controller_start,
                bridge,
                ports,
                ..
            } => (controller_start, bridge, ports),
        };
        let current_bridge = fetch_integration_bridge(&self.dirs).await?;
        ensure!(
            fetch_controller_start(&self.dirs, &current_bridge).await? == controller_start,
            "another ovn-controller has run since they were saved"
        );

        let mut switch = Connection::open(&self.dirs.openflow_socket(&bridge)).await?;
        let current = self.fetch_ports(&mut switch).await?;
        for (number, interface) in ports {
            ensure!(
                current.get(&number) == Some(&interface),
                "OpenFlow port {number} no longer belongs to {interface}"
            );
        }
        switch.send(messages).await?;

        let is_empty = switch.count_flows().await? == 0;
        ensure!(is_empty, "the bridge already has other flows");
        ensure!(
            self.is_flow_restore_pending(),
            "ovn-controller has started, or this container is stopping"
        );
        Ok(switch.send(wire::commit_bundle()?.as_slice()).await?)
    }

    fn is_flow_restore_pending(&self) -> bool {
        self.state_dir.file(PENDING_FILE).exists()
    }

    /// Gives up the pending snapshot.
    pub(crate) fn cancel_flow_restore(&self) {
        self.remove_state(PENDING_FILE);
    }

    /// Waits until the snapshot has been restored, if there is one. Afterwards, none will be.
    ///
    /// Call this before `ovn-controller` starts, and before its lock is taken.
    pub(crate) async fn wait_for_flow_restore(&self) {
        let saved = self.state_dir.file(SAVED_FILE);
        let has_snapshot = || saved.exists() || self.is_flow_restore_pending();
        if has_snapshot() {
            tracing::info!("waiting until ovs-vswitchd has got the previous flows");
        }

        let deadline = Instant::now() + FLOW_TIMEOUT;
        while has_snapshot() && !self.has_switch_without_hook() && Instant::now() < deadline {
            sleep(LOCK_POLL_INTERVAL).await;
        }
        if has_snapshot() {
            log_failure("ovs-vswitchd is late, or runs without `hook start`");
        }
        self.discard_flows();
    }

    fn has_switch_without_hook(&self) -> bool {
        // `hook start` takes the lock before it starts the daemon, and keeps it until the exit.
        let is_locked = self.state_dir.is_daemon_locked(Daemon::OvsVswitchd);
        !is_locked.unwrap_or(false) && self.is_running(Daemon::OvsVswitchd)
    }

    fn discard_flows(&self) {
        for file in [NEW_FILE, SAVED_FILE, PENDING_FILE] {
            self.remove_state(file);
        }
    }
}

fn log_failure(cause: &str) {
    tracing::warn!(
        "not restoring the flows of the integration bridge: {cause}; new connections wait for \
         ovn-controller"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_snapshot_of_each_release() {
        for stored in test_support::releases::stored(&format!("run/{SAVED_FILE}")) {
            let (header, mut messages) = open_snapshot(&stored.path).unwrap();
            assert!(matches!(header, Header::Saved { .. }));
            assert!(!messages.fill_buf().unwrap().is_empty());

            let file = BufReader::new(GzDecoder::new(File::open(&stored.path).unwrap()));
            let written = serde_json::from_str(&file.lines().next().unwrap().unwrap()).unwrap();
            stored.assert_whole("Run directory", &written, &serde_json::json!(header), &[]);
        }
    }
}
