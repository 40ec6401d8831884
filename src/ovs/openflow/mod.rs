//! Reads and restores the OpenFlow state of a bridge with ovs-ofctl(8), which knows every OpenFlow
//! version that other programs may use. The integration bridge has [`connection`] instead.
//!
//! The state exists only in the memory of `ovs-vswitchd`. Port numbers in it stay valid across a
//! restart, because the new daemon reuses `Interface.ofport`.

pub mod connection;
mod decide;
pub mod wire;

use std::path::{Path, PathBuf};
use std::time::Duration;

use ovn_chassis_ovsdb::{Atom, Datum, Operation, Outcome, Row};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::time::Instant;

use super::appctl::{AppctlError, send_command, transact};
use super::datapath::integration_bridge;
use super::run::{RunError, run_with_input};
use super::rundir::RunDirs;

pub use decide::Tables;

/// A healthy local daemon replies well within this time.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// The size limit of one dump, and of the state of all bridges together.
pub const MAX_STATE_BYTES: usize = 16 << 20;

const OPENFLOW_10: &str = "OpenFlow10";
/// The versions that have meters and bundles.
const OPENFLOW_13_AND_LATER: [&str; 3] = ["OpenFlow13", "OpenFlow14", "OpenFlow15"];

/// A failure to read or restore the state of a bridge.
#[derive(Debug, thiserror::Error)]
pub enum OpenFlowError {
    #[error(transparent)]
    Command(#[from] RunError),
    #[error("the rules exceed the limit of {} MiB", MAX_STATE_BYTES >> 20)]
    TooLarge,
    /// Everything else was restored.
    #[error("{count} entries were rejected, the first because {first}")]
    Rejected { count: usize, first: RunError },
}

/// A row of the `Bridge` table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bridge {
    /// The `_uuid`, which distinguishes the bridge from a later one with the same name.
    pub id: String,
    pub name: String,
    /// The OpenFlow versions that the bridge accepts, such as `OpenFlow13`.
    protocols: Vec<String>,
}

/// Fetches all bridges except the integration bridge, whose flows `ovn-controller` installs.
pub async fn fetch_bridges(dirs: &RunDirs) -> Result<Vec<Bridge>, AppctlError> {
    let queries = [
        Operation::select("Open_vSwitch", vec![], &["external_ids"]),
        Operation::select("Bridge", vec![], &["_uuid", "name", "protocols"]),
    ];
    let outcomes = transact(&dirs.db_socket(), &queries, QUERY_TIMEOUT).await?;

    let mut tables = outcomes.iter().map(Outcome::rows);
    let Some(settings) = tables.next().and_then(<[Row]>::first) else {
        return Ok(Vec::new());
    };
    Ok(tables
        .flatten()
        .filter_map(Bridge::parse)
        .filter(|bridge| bridge.name != integration_bridge(settings))
        .collect())
}

/// Whether the database has a bridge. The integration bridge counts.
pub async fn has_any_bridge(dirs: &RunDirs) -> Result<bool, AppctlError> {
    let query = Operation::select("Bridge", vec![], &["name"]);
    let outcomes = transact(&dirs.db_socket(), &[query], QUERY_TIMEOUT).await?;
    Ok(outcomes.iter().any(|outcome| !outcome.rows().is_empty()))
}

/// Whether the `ovs-vswitchd` at `socket` has created its bridges. It creates all of them before it
/// handles the next request.
pub async fn has_created_bridges(socket: &Path) -> bool {
    send_command(socket, "ofproto/list", &[], QUERY_TIMEOUT)
        .await
        .is_ok_and(|names| !names.is_empty())
}

impl Bridge {
    fn parse(row: &Row) -> Option<Self> {
        let mut protocols = Vec::new();
        if let Some(Datum::Set(atoms)) = row.get("protocols") {
            for atom in atoms {
                if let Atom::String(protocol) = atom {
                    protocols.push(protocol.clone());
                }
            }
        }
        if protocols.is_empty() {
            // The default enables every version (ovs-vswitchd.conf.db(5)).
            protocols.push(OPENFLOW_10.to_owned());
            protocols.extend(OPENFLOW_13_AND_LATER.map(str::to_owned));
        }

        Some(Self {
            id: row.own_uuid().ok()?.to_string(),
            name: row.text("name").ok()?.to_owned(),
            protocols,
        })
    }

    fn accepts(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|accepted| accepted == protocol)
    }

    fn accepts_openflow_13(&self) -> bool {
        OPENFLOW_13_AND_LATER
            .iter()
            .any(|protocol| self.accepts(protocol))
    }
}

/// Runs `ovs-ofctl` against one bridge, with one deadline for all calls.
#[derive(Debug, Clone)]
pub struct Switch<'a> {
    dirs: &'a RunDirs,
    bridge: &'a Bridge,
    /// The versions to offer. The newest one that the bridge accepts is used.
    protocols: String,
    deadline: Instant,
}

impl<'a> Switch<'a> {
    /// Creates a client for `bridge`. All of its calls time out at `deadline`.
    pub fn new(dirs: &'a RunDirs, bridge: &'a Bridge, deadline: Instant) -> Self {
        Self {
            dirs,
            bridge,
            protocols: bridge.protocols.join(","),
            deadline,
        }
    }

    /// Whether `ovs-vswitchd` has created the bridge.
    pub fn exists(&self) -> bool {
        self.socket().exists()
    }

    fn socket(&self) -> PathBuf {
        self.dirs.openflow_socket(&self.bridge.name)
    }

    fn with_openflow_10(&self) -> Self {
        Self {
            protocols: OPENFLOW_10.to_owned(),
            ..self.clone()
        }
    }

    /// Reads the TLV mappings, meters, groups and flows.
    pub async fn fetch_tables(&self) -> Result<Tables, OpenFlowError> {
        let mut tables = self.fetch_with_newest_version().await?;
        if self.bridge.accepts(OPENFLOW_10) && tables.may_have_openflow_10_flows() {
            let flows = self.with_openflow_10().fetch_flows().await?;
            tables.separate_openflow_10_flows(&flows);
        }
        Ok(tables)
    }

    async fn fetch_with_newest_version(&self) -> Result<Tables, OpenFlowError> {
        let (tlv_mappings, meters, groups, flows) = tokio::try_join!(
            self.dump("dump-tlv-map"),
            self.fetch_meters(),
            self.dump("dump-groups"),
            self.fetch_flows(),
        )?;
        Ok(Tables {
            tlv_mappings: decide::parse_tlv_mappings(&tlv_mappings),
            meters,
            groups: decide::parse_groups(&groups),
            flows,
            openflow_10_flows: Vec::new(),
        })
    }

    async fn fetch_meters(&self) -> Result<Vec<String>, OpenFlowError> {
        if !self.bridge.accepts_openflow_13() {
            return Ok(Vec::new());
        }
        Ok(decide::parse_meters(&self.dump("dump-meters").await?))
    }

    async fn fetch_flows(&self) -> Result<Vec<String>, OpenFlowError> {
        Ok(decide::parse_flows(&self.dump("dump-flows").await?))
    }

    /// Adds the entries of `saved` that a newly started bridge lacks. Idempotent.
    ///
    /// # Errors
    ///
    /// An entry that the bridge rejects does not affect the others. Any other error ends the
    /// restore.
    pub async fn restore_tables(&self, saved: &Tables) -> Result<(), OpenFlowError> {
        // Dump only what is needed. Each dump starts a process, and new connections are not
        // forwarded until the restore has ended.
        let current = if saved.has_only_flows() {
            Tables {
                flows: self.fetch_flows().await?,
                ..Tables::default()
            }
        } else {
            self.fetch_with_newest_version().await?
        };
        let missing = decide::plan_additions(saved, &current);
        let mut rejections = Vec::new();

        // Flows refer to the other entries, and groups can refer to meters and TLV mappings.
        for (command, entries) in [
            ("add-tlv-map", &missing.tlv_mappings),
            ("add-meter", &missing.meters),
            ("add-group", &missing.groups),
        ] {
            for entry in entries {
                let result = self.ofctl(&[command], &[entry], "").await;
                rejections.extend(into_rejection(result)?);
            }
        }

        // Without a bundle, ovs-ofctl waits for a reply to each flow.
        let add_flows: &[&str] = if self.bridge.accepts_openflow_13() {
            &["--bundle", "add-flows"]
        } else {
            &["add-flows"]
        };
        rejections.extend(self.add_flows(add_flows, &missing.flows).await?);
        rejections.extend(
            self.with_openflow_10()
                .add_flows(&["add-flows"], &missing.openflow_10_flows)
                .await?,
        );

        if decide::should_delete_default_flow(saved, &current) {
            self.ofctl(
                &["--strict", "del-flows"],
                &[decide::DEFAULT_FLOW_MATCH],
                "",
            )
            .await?;
        }

        let count = rejections.len();
        match rejections.into_iter().next() {
            Some(first) => Err(OpenFlowError::Rejected { count, first }),
            None => Ok(()),
        }
    }

    /// Adds flows, and returns an error for each one that was rejected. One such flow fails its
    /// whole batch, which is then retried in halves.
    async fn add_flows(
        &self,
        command: &[&str],
        flows: &[String],
    ) -> Result<Vec<RunError>, RunError> {
        let mut rejections = Vec::new();
        let mut batches = vec![flows];
        while let Some(batch) = batches.pop() {
            if batch.is_empty() {
                continue;
            }
            let result = self.ofctl(command, &["-"], &batch.join("\n")).await;
            match into_rejection(result)? {
                Some(error) if batch.len() == 1 => rejections.push(error),
                Some(_) => {
                    let (first, second) = batch.split_at(batch.len() / 2);
                    batches.extend([second, first]);
                }
                None => {}
            }
        }
        Ok(rejections)
    }

    /// Submits Ethernet frames to the flow table, each as if it had arrived on the OpenFlow port
    /// with the given number. The bridge must accept OpenFlow 1.3 or later.
    pub async fn inject_frames(&self, frames: &[(i64, Vec<u8>)]) -> Result<(), RunError> {
        let mut lines = String::new();
        for (in_port, frame) in frames {
            let packet = String::from_iter(frame.iter().map(|byte| format!("{byte:02x}")));
            lines += &format!("packet-out in_port={in_port} packet={packet} actions=table\n");
        }
        self.ofctl(&["bundle"], &["-"], &lines).await.map(drop)
    }

    async fn dump(&self, command: &str) -> Result<String, OpenFlowError> {
        let output = self.ofctl(&["--no-stats", command], &[], "").await?;
        if output.len() >= MAX_STATE_BYTES {
            return Err(OpenFlowError::TooLarge);
        }
        Ok(output)
    }

    async fn ofctl(
        &self,
        command: &[&str],
        arguments: &[&str],
        input: &str,
    ) -> Result<String, RunError> {
        let mut call = Command::new("ovs-ofctl");
        call.arg(format!("--protocols={}", self.protocols))
            .arg("--no-names")
            .args(command)
            .arg(format!("unix:{}", self.socket().display()))
            .args(arguments);

        let timeout = self.deadline.saturating_duration_since(Instant::now());
        run_with_input(&mut call, input, MAX_STATE_BYTES as u64, timeout).await
    }
}

/// Separates the rejection of an entry from errors after which no other entry can succeed.
fn into_rejection(result: Result<String, RunError>) -> Result<Option<RunError>, RunError> {
    match result {
        Ok(_) => Ok(None),
        Err(error @ RunError::Failed { .. }) => Ok(Some(error)),
        Err(error) => Err(error),
    }
}
