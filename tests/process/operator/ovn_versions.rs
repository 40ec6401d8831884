//! Version skew between the operator's image and a running ovn-controller.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;
use test_support::central::Topology;
use test_support::daemon::DaemonCommand;
use test_support::world::World;

use crate::ovn_versions::{CONDITION, NODE, installed_version, start_ovn_controller};

/// Restarts the agent as if its image had this OVN version.
fn set_image_version(world: &mut World, version: &str) {
    let stub = world.dir.join("ovn-controller");
    let script = format!("#!/bin/sh\necho ovn-controller {version}\n");
    std::fs::write(&stub, script).unwrap();
    std::fs::set_permissions(stub, Permissions::from_mode(0o755)).unwrap();
    let path = format!(
        "{}:{}",
        world.dir.path().display(),
        std::env::var("PATH").unwrap()
    );

    let agent = world.node_mut(NODE).agent.as_mut().unwrap();
    agent.kill();
    agent.command.environment.push(("PATH".into(), path));
    agent.respawn();
}

/// The agent runs in the `ovs` pod, which may be upgraded long after the `ovn-controller` pod.
#[test]
fn partial_upgrade_is_no_downgrade() {
    let mut world =
        World::ready_with_operator("controller-first", Topology::default(), &[NODE], &[]);
    set_image_version(&mut world, "21.06.0");
    world.wait_condition_message(CONDITION, "False", "OlderThanNorthd", &["21.06.0"]);

    let _vswitchd = world.node(NODE).start_vswitchd();
    start_ovn_controller(&mut world);
    world.wait_condition(CONDITION, "True", "Compatible");
}

#[test]
fn pending_downgrade_is_reported() {
    let mut world = World::with_operator("downgrade", Topology::default());
    world.create_chassis(json!({}));
    world.add_node(NODE, true, false);
    world.node_mut(NODE).database.kill();
    let node = world.node(NODE);
    let _previous_database = DaemonCommand::new("previous", "ovsdb-server", &node.dir)
        .arg(node.dir.join("conf.db").display().to_string())
        .args(["--remote=punix:db.sock", "--pidfile"])
        .env("OVS_RUNDIR", node.ovs_rundir.display().to_string())
        .start();
    world.start_controller(&[], &[]);
    world.start_agent(NODE);
    set_image_version(&mut world, "21.06.0");
    let installed = installed_version();
    world.wait_condition_message(
        CONDITION,
        "False",
        "OlderThanNorthd",
        &["21.06.0", &installed],
    );

    // The previous installation's ovn-controller answers on its control socket.
    start_ovn_controller(&mut world);
    let change = format!("from {installed} to 21.06.0");
    world.wait_condition_message(CONDITION, "False", "DowngradePending", &[&change, NODE]);
}
