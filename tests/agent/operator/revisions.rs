//! The agent verifies new settings against real daemons, and reverts those that break the node.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::fixture::applied_node_with;
use crate::fixture::{Fixture, NODE};
use test_support::binaries;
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

    fixture.vsctl("--may-exist add-br br-int");
    fixture.world.central.nbctl(&["ls-add", "sw"]);
    plug(fixture, "p1");
    vswitchd
}

/// Adds a workload whose port requests the node by its hostname, as those of Neutron do.
fn plug(fixture: &Fixture, port: &str) {
    fixture.world.central.nbctl(&["lsp-add", "sw", port]);
    request_chassis(fixture, port, NODE);
    fixture.vsctl(&format!(
        "add-port br-int {port} -- set interface {port} type=dummy external_ids:iface-id={port}"
    ));
    wait_for_port(fixture, port, "up");
}

fn request_chassis(fixture: &Fixture, port: &str, hostname: &str) {
    let option = format!("requested-chassis={hostname}");
    let central = &fixture.world.central;
    central.nbctl(&["lsp-set-options", port, &option]);
}

#[track_caller]
fn wait_for_port(fixture: &Fixture, port: &str, expected: &str) {
    poll_until(&format!("{port} to be {expected}"), DEFAULT_TIMEOUT, || {
        let state = fixture.world.central.nbctl(&["lsp-get-up", port]);
        if state.trim() == expected {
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
    let mut fixture = applied_node_with("agent-revert", Topology::default());
    let _vswitchd = start_workload(&mut fixture);
    let good = fixture.world.central.southbound.addresses();
    let path = fixture.world.node(NODE).dir.join("agent.kubeconfig");
    let kubeconfig = fs::read_to_string(path).unwrap();

    fixture.patch_spec(json!({"ovnRemote": "ssl:127.0.0.1:1", "gatewayFlag": true}));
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
    fixture.patch_spec(json!({"gatewayFlag": false}));
    fixture.wait_applied();
    assert_eq!(fixture.world.node(NODE).external_id("ovn-cms-options"), "");
}

/// Starts a cluster with one member. Returns the server and its address.
fn start_empty_southbound(fixture: &Fixture) -> (Daemon, String) {
    let directory = &fixture.world.node(NODE).dir;
    let file = directory.join("empty.db").display().to_string();
    let raft = format!("tcp:127.0.0.1:{}", scratch::free_port());
    let schema = &binaries::schema("ovn-sb");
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
    let mut fixture = applied_node_with("agent-empty", Topology::raft());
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

#[test]
fn reverts_hostname_that_unbinds_workloads() {
    let mut fixture = applied_node_with("agent-hostname", Topology::default());
    let _vswitchd = start_workload(&mut fixture);
    plug(&fixture, "deleted");
    // This port keeps most of the flows on the node.
    plug(&fixture, "pinned");
    request_chassis(&fixture, "pinned", "id-a");
    fixture.vsctl("set open_vswitch . other_config:max-idle=20000");

    fixture.patch_spec(json!({
        "hostnameTemplate": "{nodeName}.wrong",
        "otherConfig": {"max-idle": "30000"},
        "overwriteSettings": true,
    }));
    wait_for_port(&fixture, "p1", "down");
    // This binding never returns, which must not hide that the revert helps.
    fixture.world.central.nbctl(&["lsp-del", "deleted"]);

    let revision = wait_for_state(&fixture, "Failed");
    let message = revision["message"].as_str().unwrap();
    assert!(message.contains("removed the binding"), "{message}");
    assert!(message.contains("hostnameTemplate: unset ->"), "{message}");

    wait_for_port(&fixture, "p1", "up");
    assert_eq!(fixture.world.node(NODE).external_id("hostname"), NODE);
    let max_idle = fixture.vsctl("get open_vswitch . other_config:max-idle");
    assert_eq!(max_idle.trim(), r#""20000""#);
}

#[test]
fn workloads_may_leave_during_verification() {
    let mut fixture = applied_node_with("agent-leave", Topology::default());
    let _vswitchd = start_workload(&mut fixture);
    for port in ["unplugged", "migrated", "crashed"] {
        plug(&fixture, port);
    }

    fixture.patch_spec(json!({"availabilityZones": ["az-1"]}));
    fixture.wait_applied();
    fixture.vsctl("del-port unplugged");

    request_chassis(&fixture, "migrated", "node-b");
    wait_for_port(&fixture, "migrated", "down");
    fixture.vsctl("del-port migrated");

    // The row stays, but Open vSwitch has no device for it any more.
    fixture.vsctl("set interface crashed type=dpdk");
    wait_for_port(&fixture, "crashed", "down");

    wait_for_state(&fixture, "Verified");
    let log = fixture.agent_log();
    assert!(!log.contains("reverted"), "{log}");
}
