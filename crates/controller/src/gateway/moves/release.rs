//! The last step of a move: the old gateways remove what is left of the ports' flows. Pure.
//!
//! An ovn-controller can miss that it has lost a port, and then keeps answering for it. No database
//! shows that, so the agent of each old gateway has it recompute its flows, and reports when that
//! is done (`status.lifecycle.recomputeGeneration`).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ovn_chassis_api::ids::SystemId;

use super::claims::CLAIM_TIMEOUT;
use crate::gateway::cloud::{AssessedNode, Cloud};
use crate::gateway::sync_request::SyncRequest;
use crate::gateway::wait::time_until;

/// What the end of a move waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingRelease {
    /// The chassis whose agents have yet to be asked.
    pub needs_request: BTreeSet<SystemId>,
    /// The names of all nodes that are waited for.
    pub nodes: Vec<String>,
    pub time_left: Option<Duration>,
}

/// The gateways that ports have left.
#[derive(Clone, Debug, Default)]
pub struct Release {
    old_gateways: BTreeSet<SystemId>,
    sync_request: SyncRequest,
    first_checked_at: Option<Instant>,
}

impl Release {
    /// Records that ports are leaving these gateways.
    pub fn add(&mut self, ids: impl IntoIterator<Item = SystemId>) {
        for id in ids {
            self.old_gateways.insert(id);
            self.sync_request.invalidate();
            self.first_checked_at = None;
        }
    }

    /// Returns what is left to wait for. Call it only while no port is on its way.
    pub fn check(&mut self, cloud: &impl Cloud, now: Instant) -> Option<PendingRelease> {
        let since = *self.first_checked_at.get_or_insert(now);
        let mut pending = PendingRelease {
            time_left: time_until(since + CLAIM_TIMEOUT.get(), now),
            ..PendingRelease::default()
        };

        self.old_gateways.retain(|id| {
            let Some(node) = cloud.node(id).filter(|_| pending.time_left.is_some()) else {
                return false;
            };
            let needs_request = &mut pending.needs_request;
            let is_done = self
                .sync_request
                .check_recompute(id, &node.chassis_node, needs_request);
            if is_done || !(needs_request.contains(id) || is_awaited(&node)) {
                return false;
            }
            pending.nodes.push(node.name().to_owned());
            true
        });
        (!pending.nodes.is_empty()).then_some(pending)
    }
}

/// Whether the move waits for this gateway to recompute its flows. A failed gateway gets the
/// request, but is not waited for. One that is stopping is, because its next pod restores its
/// flows.
fn is_awaited(node: &AssessedNode) -> bool {
    let has_failed = node.chassis_node.lifecycle().placement.is_failing();
    node.health.follows_southbound() && !has_failed
}
