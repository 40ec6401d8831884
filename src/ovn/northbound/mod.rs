//! Northbound: which rows give a chassis gateway duties, which ports hang on them, and how they are taken away.

pub mod index;
pub mod priority;
mod questions;
pub mod view;

pub use index::GatewayIndex;
pub use priority::{Lowering, commit_lowering, commit_restoration, plan_lowering};
pub use questions::{PhysicalNetworks, fetch_networks, fetch_pins};
pub use view::{Candidate, GatewayPort, GatewayView};

use std::time::Duration;

use priority::{changed, plan_forgetting};
use view::CANDIDATES;

use super::{OvnError, commit};
use crate::ovsdb::{Client, Condition, Mutation, Operation};

/// Removes a chassis from every port and group that names it, in one transaction. Returns the number of deleted rows. Call it even if
/// the view shows no rows: the database then confirms that there are none.
///
/// The transaction removes the references from ports and groups, and deletes the rows by the chassis' id. What protects it from a
/// second writer:
/// - Somebody adds a row after we looked. It is deleted by the id and still referenced. So the server refuses the commit
///   ("referential integrity violation"), and the caller tries again.
/// - Somebody removes a row after we looked. There is nothing left to delete.
/// - Rows of other chassis match neither the references nor the id.
///
/// `guards` are `wait` operations on what else the decision relied on; if one does not hold, nothing is done.
pub async fn commit_evacuation(
    client: &Client,
    view: &GatewayView,
    guards: &[Operation],
    deadline: Duration,
) -> Result<u64, OvnError> {
    let mut plan = guards.to_vec();
    // One operation for each reference. A single one over all ports makes the server copy each of them.
    for (holder, row) in &view.references {
        let (table, column) = if row.in_group {
            ("HA_Chassis_Group", "ha_chassis")
        } else {
            ("Logical_Router_Port", "gateway_chassis")
        };
        let removal = vec![Mutation::delete(column, row.row)];
        plan.push(Operation::mutate(
            table,
            vec![Condition::equals("_uuid", *holder)],
            removal,
        ));
    }
    // Both tables even if we saw rows in one only: rows that appeared meanwhile must refuse the commit, not outlive it.
    for table in CANDIDATES {
        plan.push(Operation::delete(
            table,
            vec![Condition::equals("chassis_name", view.chassis.as_str())],
        ));
    }
    plan.extend(plan_forgetting(&view.chassis));
    plan.push(Operation::comment(format!(
        "ovn-chassis: evacuate {}",
        view.chassis
    )));
    commit(client, &plan, deadline, || changed(&view.chassis)).await
}
