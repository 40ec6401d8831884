//! The boundary between the agent's loop and whoever decides the settings of the node.
//!
//! In sidecar mode that is [`Sidecar`], which manages only the gateway flag. The other
//! implementation, in `crate::operator`, also manages the node's other settings, bridges and
//! uplinks. Most methods with a default body exist only for that one.

use std::convert::Infallible;
use std::future::pending;
use std::time::Instant;

use ovn_chassis_api::OVNChassisNode;
use ovn_chassis_ovsdb::View;
use tokio::sync::watch;

use super::apply::change::Plan;
use super::apply::gateway_flag::{self, plan_gateway_flag};
use super::args::AgentArgs;
use super::decide::{Decision, Inputs, decide};
use super::observe::probe::Probes;
use super::observe::snapshot::Snapshot;
use crate::host::node::LocalNode;
use crate::host::node_lock::NodeLock;
use crate::ovs::vsctl::DatabaseChange;

/// Decides what the agent writes to the local database. Each reconcile calls the methods from
/// [`Self::select_node`] on in this order.
pub trait Configurator: Sized {
    /// Returns the lock that this pod must hold before the agent acts.
    fn node_lock(args: &AgentArgs, node: &LocalNode) -> NodeLock;

    /// Returns a new instance, and a task that runs beside the agent's loop.
    fn start(
        args: &AgentArgs,
        node: &LocalNode,
        database: View,
        probes: watch::Receiver<Probes>,
    ) -> (Self, impl Future<Output = Infallible>);

    /// Waits until the configurator needs another reconcile. Cancel-safe.
    async fn changed(&mut self) {
        pending().await
    }

    /// Returns the OVNChassisNode to apply, given the one in the cache. `is_synced` is false until
    /// the API server has responded.
    fn select_node(
        &mut self,
        cached: Option<&OVNChassisNode>,
        _is_synced: bool,
    ) -> Option<OVNChassisNode> {
        cached.cloned()
    }

    /// Does the work on the host that needs no OVNChassisNode.
    async fn sync_host(&mut self, _snapshot: &Snapshot, _now: Instant) {}

    /// Updates its state from the new observations. Returns false if these are out of date now,
    /// so that the reconcile has to start again.
    fn update(&mut self, inputs: &mut Inputs) -> bool;

    /// Whether the daemons must be probed every second.
    fn needs_frequent_probes(&self) -> bool {
        false
    }

    /// Returns additional problems for the condition `ChecksPassed`.
    fn find_problems(&self, _inputs: &Inputs) -> Vec<String> {
        Vec::new()
    }

    /// Returns the change to write and the status to report.
    fn decide(&mut self, inputs: &Inputs) -> Decision;

    /// Whether enough is known about the node to write its status.
    fn may_report(&self) -> bool {
        true
    }

    /// Prepares the host for a change that is about to be written.
    async fn prepare_write(&self, _change: &DatabaseChange) {}

    /// Handles a change that could not be written. Returns true if the next one leaves out the
    /// likely cause, so that it can be written at once.
    fn handle_failed_write(&mut self, _failed: &DatabaseChange, _error: &str) -> bool {
        false
    }
}

/// Manages the gateway flag beside daemons that somebody else starts and configures.
pub struct Sidecar;

impl Configurator for Sidecar {
    fn node_lock(args: &AgentArgs, node: &LocalNode) -> NodeLock {
        NodeLock::for_sidecar(node.state_dir.clone(), args.pod_uid.clone())
    }

    fn start(
        _args: &AgentArgs,
        _node: &LocalNode,
        _database: View,
        _probes: watch::Receiver<Probes>,
    ) -> (Self, impl Future<Output = Infallible>) {
        (Self, pending())
    }

    fn update(&mut self, inputs: &mut Inputs) -> bool {
        // An init container may have changed the flag while no agent was running.
        if inputs.applied.last_applied.is_none() {
            let status = &inputs.snapshot.chassis_node.status;
            inputs.applied.last_applied.clone_from(status);
        }
        true
    }

    fn find_problems(&self, inputs: &Inputs) -> Vec<String> {
        gateway_flag::find_problems(&inputs.snapshot, &inputs.applied)
    }

    fn decide(&mut self, inputs: &Inputs) -> Decision {
        if !inputs.snapshot.chassis_node.spec.external {
            let message =
                "the agent runs in your own pod, but the OVNChassis has no spec.externalPods";
            return decide(inputs, Plan::invalid(message.to_owned()));
        }
        decide(inputs, plan_gateway_flag(&inputs.snapshot, &inputs.applied))
    }
}
