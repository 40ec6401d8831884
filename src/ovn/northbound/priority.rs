//! Moves gateway ports off a chassis by lowering its priority, without deleting its rows.
//!
//! Deleting the active row makes the successor start from scratch. Lowering the priority first lets
//! the successor take over while the old chassis still forwards. The same transaction records the
//! original priority as a marker in the row's `external_ids`, so any controller instance can
//! restore it.
//!
//! The chassis gets the minimum priority. The successor is raised if necessary, so that it outranks
//! both the chassis and any ineligible candidate (one that lacks the port's physical network or is
//! about to go down itself).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::view::{CANDIDATE_TABLES, Candidate, GatewayPort, GatewayView};
use crate::model::ids::SystemId;
use crate::ovn::{OvnError, commit};
use crate::ovsdb::{Client, Condition, Datum, Mutation, Operation, Row, Uuid};

/// The `external_ids` key that holds the original priority of a lowered row.
pub const ORIGINAL_PRIORITY_KEY: &str = "ovn-chassis-priority";
/// The `external_ids` key that names the chassis on whose behalf a row was raised.
pub const RAISED_FOR_KEY: &str = "ovn-chassis-raised-for";
/// The `external_ids` key that holds the old and new priority of a raised row, such as `1 to 4`.
pub const RAISED_KEY: &str = "ovn-chassis-raised";

// The range of `priority` in the Northbound schema.
const MIN_PRIORITY: i64 = 0;
const MAX_PRIORITY: i64 = 32767;

/// The priority changes that move gateway ports off a chassis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lowering {
    pub chassis: SystemId,
    /// All observed rows of the chassis, including those that already have the minimum priority.
    pub own: Vec<Candidate>,
    /// Rows that keep their priority because only ineligible candidates could take the port.
    pub kept: BTreeSet<Uuid>,
    /// The successors' rows with their target priority, which may equal the current one.
    pub others: Vec<(Candidate, i64)>,
}

/// Plans the priority changes that move gateway ports off a chassis. Returns `None` if no change is
/// needed or possible.
///
/// `is_eligible` returns whether a candidate may host a port, or `None` if the candidate is not
/// registered, in which case OVN ignores it. `is_bound_here` returns whether the chassis currently
/// hosts a port.
pub fn plan_lowering(
    view: &GatewayView,
    is_eligible: impl Fn(&GatewayPort, &Candidate) -> Option<bool>,
    is_bound_here: impl Fn(&GatewayPort) -> bool,
) -> Option<Lowering> {
    let chassis = &view.chassis;
    let mut kept = BTreeSet::new();
    let mut successors: BTreeMap<Uuid, (Candidate, i64)> = BTreeMap::new();

    for port in &view.ports {
        for list in port.candidate_lists() {
            let (own, others): (Vec<_>, Vec<_>) = list
                .into_iter()
                .partition(|candidate| candidate.chassis == *chassis);
            if own.is_empty() {
                continue;
            }

            let mut eligible = Vec::new();
            let mut ineligible = Vec::new();
            for candidate in others {
                match is_eligible(port, candidate) {
                    Some(true) => eligible.push(candidate),
                    Some(false) => ineligible.push(candidate),
                    None => {}
                }
            }

            let required = required_priority(&own, &ineligible, is_bound_here(port));
            if let Some(&successor) = eligible.first() {
                // Several ports can share a row, so the highest requirement wins.
                let (_, target) = successors
                    .entry(successor.row)
                    .or_insert_with(|| (successor.clone(), successor.priority));
                *target = required.max(*target);
            } else if !ineligible.is_empty() {
                kept.extend(own.iter().map(|candidate| candidate.row));
            }
        }
    }

    let lowering = Lowering {
        chassis: chassis.clone(),
        own: view.own.clone(),
        kept,
        others: successors.into_values().collect(),
    };
    let has_changes = lowering.first_change().is_some();
    (has_changes && !lowering.others.is_empty()).then_some(lowering)
}

/// The priority that a successor needs to outrank the lowered chassis and the `ineligible`
/// candidates, which are sorted by descending priority.
///
/// If the port is bound elsewhere, candidates above the chassis are ignored: one of them may be
/// hosting the port and should keep it.
fn required_priority(own: &[&Candidate], ineligible: &[&Candidate], is_bound_here: bool) -> i64 {
    let own_priority = own.iter().map(|candidate| candidate.priority).max();
    let to_outrank = ineligible
        .iter()
        .map(|candidate| candidate.priority)
        .find(|priority| is_bound_here || Some(*priority) <= own_priority)
        .unwrap_or(MIN_PRIORITY);

    to_outrank.saturating_add(1).min(MAX_PRIORITY)
}

/// The error message for a transaction that a concurrent change aborted.
pub(super) fn conflict_message(chassis: &SystemId) -> String {
    format!("gateway rows of chassis {chassis} or its successors changed concurrently")
}

fn names_chassis(chassis: &SystemId) -> Condition {
    Condition::equals("chassis_name", chassis.as_str())
}

fn has_marker(key: &str, value: &str) -> Condition {
    Condition::includes("external_ids", Datum::map([(key, value)]))
}

fn remove_markers(keys: &[&str]) -> Mutation {
    Mutation::delete("external_ids", Datum::set(keys.iter().copied()))
}

/// Sets markers in `external_ids`, replacing existing values.
fn set_markers(markers: &[(&str, &str)]) -> Vec<Mutation> {
    let keys: Vec<&str> = markers.iter().map(|(key, _)| *key).collect();
    // An `insert` mutation does not overwrite an existing key, so delete it first.
    vec![
        remove_markers(&keys),
        Mutation::insert("external_ids", Datum::map(markers.iter().copied())),
    ]
}

/// Changes a row's priority and sets markers on it.
///
/// The row is selected by UUID, because the server scans the table for any other condition.
fn set_priority(row: &Candidate, priority: i64, markers: &[(&str, &str)]) -> Operation {
    let mut mutations = set_markers(markers);
    mutations.push(Mutation::add("priority", priority - row.priority));
    Operation::mutate(row.table(), row.as_condition(), mutations)
}

/// Sets a row to the minimum priority.
fn lower(row: &Candidate) -> Operation {
    let priority = row.priority.to_string();
    let marker = [(ORIGINAL_PRIORITY_KEY, priority.as_str())];
    if !row.is_raised_from_minimum() {
        return set_priority(row, MIN_PRIORITY, &marker);
    }

    // This undoes the raise. If the row was lowered before that, `insert` keeps the original
    // priority that was recorded then.
    let mutations = vec![
        remove_markers(&[RAISED_KEY, RAISED_FOR_KEY]),
        Mutation::insert("external_ids", Datum::map(marker)),
        Mutation::add("priority", MIN_PRIORITY - row.priority),
    ];
    Operation::mutate(row.table(), row.as_condition(), mutations)
}

impl Candidate {
    /// Whether the row had the minimum priority until it was raised, as the rows of a parked
    /// gateway have when it takes ports as a last resort.
    pub(super) fn is_raised_from_minimum(&self) -> bool {
        self.raised_from == Some(MIN_PRIORITY)
    }
}

impl Lowering {
    /// One of the rows that the transaction changes.
    pub fn first_change(&self) -> Option<&Candidate> {
        let raised = self.raised().map(|(row, _)| row);
        self.lowered().chain(raised).next()
    }

    /// The rows of the chassis whose priority is lowered.
    fn lowered(&self) -> impl Iterator<Item = &Candidate> {
        self.own
            .iter()
            .filter(|row| row.priority != MIN_PRIORITY && !self.kept.contains(&row.row))
    }

    /// The successors' rows whose priority is raised, with the new priority.
    pub fn raised(&self) -> impl Iterator<Item = &(Candidate, i64)> {
        self.others.iter().filter(|(row, to)| row.priority != *to)
    }

    /// Builds `wait` operations that fail if the rows have changed since they were observed.
    fn guards(&self) -> Vec<Operation> {
        let mut plan = Vec::new();
        for table in CANDIDATE_TABLES {
            let own = self.own.iter().filter(|row| row.table() == table);
            let expected = own
                .map(|row| {
                    Row::new()
                        .with("_uuid", row.row)
                        .with("priority", row.priority)
                })
                .collect();
            plan.push(Operation::guard(
                table,
                vec![names_chassis(&self.chassis)],
                &["_uuid", "priority"],
                expected,
            ));
        }
        for (other, _) in &self.others {
            let expected = Row::new()
                .with("chassis_name", other.chassis.as_str())
                .with("priority", other.priority);
            plan.push(Operation::guard(
                other.table(),
                other.as_condition(),
                &["chassis_name", "priority"],
                vec![expected],
            ));
        }
        plan
    }

    /// Builds the transaction. A concurrent change to any of the rows aborts it.
    pub fn operations(&self) -> Vec<Operation> {
        let mut plan = self.guards();

        plan.extend(self.lowered().map(lower));
        for (row, target) in self.raised() {
            let change = format!("{} to {target}", row.raised_from.unwrap_or(row.priority));
            let markers = [
                (RAISED_KEY, change.as_str()),
                (RAISED_FOR_KEY, self.chassis.as_str()),
            ];
            plan.push(set_priority(row, *target, &markers));
        }

        plan.push(Operation::comment(format!(
            "ovn-chassis: lower priority of {}",
            self.chassis
        )));
        plan
    }
}

/// Commits the planned priority changes.
pub async fn commit_lowering(
    client: &Client,
    lowering: &Lowering,
    timeout: Duration,
) -> Result<(), OvnError> {
    let plan = lowering.operations();
    commit(client, &plan, timeout, || {
        conflict_message(&lowering.chassis)
    })
    .await?;
    Ok(())
}

/// Parses an [`ORIGINAL_PRIORITY_KEY`] marker. Rejects values that this module would not write.
pub(super) fn parse_original(text: &str) -> Option<i64> {
    text.parse()
        .ok()
        .filter(|number: &i64| *number > MIN_PRIORITY && number.to_string() == text)
}

/// Parses a [`RAISED_KEY`] marker into the old and new priority.
pub(super) fn parse_raised(text: &str) -> Option<(i64, i64)> {
    let (from, to) = text.split_once(" to ")?;
    Some((from.parse().ok()?, to.parse().ok()?))
}

/// The priorities to restore after a [`Lowering`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Originals {
    /// The table and original priority of the chassis' lowered rows.
    pub lowered: BTreeSet<(&'static str, i64)>,
    /// The table, original priority and current priority of those among them that were raised
    /// afterwards, on behalf of another chassis.
    pub lowered_then_raised: BTreeSet<(&'static str, i64, i64)>,
    /// The table, original priority and new priority of the successors' raised rows.
    pub raised: BTreeSet<(&'static str, i64, i64)>,
}

/// Plans the reversal of a [`Lowering`]. A priority that another client has changed since is
/// preserved. The markers are removed in either case.
fn plan_restoration(chassis: &SystemId, originals: &Originals) -> Vec<Operation> {
    let mut plan = Vec::new();
    // Such a row stays raised, but from its original priority, to which it returns later.
    for (table, original, current) in &originals.lowered_then_raised {
        let rows = vec![
            names_chassis(chassis),
            has_marker(ORIGINAL_PRIORITY_KEY, &original.to_string()),
            has_marker(RAISED_KEY, &format!("{MIN_PRIORITY} to {current}")),
            Condition::equals("priority", *current),
        ];
        let target = original.max(current);
        let mut mutations = set_markers(&[(RAISED_KEY, &format!("{original} to {target}"))]);
        mutations.push(Mutation::add("priority", target - current));
        plan.push(Operation::mutate(table, rows, mutations));
    }

    for (table, original) in &originals.lowered {
        let text = original.to_string();
        let rows = vec![
            names_chassis(chassis),
            has_marker(ORIGINAL_PRIORITY_KEY, &text),
        ];
        let untouched = [
            rows.clone(),
            vec![Condition::equals("priority", MIN_PRIORITY)],
        ]
        .concat();
        plan.push(Operation::update(
            table,
            untouched,
            Row::new().with("priority", *original),
        ));
        plan.push(Operation::mutate(
            table,
            rows,
            vec![remove_markers(&[ORIGINAL_PRIORITY_KEY])],
        ));
    }

    for (table, from, to) in &originals.raised {
        let change = format!("{from} to {to}");
        let raised_rows = vec![
            has_marker(RAISED_FOR_KEY, chassis.as_str()),
            has_marker(RAISED_KEY, &change),
        ];
        let untouched = [
            raised_rows.clone(),
            vec![Condition::equals("priority", *to)],
        ]
        .concat();
        plan.push(Operation::update(
            table,
            untouched,
            Row::new().with("priority", *from),
        ));
        if *from > MIN_PRIORITY {
            // If the row has since been lowered itself, its marker holds the raised priority.
            // Correct it, or that priority would be restored later.
            let lowered_since = [
                raised_rows,
                vec![has_marker(ORIGINAL_PRIORITY_KEY, &to.to_string())],
            ]
            .concat();
            plan.push(Operation::mutate(
                table,
                lowered_since,
                set_markers(&[(ORIGINAL_PRIORITY_KEY, &from.to_string())]),
            ));
        }
    }

    plan.extend(plan_marker_removal(chassis));
    plan.push(Operation::comment(format!(
        "ovn-chassis: restore priority of {chassis}"
    )));
    plan
}

/// Restores the priorities that a [`Lowering`] changed. Idempotent.
pub async fn commit_restoration(
    client: &Client,
    chassis: &SystemId,
    originals: &Originals,
    timeout: Duration,
) -> Result<(), OvnError> {
    client
        .transact(&plan_restoration(chassis, originals), timeout)
        .await?;
    Ok(())
}

/// Attributes the raise of each parked successor to that gateway itself. Without the markers, its
/// restoration would take the raised priority for another client's change, and keep it.
pub(super) fn plan_marker_transfer(view: &GatewayView) -> impl Iterator<Item = Operation> {
    view.parked_successors.iter().map(|row| {
        let mut conditions = row.as_condition();
        conditions.push(has_marker(RAISED_FOR_KEY, view.chassis.as_str()));
        let mutations = set_markers(&[(RAISED_FOR_KEY, row.chassis.as_str())]);
        Operation::mutate(row.table(), conditions, mutations)
    })
}

/// Removes the markers from rows that were raised on behalf of a chassis. The priorities are left
/// as they are, so that ports do not move a second time after an evacuation.
pub(super) fn plan_marker_removal(chassis: &SystemId) -> [Operation; 2] {
    CANDIDATE_TABLES.map(|table| {
        let raised_rows = vec![has_marker(RAISED_FOR_KEY, chassis.as_str())];
        Operation::mutate(
            table,
            raised_rows,
            vec![remove_markers(&[RAISED_KEY, RAISED_FOR_KEY])],
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ovn::northbound::view::tests::view;
    use rstest::rstest;
    use serde_json::json;

    /// `gw1` to `gw3` are eligible, `busy` is ineligible, and any other chassis is unregistered.
    fn is_eligible(_: &GatewayPort, candidate: &Candidate) -> Option<bool> {
        match candidate.chassis.as_str() {
            "gw1" | "gw2" | "gw3" => Some(true),
            "busy" => Some(false),
            _ => None,
        }
    }

    /// Formats the planned priority changes.
    fn plan(ports: &[&str], is_bound_here: impl Fn(&GatewayPort) -> bool) -> String {
        let Some(lowering) = plan_lowering(&view(ports), is_eligible, is_bound_here) else {
            return "nothing".to_owned();
        };
        let changes = lowering
            .lowered()
            .map(|row| (row, MIN_PRIORITY))
            .chain(lowering.raised().map(|(row, to)| (row, *to)));
        changes
            .map(|(row, to)| format!("{} {} to {to}", row.chassis, row.priority))
            .collect::<Vec<_>>()
            .join(", ")
    }

    #[rstest]
    #[case::lowers_every_row(&["gw1 9, gw2 3", "gw1 2, gw2 7, gw3 1"], "gw1 2 to 0, gw1 9 to 0")]
    #[case::raises_one_successor(&["group gw1 1, gw2 0, gw3 0"], "gw1 1 to 0, gw2 0 to 1")]
    #[case::breaks_tie(&["gw1 0, gw2 0"], "gw2 0 to 1")]
    #[case::ignores_unregistered(&["gw1 5, dead 9, gw3 0"], "gw1 5 to 0, gw3 0 to 1")]
    #[case::only_unregistered(&["gw1 5, dead 9"], "nothing")]
    #[case::outranks_ineligible(&["gw1 3, busy 2, gw3 1"], "gw1 3 to 0, gw3 1 to 3")]
    #[case::idempotent(&["gw1 0, busy 2, gw3 3"], "nothing")]
    #[case::successor_removed(&["gw1 0, busy 2, gw3 1"], "gw3 1 to 3")]
    #[case::only_ineligible(&["gw1 3, busy 2"], "nothing")]
    #[case::partly_movable(&["gw1 3, busy 2", "gw1 3, gw2 2"], "gw1 3 to 0")]
    #[case::partly_moved(&["gw1 3, busy 2", "gw1 0, gw2 2"], "nothing")]
    #[case::shared_group_and_both_tables(
        &["group gw1 4, gw2 0", "group gw1 4, gw2 0", "group gw1 4, gw2 0; gw1 4, gw3 6"],
        "gw1 4 to 0, gw1 4 to 0, gw2 0 to 1",
    )]
    #[case::already_lowest(&["gw1 0, gw2 3, gw3 0"], "nothing")]
    #[case::no_other_candidate(&["gw1 3"], "nothing")]
    #[case::no_ports(&[], "nothing")]
    fn plans_priority_changes(#[case] ports: &[&str], #[case] expected: &str) {
        assert_eq!(plan(ports, |_| true), expected);
    }

    #[test]
    fn active_chassis_keeps_its_port() {
        // `busy` is ineligible because its pods are being replaced, but it hosts the first port.
        fn is_bound_here(port: &GatewayPort) -> bool {
            port.name == "lrp-1"
        }

        assert_eq!(
            plan(&["busy 3, gw1 2, gw3 1", "gw1 9, gw2 3"], is_bound_here),
            "gw1 2 to 0, gw1 9 to 0"
        );
        assert_eq!(
            plan(&["busy 3, gw1 0, gw3 1", "gw1 0, gw2 3"], is_bound_here),
            "nothing",
            "idempotent"
        );
    }

    #[test]
    fn guards_rows_and_skips_unmovable() {
        let view = view(&["gw1 3, busy 2", "gw1 3, gw2 0"]);
        let lowering = plan_lowering(&view, is_eligible, |_| true).unwrap();

        let operations = lowering.operations();
        let names: Vec<&str> = operations.iter().map(Operation::name).collect();
        assert_eq!(
            names,
            ["wait", "wait", "wait", "mutate", "mutate", "comment"]
        );
        assert_eq!(
            json!(operations[3])["where"],
            json!(lowering.own[1].as_condition())
        );
    }

    #[test]
    fn rejects_foreign_markers() {
        assert_eq!(parse_original("9"), Some(9));
        for text in ["high", "", "0", "-3", "09"] {
            assert_eq!(parse_original(text), None, "{text:?}");
        }
        assert_eq!(parse_raised("1 to 4"), Some((1, 4)));
        assert_eq!(parse_raised("high"), None);
    }

    #[test]
    fn restores_only_untouched_rows() {
        let table = "HA_Chassis";
        let originals = Originals {
            lowered: [(table, 5), (table, 7)].into(),
            raised: [(table, 0, 1), (table, 1, 4)].into(),
            ..Originals::default()
        };
        let plan = plan_restoration(&"gw1".into(), &originals);
        let updates: Vec<_> = plan
            .iter()
            .filter(|operation| operation.name() == "update")
            .collect();
        assert_eq!(updates.len(), 4, "one for each original");
        for update in updates {
            assert!(
                json!(update)["where"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .any(|c| c[0] == "priority"),
                "{update:?}"
            );
        }
    }
}
