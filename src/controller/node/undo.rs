//! Remembers the chassis that did not claim the ports of a planned move. This module is pure.
//!
//! Such a chassis is no successor, so the ports go to the next one, or back to the node. If it is
//! the node itself, whose ports did not return, the node is parked again. The move is retried when
//! the request changes, or the health of that chassis.

use std::collections::BTreeMap;

use super::pace::CLAIM_TIMEOUT;
use crate::api::{FailedSuccessor, OVNChassisNode, Role};
use crate::model::ids::SystemId;
use crate::model::lists::{format_count, format_name_list, truncate_text};

/// The `maxItems` of `status.drain.failedSuccessors`.
const MAX_FAILURES: usize = 64;
const MAX_MESSAGE_BYTES: usize = 256;

/// The name of a chassis for messages, and a hash that changes with its health.
pub struct Description {
    pub name: String,
    pub health: String,
}

/// Returns the stored failures that still apply.
pub fn current_failures(
    node: &OVNChassisNode,
    describe: impl Fn(&SystemId) -> Description,
) -> Vec<FailedSuccessor> {
    // The removal of a label is never undone.
    if node.spec.role != Role::Gateway {
        return Vec::new();
    }
    let mut failures = node.drain().failed_successors.clone();
    failures.retain(|failure| {
        let health = describe(&SystemId::new(&failure.system_id)).health;
        failure.park == node.spec.park && failure.health == health
    });
    failures
}

/// Returns the new failures, given the ports that each chassis should have claimed.
pub fn new_failures(
    node: &OVNChassisNode,
    unclaimed: &BTreeMap<SystemId, Vec<String>>,
    describe: impl Fn(&SystemId) -> Description,
) -> Vec<FailedSuccessor> {
    if node.spec.role != Role::Gateway {
        return Vec::new();
    }

    let stored = &node.drain().failed_successors;
    let room = MAX_FAILURES.saturating_sub(stored.len());
    let new = unclaimed
        .iter()
        .filter(|(id, _)| find_failure(stored, id).is_none());
    let mut failures = Vec::new();
    for (id, ports) in new.take(room) {
        let Description { name, health } = describe(id);
        let message = format!(
            "{name}: did not claim {} within {}s ({})",
            format_count(ports.len(), "gateway port"),
            CLAIM_TIMEOUT.get().as_secs(),
            format_name_list(ports)
        );
        failures.push(FailedSuccessor {
            system_id: id.to_string(),
            message: truncate_text(&message, MAX_MESSAGE_BYTES),
            park: node.spec.park,
            health,
        });
    }
    failures
}

/// Returns why the ports of a chassis did not arrive, if it is among the `failures`.
pub fn find_failure<'a>(failures: &'a [FailedSuccessor], id: &SystemId) -> Option<&'a String> {
    let failure = failures.iter().find(|f| f.system_id == id.as_str())?;
    Some(&failure.message)
}
