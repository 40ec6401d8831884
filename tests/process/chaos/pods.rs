//! What a chaos test needs from whatever runs and configures the daemons.

use std::fs;
use std::path::{Path, PathBuf};

use nix::unistd::Pid;
use serde_json::Value;
use test_support::central::Topology;
use test_support::world::World;

use super::cluster::Machine;

/// The key in a node's `external_ids` whose value is the number of its [`Revision`].
pub const REVISION_KEY: &str = "chaos-revision";

/// One version of the settings that all nodes share.
#[derive(Clone)]
pub struct Revision {
    pub number: usize,
    pub is_good: bool,
    pub network: &'static str,
    pub bridge: &'static str,
    pub remote: String,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum PodPhase {
    /// The node has no pod, and gets none.
    #[default]
    Absent,
    Running,
    /// The pod is deleted, but `ovs-vswitchd` still runs.
    Terminating,
    /// `ovs-vswitchd` has stopped, and the next one has not started.
    Stopped,
}

/// How a change of its settings or its pods affects a node.
#[derive(Default)]
pub struct Update {
    pub is_in_progress: bool,
    /// The revision that the rollout has chosen to give the node, if that is a bad one.
    pub bad_revision: Option<usize>,
    /// The revision of its ready pod, if readiness is what lets the rollout continue.
    pub accepted_revision: Option<usize>,
    /// Gets a new value with each step that may cut traffic, unless the ports have left.
    pub interruption: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rollout {
    Progressing,
    Complete,
}

/// Runs the daemons and the agents, and rolls out their settings.
pub trait Pods {
    /// The command that runs sequences with these pods.
    const COMMAND: &str;

    fn create_world(topology: Topology) -> World;

    /// Creates the OVNChassis, with `drain` among its drain settings.
    fn install(world: &World, drain: Value, revision: &Revision) -> Self;

    /// Starts a rollout.
    fn configure(&mut self, world: &World, revision: &Revision);

    /// Takes the next step in starting or stopping the pods of a node.
    fn supervise(&mut self, world: &mut World, node: &'static str, machine: &mut Machine);

    /// Deletes the pods of a node, which then gets new ones.
    fn delete(&mut self, world: &mut World, node: &'static str, machine: &mut Machine);

    /// Kills the processes of a node, and removes its pods.
    fn power_off(&mut self, world: &mut World, node: &'static str, machine: &mut Machine);

    fn read_update(&self, node: &str, chassis_node: &Value) -> Update;

    /// Returns an error if the rollout has failed or is blocked.
    fn read_rollout(&self, chassis: &Value) -> Result<Rollout, String>;
}

/// Returns the process in a daemon's pidfile, unless it has exited.
pub fn find_process(rundir: &Path, daemon: &str) -> Option<Pid> {
    let pidfile = fs::read_to_string(rundir.join(format!("{daemon}.pid"))).ok()?;
    let pid = Pid::from_raw(pidfile.trim().parse().ok()?);
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    (name.trim() == daemon).then_some(pid)
}

/// Returns the default control socket of a running daemon, or else the one without a PID.
pub fn find_control_socket(rundir: &Path, daemon: &str) -> PathBuf {
    find_process(rundir, daemon)
        .map(|pid| rundir.join(format!("{daemon}.{pid}.ctl")))
        .filter(|socket| socket.exists())
        .unwrap_or_else(|| rundir.join(format!("{daemon}.ctl")))
}
