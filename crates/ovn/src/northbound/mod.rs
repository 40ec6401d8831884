//! Gateway assignments in the Northbound database: indexing, priority changes and row removal.

#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
pub mod index;
mod journal;
mod pins;
mod plan;
pub mod priority;
mod routers;
mod topology;
pub mod view;

pub use index::GatewayIndex;
pub use journal::Journal;
pub use pins::fetch_pins;
pub use plan::{find_overtaking, plan_lowering, plan_restoration};
pub use priority::{Step, commit_steps};
pub use topology::{Address, Localnet, Topology};
pub use view::{Candidate, GatewayPort, GatewayView};

use std::time::Duration;

use ovn_chassis_ovsdb::{Client, Condition, Mutation, Operation};
use priority::{conflict_message, plan_marker_removal, plan_marker_transfer};
use view::CANDIDATE_TABLES;

use super::{OvnError, commit};

/// Removes a chassis from every port and HA chassis group in one transaction, and returns the
/// number of deleted rows.
///
/// Call this even if the view has no rows: the commit then confirms that there are none.
///
/// References are removed by UUID and rows are deleted by chassis name, which is safe against
/// concurrent writers:
///
/// - A row added after the view was taken is deleted while still referenced. The server aborts with
///   a referential integrity violation, and the caller retries.
/// - A row removed after the view was taken leaves nothing to delete.
/// - Rows of other chassis match neither the references nor the name.
///
/// `guards` are additional `wait` operations. If one fails, nothing is changed.
pub async fn commit_evacuation(
    client: &Client,
    view: &GatewayView,
    guards: &[Operation],
    timeout: Duration,
) -> Result<u64, OvnError> {
    let mut plan = guards.to_vec();
    // One operation per reference: a single mutation of all ports makes the server copy each row.
    for (parent, row) in &view.references {
        let (table, column) = if row.in_group {
            ("HA_Chassis_Group", "ha_chassis")
        } else {
            ("Logical_Router_Port", "gateway_chassis")
        };
        let removal = vec![Mutation::delete(column, row.row)];
        plan.push(Operation::mutate(
            table,
            vec![Condition::equals("_uuid", *parent)],
            removal,
        ));
    }

    // Cover both tables regardless of the view, so that a concurrently added row aborts the commit
    // instead of surviving it.
    for table in CANDIDATE_TABLES {
        plan.push(Operation::delete(
            table,
            vec![Condition::equals("chassis_name", view.chassis.as_str())],
        ));
    }
    plan.extend(plan_marker_transfer(view));
    plan.extend(plan_marker_removal(&view.chassis));
    plan.push(Operation::comment(format!(
        "ovn-chassis: evacuate {}",
        view.chassis
    )));

    commit(client, &plan, timeout, || conflict_message(&view.chassis)).await
}
