//! Smoke tests for the test harness: its servers work, and its fault injection has an effect.

use std::process::Command;
use std::time::Duration;

use serde_json::json;
use test_support::central::{Central, Topology};
use test_support::control_plane::ControlPlane;
use test_support::daemon::run;
use test_support::kube_api::NODE;
use test_support::node::SimNode;
use test_support::proxy::ProxyMode;
use test_support::scratch::ScratchDir;
use test_support::world::DEFAULT_TIMEOUT;
use test_support::{Mode, poll_until, poll_until_true};

const NBCTL_TIMEOUT: Duration = Duration::from_secs(3);

#[test]
fn api_server_serves_kubectl() {
    let control_plane = ControlPlane::start("smoke-cp", &[]);
    let node = json!({"metadata": {"name": "smoke-a"}});
    control_plane.admin.create(NODE, "", node);

    let output = control_plane.kubectl(&["get", "nodes", "-o", "name"]);
    assert_eq!(output.unwrap().trim(), "node/smoke-a");
}

#[test]
fn raft_survives_leader_crash() {
    let directory = ScratchDir::new("smoke-raft");
    let mut central = Central::start(Topology::raft().with_relay(), directory.path());
    let mut node = SimNode::start("n1", directory.join("n1"), Mode::Sidecar);
    let relay_port = central.relay.as_ref().unwrap().proxy.port;
    node.vsctl(&[
        "set",
        "open_vswitch",
        ".",
        "external_ids:system-id=one",
        "external_ids:hostname=n1",
        "external_ids:ovn-encap-type=geneve",
        "external_ids:ovn-encap-ip=127.0.0.1",
        &format!("external_ids:ovn-remote=ssl:127.0.0.1:{relay_port}"),
    ]);
    node.start_ovn_controller(&central);
    poll_until(
        "the chassis to register through the relay",
        DEFAULT_TIMEOUT,
        || {
            let names = central.chassis_names();
            if names == ["one"] {
                Ok(())
            } else {
                Err(format!("{names:?}"))
            }
        },
    );

    let old_leader = central.southbound.leader();
    central.southbound.members[old_leader].daemon.kill();
    assert_ne!(central.southbound.leader(), old_leader);

    central.southbound.members[old_leader].daemon.respawn();
    assert_eq!(central.chassis_names(), ["one"]);
    node.stop_ovn_controller();
}

/// Returns whether the Northbound database answers through its proxy.
fn is_northbound_reachable(central: &Central) -> bool {
    let mut command = Command::new("ovn-nbctl");
    command
        .args(central.client.ovs_arguments())
        .arg(format!("--db={}", central.northbound.addresses()))
        .args(["--timeout=1", "get-connection"]);
    run(&mut command, NBCTL_TIMEOUT).is_ok()
}

#[test]
fn proxy_interrupts_and_recovers() {
    let directory = ScratchDir::new("smoke-proxy");
    let central = Central::start(Topology::default().without_northd(), directory.path());
    assert!(is_northbound_reachable(&central));

    for mode in [ProxyMode::Cut, ProxyMode::Stalled] {
        central.northbound.set_proxy_mode(mode);
        assert!(!is_northbound_reachable(&central), "{mode:?}");

        central.northbound.set_proxy_mode(ProxyMode::Open);
        poll_until_true(
            "the database to be reachable again",
            DEFAULT_TIMEOUT,
            || is_northbound_reachable(&central),
        );
    }
}
