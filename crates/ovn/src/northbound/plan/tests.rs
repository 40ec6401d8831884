use rstest::rstest;

use super::*;
use crate::northbound::fixtures::{apply, view};

/// `gw1` to `gw3` are eligible, `busy` is ineligible, and any other chassis is unregistered.
fn is_eligible(_: &GatewayPort, candidate: &Candidate) -> Option<bool> {
    match candidate.chassis.as_str() {
        "gw1" | "gw2" | "gw3" => Some(true),
        "busy" => Some(false),
        _ => None,
    }
}

/// Formats steps as `PORTS: CHANGES; ...`.
fn format_steps(steps: &[Step]) -> String {
    let mut lines = Vec::new();
    for step in steps {
        let mut changes = Vec::new();
        for Change { old, new } in step.changes.iter().filter(|change| change.is_effective()) {
            changes.push(format!(
                "{} {} to {}",
                old.chassis, old.priority, new.priority
            ));
        }
        changes.sort();
        lines.push(format!("{}: {}", step.ports.join(" "), changes.join(", ")));
    }
    lines.join("; ")
}

#[rstest]
#[case::one_step_per_list(
    &["gw1 9, gw2 3", "gw1 2, gw2 7, gw3 1"],
    "lrp-0: gw1 9 to 0; lrp-1: gw1 2 to 0",
)]
#[case::raises_one_successor(&["group gw1 1, gw2 0, gw3 0"], "lrp-0: gw1 1 to 0, gw2 0 to 1")]
#[case::breaks_tie(&["gw1 0, gw2 0"], "lrp-0: gw2 0 to 1")]
#[case::ignores_unregistered(&["gw1 5, dead 9, gw3 0"], "lrp-0: gw1 5 to 0, gw3 0 to 1")]
#[case::only_unregistered(&["gw1 5, dead 9"], "")]
#[case::outranks_ineligible(&["gw1 3, busy 2, gw3 1"], "lrp-0: gw1 3 to 0, gw3 1 to 3")]
#[case::idempotent(&["gw1 0, busy 2, gw3 3"], "")]
#[case::successor_removed(&["gw1 0, busy 2, gw3 1"], "lrp-0: gw3 1 to 3")]
#[case::only_ineligible(&["gw1 3, busy 2"], "")]
#[case::partly_movable(&["gw1 3, busy 2", "gw1 3, gw2 2"], "lrp-1: gw1 3 to 0")]
#[case::partly_moved(&["gw1 3, busy 2", "gw1 0, gw2 2"], "")]
#[case::shared_group_and_both_tables(
    &["group gw1 4, gw2 0", "group gw1 4, gw2 0", "group gw1 4, gw2 0; gw1 4, gw3 6"],
    ": gw1 4 to 0; lrp-0 lrp-1 lrp-2: gw1 4 to 0, gw2 0 to 1",
)]
#[case::already_lowest(&["gw1 0, gw2 3, gw3 0"], "")]
#[case::no_other_candidate(&["gw1 3"], "")]
#[case::no_ports(&[], "")]
fn plans_lowering(#[case] ports: &[&str], #[case] expected: &str) {
    let steps = plan_lowering(&view(ports), is_eligible, |_| true);
    assert_eq!(format_steps(&steps), expected);
}

#[rstest]
#[case::first(&["busy 3, gw1 2, gw3 1", "gw1 9, gw2 3"], ": gw1 2 to 0; lrp-1: gw1 9 to 0")]
#[case::again(&["busy 3, gw1 0, gw3 1", "gw1 0, gw2 3"], "")]
fn active_chassis_keeps_its_port(#[case] ports: &[&str], #[case] expected: &str) {
    // `busy` is ineligible because its pods are being replaced, but it hosts the first port.
    let steps = plan_lowering(&view(ports), is_eligible, |port| port.name == "lrp-1");
    assert_eq!(format_steps(&steps), expected);
}

#[test]
fn restoration_reverses_lowering_in_steps() {
    let original = view(&["gw1 9, gw2 0", "gw1 3, busy 2, gw3 1", "gw2 5, gw1 4"]);
    let mut view = original.clone();
    let lowering = plan_lowering(&view, is_eligible, |_| true);
    apply(&mut view, &lowering);

    let steps = plan_restoration(&view, |port, _| port.name != "lrp-2");
    assert_eq!(
        format_steps(&steps),
        ": gw1 0 to 4; lrp-0: gw1 0 to 9, gw2 1 to 0; lrp-1: gw1 0 to 3, gw3 3 to 1"
    );
    for step in steps {
        apply(&mut view, &[step]);
    }
    assert_eq!(view, original);
    assert_eq!(plan_restoration(&view, |_, _| true), []);
}

#[rstest]
#[case::outranked("gw1 9, busy 5, gw2 1", &["gw1", "gw2"])]
#[case::above_the_chassis("busy 9, gw1 5, gw2 1", &["busy", "gw1", "gw2"])]
#[case::above_the_successor("busy 9, gw2 5, gw1 1", &["busy", "gw1", "gw2"])]
fn restoration_includes_the_candidate_that_gets_the_port(
    #[case] spec: &str,
    #[case] expected: &[&str],
) {
    let mut view = view(&[spec]);
    let lowering = plan_lowering(&view, is_eligible, |_| true);
    apply(&mut view, &lowering);

    let steps = plan_restoration(&view, |_, _| true);
    let rows = steps[0].changes.iter().map(|change| &change.old);
    let mut chassis = Vec::from_iter(rows.map(|row| row.chassis.as_str()));
    chassis.sort();
    assert_eq!(chassis, expected);
}

#[test]
fn restoration_keeps_foreign_priorities() {
    let mut view = view(&["gw1 9, gw2 0"]);
    let mut lowering = plan_lowering(&view, is_eligible, |_| true);
    for change in &mut lowering[0].changes {
        change.new.priority += 20;
    }
    apply(&mut view, &lowering);

    let steps = plan_restoration(&view, |_, _| false);
    assert_eq!(format_steps(&steps), ": gw1 20 to 20, gw2 21 to 21");
    apply(&mut view, &steps);
    assert_eq!(plan_restoration(&view, |_, _| false), []);
}
