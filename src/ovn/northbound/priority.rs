//! Moving gateway duties by priority: the chassis goes below the others, its rows stay where they are.
//!
//! Deleting the active row makes the new active one start from nothing; lowering it first lets the new one take over
//! while the old one still works. What the priority was stands in the row's `external_ids`, put there by the same
//! transaction, so that whoever comes next can give it back. A chassis goes to the lowest priority there is. The one that
//! is to take over has to stand above it and above those that must not have the port (they do not reach its physical
//! network, or are on their way down themselves): where it does not, it goes up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::view::{CANDIDATES, Candidate, GatewayPort, GatewayView};
use crate::model::ids::SystemId;
use crate::ovn::{OvnError, commit};
use crate::ovsdb::{Client, Condition, Datum, Mutation, Operation, Row, Uuid};

/// Key of `external_ids` under which a lowered row carries the priority it had.
pub const ORIGINAL: &str = "ovn-chassis-priority";
/// On the row of another chassis that was raised: for which chassis, and from where to where, as `1 to 4`.
pub const RAISED_FOR: &str = "ovn-chassis-raised-for";
pub const RAISED: &str = "ovn-chassis-raised";
const LOWEST: i64 = 0;
/// The schema allows no more.
const HIGHEST: i64 = 32767;

/// Which rows get which priority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lowering {
    pub chassis: SystemId,
    /// The rows of the chassis as they were seen, those that are low already too.
    pub own: Vec<Candidate>,
    /// Rows of the chassis that stay as they are: a port that nobody can take is better off here.
    pub kept: BTreeSet<Uuid>,
    /// Rows of others that take over, each with its next priority: the one it has where it stands high enough.
    pub others: Vec<(Candidate, i64)>,
}

/// Plans how gateway ports move from a chassis to others by priority. None if the order is right as it is.
///
/// `may_take`: Some(true) if the candidate may get the port, Some(false) if it must not, None if it is not registered, which OVN
/// ignores. `is_here`: whether the chassis carries the port now.
pub fn plan_lowering(
    view: &GatewayView,
    may_take: impl Fn(&GatewayPort, &Candidate) -> Option<bool>,
    is_here: impl Fn(&GatewayPort) -> bool,
) -> Option<Lowering> {
    let chassis = &view.chassis;
    let mut kept = BTreeSet::new();
    let mut next_ones: BTreeMap<Uuid, (Candidate, i64)> = BTreeMap::new();
    for (port, list) in view
        .ports
        .iter()
        .flat_map(|port| port.lists().map(|list| (port, list)))
    {
        let (own, others): (Vec<_>, Vec<_>) = list
            .into_iter()
            .partition(|candidate| candidate.chassis == *chassis);
        if own.is_empty() {
            continue;
        }
        let (able, unable): (Vec<_>, Vec<_>) = others
            .into_iter()
            .filter_map(|c| Some((c, may_take(port, c)?)))
            .partition(|(_, may)| *may);
        // The first able candidate takes over, so it must stand above every candidate that must not get the port. Exception: another
        // chassis carries the port. A candidate above ours may be the one that does, and keeps it.
        let (is_ours, own_priority) = (
            is_here(port),
            own.iter().map(|candidate| candidate.priority).max(),
        );
        let in_the_way = unable
            .iter()
            .map(|(c, _)| c.priority)
            .find(|other| is_ours || Some(*other) <= own_priority);
        match able.first() {
            Some((next, _)) => {
                let above = in_the_way.unwrap_or(LOWEST).saturating_add(1).min(HIGHEST);
                // A row can stand for several ports.
                let (_, to) = next_ones
                    .entry(next.row)
                    .or_insert_with(|| ((*next).clone(), next.priority));
                *to = above.max(*to);
            }
            None if !unable.is_empty() => kept.extend(own.iter().map(|candidate| candidate.row)),
            None => {}
        }
    }
    let others = next_ones.into_values().collect();
    let lowering = Lowering {
        chassis: chassis.clone(),
        own: view.own.clone(),
        kept,
        others,
    };
    let is_change = lowering.lowered().next().is_some() || lowering.raised().next().is_some();
    (is_change && !lowering.others.is_empty()).then_some(lowering)
}

/// What it means that a transaction was refused.
pub(super) fn changed(chassis: &SystemId) -> String {
    format!("gateway rows of chassis {chassis} or of those that stand in for it changed meanwhile")
}

fn of_chassis(chassis: &SystemId) -> Condition {
    Condition::equals("chassis_name", chassis.as_str())
}

fn carries(key: &str, value: &str) -> Condition {
    Condition::includes("external_ids", Datum::map([(key, value)]))
}

fn without(keys: &[&str]) -> Mutation {
    Mutation::delete("external_ids", Datum::set(keys.iter().copied()))
}

/// Writes notes in place of older ones.
fn note(notes: &[(&str, &str)]) -> Vec<Mutation> {
    let keys: Vec<&str> = notes.iter().map(|(key, _)| *key).collect();
    // An insert leaves an older value of the same key alone, so that one goes first.
    vec![
        without(&keys),
        Mutation::insert("external_ids", Datum::map(notes.iter().copied())),
    ]
}

impl Lowering {
    /// Those of the chassis that go down.
    fn lowered(&self) -> impl Iterator<Item = &Candidate> {
        self.own
            .iter()
            .filter(|row| row.priority != LOWEST && !self.kept.contains(&row.row))
    }

    /// Those of the others that go up.
    pub fn raised(&self) -> impl Iterator<Item = &(Candidate, i64)> {
        self.others.iter().filter(|(row, to)| row.priority != *to)
    }

    /// The transaction. It holds only for what was seen: another writer's change in between refuses it.
    pub fn operations(&self) -> Vec<Operation> {
        let mut plan = Vec::new();
        for table in CANDIDATES {
            let own = self.own.iter().filter(|row| row.table() == table);
            let seen = own
                .map(|row| {
                    Row::new()
                        .with("_uuid", row.row)
                        .with("priority", row.priority)
                })
                .collect();
            plan.push(Operation::guard(
                table,
                vec![of_chassis(&self.chassis)],
                &["_uuid", "priority"],
                seen,
            ));
        }
        for (other, _) in &self.others {
            let seen = Row::new()
                .with("chassis_name", other.chassis.as_str())
                .with("priority", other.priority);
            plan.push(Operation::guard(
                other.table(),
                other.as_condition(),
                &["chassis_name", "priority"],
                vec![seen],
            ));
        }
        // Row by row: the server finds a row by its UUID at once, and scans the table for any other condition.
        let mut set = |row: &Candidate, to: i64, notes: &[(&str, &str)]| {
            let changes = [
                note(notes),
                vec![Mutation::add("priority", to - row.priority)],
            ]
            .concat();
            plan.push(Operation::mutate(row.table(), row.as_condition(), changes));
        };
        self.lowered()
            .for_each(|row| set(row, LOWEST, &[(ORIGINAL, &row.priority.to_string())]));
        for (other, to) in self.raised() {
            set(
                other,
                *to,
                &[
                    (RAISED, &format!("{} to {to}", other.priority)),
                    (RAISED_FOR, self.chassis.as_str()),
                ],
            );
        }
        plan.push(Operation::comment(format!(
            "ovn-chassis: priority of {} goes below the others'",
            self.chassis
        )));
        plan
    }
}

/// Puts a chassis below the others.
pub async fn commit_lowering(
    client: &Client,
    lowering: &Lowering,
    deadline: Duration,
) -> Result<(), OvnError> {
    commit(client, &lowering.operations(), deadline, || {
        changed(&lowering.chassis)
    })
    .await
    .map(|_| ())
}

/// The priority in a note of [`ORIGINAL`]. A value that is no priority as we write it is none of ours.
pub(super) fn parse_original(text: &str) -> Option<i64> {
    text.parse()
        .ok()
        .filter(|number: &i64| *number > LOWEST && number.to_string() == text)
}

/// From where to where a row was raised, in a note of [`RAISED`].
pub(super) fn parse_raised(text: &str) -> Option<(i64, i64)> {
    let (from, to) = text.split_once(" to ")?;
    Some((from.parse().ok()?, to.parse().ok()?))
}

/// What a restoration has to give back.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Originals {
    /// By table: the priorities that rows of the chassis had.
    pub lowered: BTreeSet<(&'static str, i64)>,
    /// By table: from where to where rows of others were raised.
    pub raised: BTreeSet<(&'static str, i64, i64)>,
}

/// Gives the priorities back that [`Lowering`] changed, where a row still has the one that was set; somebody's later choice
/// stands. The notes go in either case.
fn plan_restoration(chassis: &SystemId, originals: &Originals) -> Vec<Operation> {
    let mut plan = Vec::new();
    for (table, original) in &originals.lowered {
        let text = original.to_string();
        let rows = vec![of_chassis(chassis), carries(ORIGINAL, &text)];
        let untouched = [rows.clone(), vec![Condition::equals("priority", LOWEST)]].concat();
        plan.push(Operation::update(
            table,
            untouched,
            Row::new().with("priority", *original),
        ));
        plan.push(Operation::mutate(table, rows, vec![without(&[ORIGINAL])]));
    }
    for (table, from, to) in &originals.raised {
        let change = format!("{from} to {to}");
        let rows = |more| {
            vec![
                carries(RAISED_FOR, chassis.as_str()),
                carries(RAISED, &change),
                more,
            ]
        };
        plan.push(Operation::update(
            table,
            rows(Condition::equals("priority", *to)),
            Row::new().with("priority", *from),
        ));
        if *from > LOWEST {
            // Lowered itself since then, it would come back to where it was raised to.
            let is_lowered = carries(ORIGINAL, &to.to_string());
            plan.push(Operation::mutate(
                table,
                rows(is_lowered),
                note(&[(ORIGINAL, &from.to_string())]),
            ));
        }
    }
    plan.extend(plan_forgetting(chassis));
    plan.push(Operation::comment(format!(
        "ovn-chassis: priority of {chassis} is what it was"
    )));
    plan
}

/// Gives back what a lowering took. Nothing to do is success.
pub async fn commit_restoration(
    client: &Client,
    chassis: &SystemId,
    originals: &Originals,
    deadline: Duration,
) -> Result<(), OvnError> {
    client
        .transact(&plan_restoration(chassis, originals), deadline)
        .await?;
    Ok(())
}

/// Takes the notes off the rows of others that were raised for a chassis which is out for good: the one that took over
/// keeps what it has, so that nothing moves twice.
pub(super) fn plan_forgetting(chassis: &SystemId) -> [Operation; 2] {
    let raised = || vec![carries(RAISED_FOR, chassis.as_str())];
    CANDIDATES.map(|table| Operation::mutate(table, raised(), vec![without(&[RAISED, RAISED_FOR])]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ovn::northbound::view::tests::view;
    use rstest::rstest;
    use serde_json::json;

    /// `gw1` to `gw3` are registered, and so is `poor`, which must not have a port.
    fn may_take(_: &GatewayPort, candidate: &Candidate) -> Option<bool> {
        match candidate.chassis.as_str() {
            "gw1" | "gw2" | "gw3" => Some(true),
            "poor" => Some(false),
            _ => None,
        }
    }

    /// Which priorities change.
    fn plan(ports: &[&str], is_here: impl Fn(&GatewayPort) -> bool) -> String {
        let Some(lowering) = plan_lowering(&view(ports), may_take, is_here) else {
            return "nothing".to_owned();
        };
        let changes = lowering
            .lowered()
            .map(|row| (row, LOWEST))
            .chain(lowering.raised().map(|(row, to)| (row, *to)));
        let say =
            |(row, to): (&Candidate, i64)| format!("{} {} to {to}", row.chassis, row.priority);
        changes.map(say).collect::<Vec<_>>().join(", ")
    }

    #[rstest]
    #[case::below_the_others_whatever_they_have(&["gw1 9, gw2 3", "gw1 2, gw2 7, gw3 1"], "gw1 2 to 0, gw1 9 to 0")]
    #[case::one_of_the_lowest_goes_up(&["group gw1 1, gw2 0, gw3 0"], "gw1 1 to 0, gw2 0 to 1")]
    #[case::a_tie_is_broken(&["gw1 0, gw2 0"], "gw2 0 to 1")]
    #[case::a_dead_one_above_does_not_count(&["gw1 5, dead 9, gw3 0"], "gw1 5 to 0, gw3 0 to 1")]
    #[case::only_a_dead_one_is_left(&["gw1 5, dead 9"], "nothing")]
    #[case::field21_above_those_that_must_not(&["gw1 3, poor 2, gw3 1"], "gw1 3 to 0, gw3 1 to 3")]
    #[case::field21_done_once(&["gw1 0, poor 2, gw3 3"], "nothing")]
    #[case::field21_who_was_raised_went_away(&["gw1 0, poor 2, gw3 1"], "gw3 1 to 3")]
    #[case::field21_only_the_unable_could_have_it(&["gw1 3, poor 2"], "nothing")]
    #[case::field21_while_others_go(&["gw1 3, poor 2", "gw1 3, gw2 2"], "gw1 3 to 0")]
    #[case::field21_while_others_went(&["gw1 3, poor 2", "gw1 0, gw2 2"], "nothing")]
    #[case::one_group_behind_many_ports_and_both_tables_on_one(
        &["group gw1 4, gw2 0", "group gw1 4, gw2 0", "group gw1 4, gw2 0; gw1 4, gw3 6"],
        "gw1 4 to 0, gw1 4 to 0, gw2 0 to 1",
    )]
    #[case::right_as_it_is(&["gw1 0, gw2 3, gw3 0"], "nothing")]
    #[case::nobody_else(&["gw1 3"], "nothing")]
    #[case::no_ports(&[], "nothing")]
    fn a_chassis_goes_below_those_that_can_take_over(
        #[case] ports: &[&str],
        #[case] written: &str,
    ) {
        assert_eq!(plan(ports, |_| true), written);
    }

    #[test]
    fn who_has_a_port_keeps_it_when_another_candidate_goes() {
        // The pods of `poor` are being replaced, so it must not get a port; the first one it has.
        let plan = |ports: [&str; 2]| plan(&ports, |port| port.name == "lrp-1");
        assert_eq!(
            plan(["poor 3, gw1 2, gw3 1", "gw1 9, gw2 3"]),
            "gw1 2 to 0, gw1 9 to 0"
        );
        assert_eq!(
            plan(["poor 3, gw1 0, gw3 1", "gw1 0, gw2 3"]),
            "nothing",
            "done once"
        );
    }

    #[test]
    fn the_transaction_holds_only_for_what_was_seen_and_leaves_a_row_alone_that_nobody_can_take_over()
     {
        let lowering = plan_lowering(&view(&["gw1 3, poor 2", "gw1 3, gw2 0"]), may_take, |_| {
            true
        })
        .unwrap();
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
    fn a_note_that_is_no_priority_of_ours_is_none() {
        assert_eq!(parse_original("9"), Some(9));
        for text in ["high", "", "0", "-3", "09"] {
            assert_eq!(parse_original(text), None, "{text:?}");
        }
        assert_eq!(parse_raised("1 to 4"), Some((1, 4)));
        assert_eq!(parse_raised("high"), None);
    }

    #[test]
    fn a_restoration_gives_back_only_what_still_has_the_priority_that_was_set() {
        let table = "HA_Chassis";
        let originals = Originals {
            lowered: [(table, 5), (table, 7)].into(),
            raised: [(table, 0, 1), (table, 1, 4)].into(),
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
