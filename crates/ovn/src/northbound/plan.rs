//! Plans the priority changes that move gateway ports off a chassis, and back. Pure.
//!
//! The chassis gets the minimum priority. The successor is raised if necessary, so that it outranks
//! both the chassis and any ineligible candidate (one that lacks the port's physical network or is
//! about to go down itself).
//!
//! A plan is a list of independent [`Step`]s, which the caller may commit in any number of
//! transactions.

use std::collections::BTreeMap;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovsdb::Uuid;

use super::priority::{Change, MAX_PRIORITY, MIN_PRIORITY, Step};
use super::routers::{group_by_router, plan_unused_copies, restore_copies};
use super::view::{Candidate, GatewayPort, GatewayView};

/// Plans the priority changes that move gateway ports off a chassis. A row keeps its priority if
/// one of its ports has no eligible successor.
///
/// A row that was lowered changes again only for a port that the chassis hosts, even if another
/// chassis has raised it since. Two parked chassis would otherwise keep undoing each other's
/// changes.
///
/// `is_eligible` returns whether a candidate may host a port, or `None` if the candidate is not
/// registered, in which case OVN ignores it. `is_bound_here` returns whether the chassis currently
/// hosts a port.
pub fn plan_lowering(
    view: &GatewayView,
    is_eligible: impl Fn(&GatewayPort, &Candidate) -> Option<bool>,
    is_bound_here: impl Fn(&GatewayPort) -> bool,
) -> Vec<Step> {
    let chassis = &view.chassis;
    // By the chassis' row. `None` if the row has to keep its priority.
    let mut steps: BTreeMap<Uuid, Option<Step>> = BTreeMap::new();

    for port in &view.ports {
        let effective = port.effective();
        for list in port.candidate_lists() {
            let moves_port = list == effective && is_bound_here(port);
            let (own, others): (Vec<_>, Vec<_>) = list
                .into_iter()
                .partition(|candidate| candidate.chassis == *chassis);
            let Some(first) = own.first() else {
                continue;
            };
            if (first.is_lowered() || first.is_raised_from_minimum()) && !is_bound_here(port) {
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
            let Some(successor) = eligible.first() else {
                steps.insert(first.row, None);
                continue;
            };

            let Some(step) = steps.entry(first.row).or_insert(Some(Step::default())) else {
                continue;
            };
            let required = required_priority(first, &ineligible, is_bound_here(port));
            step.add(successor, successor.raised(required, chassis));
            for row in own {
                step.add(row, row.lowered());
            }
            if moves_port {
                step.ports.push(port.name.clone());
            }
        }
    }
    let steps = Vec::from_iter(steps.into_values().flatten());
    let copies = plan_unused_copies(view, &steps);
    group_by_router(view, steps.into_iter().chain(copies))
}

impl Step {
    /// Adds a change. Several ports can share a row, so the highest priority wins.
    fn add(&mut self, old: &Candidate, new: Candidate) {
        match self.changes.iter_mut().find(|c| c.old.row == old.row) {
            Some(change) if new.priority > change.new.priority => change.new = new,
            Some(_) => {}
            None => {
                let old = old.clone();
                self.changes.push(Change { old, new });
            }
        }
    }
}

/// The priority that a successor needs to outrank the lowered chassis and the `ineligible`
/// candidates, which are sorted by descending priority.
///
/// If the port is bound elsewhere, candidates above the chassis are ignored: one of them may be
/// hosting the port and should keep it.
fn required_priority(own: &Candidate, ineligible: &[&Candidate], is_bound_here: bool) -> i64 {
    let to_outrank = ineligible
        .iter()
        .map(|candidate| candidate.priority)
        .find(|priority| is_bound_here || *priority <= own.priority)
        .unwrap_or(MIN_PRIORITY);

    to_outrank.saturating_add(1).min(MAX_PRIORITY)
}

/// Plans the reversal of all changes that [`plan_lowering`] has made for a chassis.
///
/// `returns` tells whether a port is going to move, given its effective candidates as they are and
/// as they will be. Its step then includes the rows from [`find_overtaking`].
pub fn plan_restoration(
    view: &GatewayView,
    returns: impl Fn(&GatewayPort, &[Change]) -> bool,
) -> Vec<Step> {
    let chassis = &view.chassis;
    let copies = restore_copies(view);
    let restore = |row: &Candidate| {
        copies.get(&row.row).cloned().unwrap_or_else(|| Change {
            old: row.clone(),
            new: row.restored(chassis),
        })
    };
    let copied = copies.values().map(|change| &change.old);
    let rows = view.own.iter().chain(&view.raised).chain(copied);
    let mut remaining: BTreeMap<_, _> = rows.map(|row| (row.row, row)).collect();
    // By the chassis' row.
    let mut steps: BTreeMap<Uuid, Step> = BTreeMap::new();

    for port in &view.ports {
        let list = port.effective();
        let Some(own) = list.iter().find(|row| row.chassis == *chassis) else {
            continue;
        };
        let step = steps.entry(own.row).or_default();
        let rows = list.iter().filter_map(|row| remaining.remove(&row.row));
        step.changes.extend(rows.map(restore));

        let changes: Vec<_> = list.into_iter().map(restore).collect();
        if returns(port, &changes) {
            step.ports.push(port.name.clone());
            for change in find_overtaking(&changes, chassis) {
                step.add(&change.old, change.new.clone());
            }
        }
    }

    let others = remaining.into_values().map(|row| restore(row).into());
    group_by_router(view, steps.into_values().chain(others))
}

/// Returns the candidates that may get a port instead of `chassis` when its restoration undoes the
/// raise of the port's first candidate. `changes` has all of them, by descending priority.
pub fn find_overtaking<'a>(changes: &'a [Change], chassis: &SystemId) -> Vec<&'a Change> {
    let Some((first, others)) = changes.split_first() else {
        return Vec::new();
    };
    if first.new.priority >= first.old.priority {
        return Vec::new();
    }

    let is_own = |change: &&Change| change.new.chassis == *chassis;
    let (own, mut others): (Vec<_>, Vec<_>) = others.iter().partition(is_own);
    others.retain(|other| {
        let mut rivals = own.iter().chain([&first]);
        rivals.all(|rival| other.new.priority >= rival.new.priority)
    });
    others
}

#[cfg(test)]
mod tests;
