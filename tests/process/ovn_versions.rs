//! Version skew between ovn-controller and northd.

use std::process::Command;

use test_support::central::Topology;
use test_support::daemon::run;
use test_support::world::{DEFAULT_TIMEOUT, World};

pub const CONDITION: &str = "VersionsCompatible";
pub const NODE: &str = "versions-a";

pub fn installed_version() -> String {
    let output = run(
        Command::new("ovn-controller").arg("--version"),
        DEFAULT_TIMEOUT,
    )
    .unwrap();
    output.split_whitespace().nth(1).unwrap().to_owned()
}

pub fn start_ovn_controller(world: &mut World) {
    let node = world.nodes.get_mut(NODE).unwrap();
    node.start_ovn_controller(&world.central);
}

/// Stops northd and writes the version of one that is newer than any node.
fn upgrade_northd(world: &mut World) {
    world.central.northd = None;
    world.central.sbctl(&[
        "set",
        "SB_Global",
        ".",
        "options:northd_internal_version=99.03.1-21.0.0-80.9",
    ]);
}

fn set_match_northd_version(world: &World) {
    let setting = ("ovn-match-northd-version", "true");
    world.node(NODE).set_external_ids(&[setting]);
}

#[test]
fn newer_northd_is_reported_but_ready() {
    let mut world = World::ready("skew", Topology::default(), &[NODE], &[]);
    let _vswitchd = world.node(NODE).start_vswitchd();
    start_ovn_controller(&mut world);
    world.wait_condition(CONDITION, "True", "Compatible");

    upgrade_northd(&mut world);
    let details = [&installed_version(), "99.03.1", NODE];
    world.wait_condition_message(CONDITION, "False", "OlderThanNorthd", &details);
    world.wait_condition("Ready", "True", "AllReady");

    set_match_northd_version(&world);
    world.wait_condition_message(CONDITION, "False", "NorthdVersionMismatch", &details);
}
