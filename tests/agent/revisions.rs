//! The agent verifies new settings against real daemons, and reverts those that break the node.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use crate::fixture::{Fixture, NODE};
use test_support::central::Topology;
use test_support::daemon::{Daemon, DaemonCommand, run};
use test_support::world::DEFAULT_TIMEOUT;
use test_support::{poll_until, scratch};

/// Starts the daemons, and waits until they serve a workload.
fn start_workload(fixture: &mut Fixture) -> Daemon {
    let world = &mut fixture.world;
    let node = world.nodes.get_mut(NODE).unwrap();
    let vswitchd = node.start_vswitchd();
    node.start_ovn_controller(&world.central);

    fixture.vsctl(
        "--may-exist add-br br-int -- add-port br-int p1 -- set interface p1 type=dummy \
         external_ids:iface-id=p1",
    );
    let central = &fixture.world.central;
    central.nbctl(&["ls-add", "sw", "--", "lsp-add", "sw", "p1"]);
    wait_for_port(fixture);
    vswitchd
}

fn wait_for_port(fixture: &Fixture) {
    poll_until("the port to be up", DEFAULT_TIMEOUT, || {
        let state = fixture.world.central.nbctl(&["lsp-get-up", "p1"]);
        if state.trim() == "up" {
            Ok(())
        } else {
            Err(state)
        }
    });
}

#[track_caller]
fn wait_for_state(fixture: &Fixture, state: &str) -> Value {
    poll_until(state, DEFAULT_TIMEOUT, || {
        let revision = fixture.chassis_node()["status"]["revision"].take();
        if revision["state"] == state {
            Ok(revision)
        } else {
            Err(format!("{revision}\n{}", fixture.agent_log()))
        }
    })
}

/// Kills the agent, and starts it again with this kubeconfig.
fn restart_agent(fixture: &mut Fixture, kubeconfig: &str) {
    let node = fixture.world.node_mut(NODE);
    let agent = node.agent.as_mut().unwrap();
    agent.kill();
    fs::write(node.dir.join("agent.kubeconfig"), kubeconfig).unwrap();
    agent.respawn();
}

#[test]
fn new_agent_reverts_without_api_server() {
    let mut fixture = Fixture::applied_with_northd("agent-revert");
    let _vswitchd = start_workload(&mut fixture);
    let good = fixture.world.central.southbound.addresses();
    let path = fixture.world.node(NODE).dir.join("agent.kubeconfig");
    let kubeconfig = fs::read_to_string(path).unwrap();

    fixture.patch_spec(json!({"ovnRemote": "ssl:127.0.0.1:1", "gateway": true}));
    fixture.wait_applied();
    let unreachable = kubeconfig.replace(&fixture.world.control_plane.url, "https://127.0.0.1:1");
    restart_agent(&mut fixture, &unreachable);
    let node = fixture.world.node(NODE);
    node.wait_external_id("ovn-remote", &good);
    assert_eq!(node.external_id("ovn-cms-options"), "enable-chassis-as-gw");
    assert_eq!(
        fixture.chassis_node()["status"]["revision"]["state"],
        "Verifying"
    );

    restart_agent(&mut fixture, &kubeconfig);
    wait_for_state(&fixture, "Failed");
    let condition = fixture.wait_condition("Applied", "False/Reverted");
    let change = format!("ovnRemote: {good} -> ssl:127.0.0.1:1");
    assert!(condition.contains(&change), "{condition}");

    // A drain does not wait for the correction.
    fixture.patch_spec(json!({"gateway": false}));
    fixture.wait_applied();
    assert_eq!(fixture.world.node(NODE).external_id("ovn-cms-options"), "");
}

/// Starts a cluster with one member. Returns the server and its address.
fn start_empty_southbound(fixture: &Fixture) -> (Daemon, String) {
    let directory = &fixture.world.node(NODE).dir;
    let file = directory.join("empty.db").display().to_string();
    let raft = format!("tcp:127.0.0.1:{}", scratch::free_port());
    let schema = "/usr/share/ovn/ovn-sb.ovsschema";
    let mut tool = Command::new("ovsdb-tool");
    tool.args(["create-cluster", &file, schema, &raft]);
    run(&mut tool, DEFAULT_TIMEOUT).unwrap();

    let port = scratch::free_port();
    let server = DaemonCommand::new("empty", "ovsdb-server", directory)
        .arg(file)
        .arg(format!("--remote=ptcp:{port}:127.0.0.1"))
        .path_arg("--unixctl", &directory.join("empty.ctl"))
        .start();
    let address = format!("tcp:127.0.0.1:{port}");

    // ovn-controller 23.03 crashes on a database without an SB_Global row.
    poll_until("the empty database", DEFAULT_TIMEOUT, || {
        let mut sbctl = Command::new("ovn-sbctl");
        sbctl.args(["--db", &address, "init"]);
        run(&mut sbctl, DEFAULT_TIMEOUT)
    });
    (server, address)
}

/// The empty cluster has a lower Raft index, so `ovn-controller` would reject it by itself.
#[test]
fn reverts_empty_southbound() {
    let mut fixture = Fixture::applied_with_central("agent-empty", Topology::raft());
    let _vswitchd = start_workload(&mut fixture);
    let good = fixture.world.central.southbound.addresses();
    let (_server, empty) = start_empty_southbound(&fixture);

    fixture.patch_spec(json!({"ovnRemote": empty}));
    let revision = wait_for_state(&fixture, "Failed");
    let message = revision["message"].as_str().unwrap();
    assert!(message.contains("OpenFlow rules fell"), "{message}");
    assert_eq!(fixture.world.node(NODE).external_id("ovn-remote"), good);

    fixture.patch_spec(json!({"ovnRemote": good, "remoteProbeIntervalMs": 30000}));
    wait_for_state(&fixture, "Verified");
    fixture.wait_condition("Applied", "True/Applied");
}
