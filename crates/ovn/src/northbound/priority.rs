//! Lowers, raises and restores the priority of a gateway row.
//!
//! Unlike a deleted row, a lowered one keeps the BFD sessions up and can be undone. Each change
//! records the earlier priority as a marker in the row's `external_ids`, so any controller instance
//! can restore it.

use std::collections::BTreeMap;
use std::time::Duration;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovsdb::{Client, Condition, Datum, Mutation, Operation, Row, ValueError};

use super::view::{CANDIDATE_TABLES, Candidate, GatewayView, Markers, Raise};
use crate::{OvnError, commit};

/// The `external_ids` key that holds the original priority of a lowered row.
pub const ORIGINAL_PRIORITY_KEY: &str = "ovn-chassis-priority";
/// The `external_ids` key that names the chassis on whose behalf a row was raised.
pub const RAISED_FOR_KEY: &str = "ovn-chassis-raised-for";
/// The `external_ids` key that holds the old and new priority of a raised row, such as `1 to 4`.
pub const RAISED_KEY: &str = "ovn-chassis-raised";

/// The lowest `priority` that the Northbound schema allows.
pub const MIN_PRIORITY: i64 = 0;
pub(super) const MAX_PRIORITY: i64 = 32767;

impl Markers {
    /// Parses the markers of a row. Values that this module would not write are ignored.
    pub(super) fn parse(row: &Row) -> Result<Self, ValueError> {
        let original = row.map_entry("external_ids", ORIGINAL_PRIORITY_KEY)?;
        let raised = row.map_entry("external_ids", RAISED_KEY)?;
        let raised_for = row.map_entry("external_ids", RAISED_FOR_KEY)?;
        Ok(Self {
            original: original
                .and_then(parse_priority)
                .filter(|priority| *priority > MIN_PRIORITY),
            raise: raised.zip(raised_for).and_then(parse_raise),
        })
    }

    fn entries(&self) -> Vec<(&'static str, String)> {
        let mut entries = Vec::new();
        if let Some(original) = self.original {
            entries.push((ORIGINAL_PRIORITY_KEY, original.to_string()));
        }
        if let Some(raise) = &self.raise {
            entries.push((RAISED_KEY, format!("{} to {}", raise.from, raise.to)));
            entries.push((RAISED_FOR_KEY, raise.on_behalf_of.to_string()));
        }
        entries
    }

    /// The markers as entries of `external_ids`.
    pub fn to_datum(&self) -> Datum {
        let entries = self.entries();
        Datum::map(entries.iter().map(|(key, value)| (*key, value.as_str())))
    }
}

fn parse_priority(text: &str) -> Option<i64> {
    let number = text.parse().ok()?;
    let is_valid = (MIN_PRIORITY..=MAX_PRIORITY).contains(&number) && number.to_string() == text;
    is_valid.then_some(number)
}

fn parse_raise((priorities, chassis): (&str, &str)) -> Option<Raise> {
    let (from, to) = priorities.split_once(" to ")?;
    Some(Raise {
        on_behalf_of: SystemId::new(chassis),
        from: parse_priority(from)?,
        to: parse_priority(to)?,
    })
}

impl Candidate {
    /// Whether the row has the minimum priority because it was lowered.
    pub fn is_lowered(&self) -> bool {
        self.priority == MIN_PRIORITY && self.markers.original.is_some()
    }

    /// Whether the row had the minimum priority until it was raised, as the rows of a parked
    /// gateway have when it takes ports as a last resort.
    pub fn is_raised_from_minimum(&self) -> bool {
        self.raised_from() == Some(MIN_PRIORITY)
    }

    /// The priority that the row would have if it had not been lowered or raised.
    pub(super) fn usual_priority(&self) -> i64 {
        let earlier = self.markers.original.or(self.raised_from());
        earlier.unwrap_or(self.priority)
    }

    /// The earlier priority, if the current one is the result of raising the row.
    fn raised_from(&self) -> Option<i64> {
        let raise = self.markers.raise.as_ref()?;
        (raise.to == self.priority).then_some(raise.from)
    }

    pub(super) fn lowered(&self) -> Self {
        let mut row = self.clone();
        if self.is_raised_from_minimum() {
            // This undoes the raise. The row may have been lowered before that.
            row.markers.raise = None;
            row.markers.original.get_or_insert(self.priority);
        } else if self.priority > MIN_PRIORITY {
            row.markers.original = Some(self.priority);
        }
        row.priority = MIN_PRIORITY;
        row
    }

    pub(super) fn raised(&self, to: i64, on_behalf_of: &SystemId) -> Self {
        let mut row = self.clone();
        if to > self.priority {
            row.priority = to;
            row.markers.raise = Some(Raise {
                on_behalf_of: on_behalf_of.clone(),
                from: self.raised_from().unwrap_or(self.priority),
                to,
            });
        }
        row
    }

    /// Returns the row without the changes that were made for `chassis`. A priority that another
    /// client has set since is preserved, but the markers are removed in either case.
    pub(super) fn restored(&self, chassis: &SystemId) -> Self {
        let mut row = self.clone();
        let markers = &mut row.markers;

        if let Some(original) = markers.original.take_if(|_| self.chassis == *chassis) {
            match &mut markers.raise {
                // It stays raised, but from its original priority, to which it returns later.
                Some(raise) if self.is_raised_from_minimum() => {
                    row.priority = original.max(self.priority);
                    raise.from = original;
                    raise.to = row.priority;
                }
                _ if self.priority == MIN_PRIORITY => row.priority = original,
                _ => {}
            }
        }

        let is_for_chassis = |raise: &mut Raise| raise.on_behalf_of == *chassis;
        if let Some(raise) = markers.raise.take_if(is_for_chassis) {
            if row.priority == raise.to {
                row.priority = raise.from;
            } else if raise.from > MIN_PRIORITY && markers.original == Some(raise.to) {
                // It has since been lowered itself, and must not return to the raised priority.
                markers.original = Some(raise.from);
            }
        }
        row
    }
}

/// A row as it was observed, and as it should be. If both are equal, the row is only guarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub old: Candidate,
    pub new: Candidate,
}

impl Change {
    /// Whether it changes the row.
    pub fn is_effective(&self) -> bool {
        self.old != self.new
    }

    /// Builds a `wait` operation that fails if the row has changed since it was observed.
    ///
    /// The row is selected by UUID, because the server scans the table for any other condition.
    fn guard(&self) -> Operation {
        let old = &self.old;
        let mut conditions = old.as_condition();
        conditions.push(Condition::includes("external_ids", old.markers.to_datum()));
        let expected = Row::new()
            .with("chassis_name", old.chassis.as_str())
            .with("priority", old.priority);
        let columns = ["chassis_name", "priority"];
        Operation::guard(old.table(), conditions, &columns, vec![expected])
    }

    fn mutation(&self) -> Operation {
        let Self { old, new } = self;
        // An `insert` mutation does not overwrite an existing key, so delete it first.
        let mutations = vec![
            remove_markers(&[ORIGINAL_PRIORITY_KEY, RAISED_KEY, RAISED_FOR_KEY]),
            Mutation::insert("external_ids", new.markers.to_datum()),
            Mutation::add("priority", new.priority - old.priority),
        ];
        Operation::mutate(old.table(), old.as_condition(), mutations)
    }
}

/// The changes for one router, or for one list of candidates that several share.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Step {
    /// The ports that OVN will bind to another chassis. Empty if no traffic moves.
    pub ports: Vec<String>,
    /// The number of routers that those belong to.
    pub routers: usize,
    pub changes: Vec<Change>,
}

impl From<Change> for Step {
    fn from(change: Change) -> Self {
        Self {
            changes: vec![change],
            ..Self::default()
        }
    }
}

/// Builds the transaction for `steps`. A concurrent change to any of their rows aborts it.
fn plan_transaction(chassis: &SystemId, steps: &[Step]) -> Vec<Operation> {
    let changes = steps.iter().flat_map(|step| &step.changes);
    // The schema lets different lists share a row, which must be changed only once.
    let changes: BTreeMap<_, _> = changes.map(|change| (change.old.row, change)).collect();

    let mut plan: Vec<_> = changes.values().map(|change| change.guard()).collect();
    let effective = changes.values().filter(|change| change.is_effective());
    plan.extend(effective.map(|change| change.mutation()));
    plan.push(Operation::comment(format!(
        "ovn-chassis: change priorities for {chassis}"
    )));
    plan
}

/// Commits some of the steps that were planned for a chassis.
///
/// # Errors
///
/// Fails with a conflict, and changes nothing, if one of the rows has changed since it was read.
pub async fn commit_steps(
    client: &Client,
    chassis: &SystemId,
    steps: &[Step],
    timeout: Duration,
) -> Result<(), OvnError> {
    let plan = plan_transaction(chassis, steps);
    commit(client, &plan, timeout, || conflict_message(chassis)).await?;
    Ok(())
}

/// The error message for a transaction that a concurrent change aborted.
pub(super) fn conflict_message(chassis: &SystemId) -> String {
    format!("gateway rows of chassis {chassis} or its successors changed concurrently")
}

fn is_raised_for(chassis: &SystemId) -> Condition {
    let marker = Datum::map([(RAISED_FOR_KEY, chassis.as_str())]);
    Condition::includes("external_ids", marker)
}

fn remove_markers(keys: &[&str]) -> Mutation {
    Mutation::delete("external_ids", Datum::set(keys.iter().copied()))
}

/// Attributes the raise of each parked successor to that gateway itself. Without the markers, its
/// restoration would take the raised priority for another client's change, and keep it.
pub(super) fn plan_marker_transfer(view: &GatewayView) -> impl Iterator<Item = Operation> {
    let is_parked = |row: &&Candidate| row.markers.original.is_some();
    let rows = view.raised.iter().filter(is_parked);
    rows.filter(|row| row.is_raised_from_minimum()).map(|row| {
        let mut conditions = row.as_condition();
        conditions.push(is_raised_for(&view.chassis));
        let marker = Datum::map([(RAISED_FOR_KEY, row.chassis.as_str())]);
        let mutations = vec![
            remove_markers(&[RAISED_FOR_KEY]),
            Mutation::insert("external_ids", marker),
        ];
        Operation::mutate(row.table(), conditions, mutations)
    })
}

/// Removes the markers from rows that were raised on behalf of a chassis. The priorities are left
/// as they are, so that ports do not move a second time after a drain.
pub(super) fn plan_marker_removal(chassis: &SystemId) -> [Operation; 2] {
    CANDIDATE_TABLES.map(|table| {
        let removal = remove_markers(&[RAISED_KEY, RAISED_FOR_KEY]);
        Operation::mutate(table, vec![is_raised_for(chassis)], vec![removal])
    })
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::valid("9", Some(9))]
    #[case::word("high", None)]
    #[case::minimum("0", None)]
    #[case::negative("-3", None)]
    #[case::leading_zero("09", None)]
    #[case::out_of_range("32768", None)]
    fn ignores_foreign_markers(#[case] text: &str, #[case] original: Option<i64>) {
        let entries = [
            (ORIGINAL_PRIORITY_KEY, text),
            (RAISED_KEY, text),
            (RAISED_FOR_KEY, "gw1"),
        ];
        let row = Row::new().with("external_ids", Datum::map(entries));
        let raise = None;
        assert_eq!(Markers::parse(&row).unwrap(), Markers { original, raise });
    }

    #[test]
    fn reads_the_markers_of_each_release() {
        for stored in test_support::releases::stored("gateway-chassis.json") {
            let mut markers = Vec::new();
            for row in stored.json().as_array().unwrap() {
                let row = Row::parse(row.clone()).unwrap();
                let parsed = Markers::parse(&row).unwrap();
                assert_eq!(Some(&parsed.to_datum()), row.get("external_ids"));
                markers.push(parsed);
            }

            assert!(markers.iter().any(|row| row.original == Some(30)));
            assert!(markers.iter().any(|row| row.raise.is_some()));
        }
    }
}
