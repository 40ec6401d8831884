//! What people most often get wrong on a node: it is named, with the way out, and stops nothing.
use std::net::TcpListener;

use serde_json::json;

use crate::fixture::{NODE, Stage};
use test_support::daemon::Program;
use test_support::until;
use test_support::world::SOON;

#[test]
fn a_mapped_bridge_without_a_port_and_a_southbound_out_of_reach_are_named_until_they_are_mended() {
    let stage = Stage::applied("agent-checks");
    let _vswitchd = stage.world.node(NODE).start_vswitchd();
    stage.wait_condition("ChecksPassed", "True/NothingFound");
    stage.specify(json!({"bridgeMappings": [{"physicalNetwork": "physnet1", "bridge": "br-ex"}]}));
    stage.wait_applied();
    let shown = stage.wait_condition("ChecksPassed", "False/ProblemsFound");
    assert!(
        shown.contains("ovs-vsctl add-port br-ex DEVICE") && shown.contains("physnet1"),
        "{shown}"
    );
    stage.wait_condition("Applied", "True");
    stage.wait_condition("OVSReady", "True");
    stage.world.node(NODE).vsctl(&[
        "add-port",
        "br-ex",
        "eth1",
        "--",
        "set",
        "interface",
        "eth1",
        "type=dummy",
    ]);
    stage.wait_condition("ChecksPassed", "True/NothingFound");

    // Nobody listens on a port that was free a moment ago.
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let remote = format!("tcp:127.0.0.1:{port}");
    stage.specify(json!({"ovnRemote": remote}));
    stage.wait_applied();
    let _controller = stage.start_ovn_controller();
    stage.wait_condition("ControllerReady", "False/NotConnected");
    let shown = stage.wait_condition("ChecksPassed", "False/ProblemsFound");
    assert!(
        shown.contains(&remote) && shown.contains("refused"),
        "{shown}"
    );
    stage.specify(json!({"ovnRemote": stage.world.central.southbound.addresses()}));
    stage.wait_condition("ChecksPassed", "True/NothingFound");
}

#[test]
fn a_kernel_module_that_is_missing_is_named() {
    if std::path::Path::new("/sys/module/openvswitch").exists() {
        println!("SKIPPED: this kernel has the module");
        return;
    }
    let stage = Stage::applied("agent-module");
    let node = stage.world.node(NODE);
    let _vswitchd = Program::new("ovs-vswitchd", "ovs-vswitchd", &node.folder)
        .arg(format!(
            "unix:{}",
            node.ovs_rundir.join("db.sock").display()
        ))
        .arg(format!(
            "--pidfile={}",
            node.ovs_rundir.join("ovs-vswitchd.pid").display()
        ))
        .arg(format!(
            "--unixctl={}",
            node.ovs_rundir.join("ovs-vswitchd.ctl").display()
        ))
        .env("OVS_RUNDIR", node.ovs_rundir.display().to_string())
        .start();
    node.vsctl(&["add-br", "br-int"]);
    let shown = stage.wait_condition("ChecksPassed", "False/ProblemsFound");
    assert!(shown.contains("modprobe openvswitch"), "{shown}");
}

#[test]
fn workloads_that_are_larger_than_the_tunnels_are_named() {
    let stage = Stage::applied("agent-mtu");
    let node = stage.world.node(NODE);
    let _vswitchd = node.start_vswitchd();
    // The loopback device has the tunnel address here.
    let text = std::fs::read_to_string("/sys/class/net/lo/mtu").unwrap();
    let largest: u32 = text.trim().parse().unwrap();
    stage.specify(json!({"encapCIDRs": ["127.0.0.0/8"]}));
    stage.wait_applied();
    let ids = [
        "external_ids:iface-id=vm",
        "external_ids:attached-mac=\"fa:16:3e:00:00:01\"",
    ];
    let mtu = |mtu: u32| format!("mtu_request={mtu}");
    let port = [
        "--may-exist",
        "add-br",
        "br-int",
        "--",
        "--may-exist",
        "add-port",
        "br-int",
        "tap1",
        "--",
        "set",
    ];
    let set = |request: &str| {
        node.vsctl(
            &[
                &port[..],
                &["interface", "tap1", "type=dummy", request],
                &ids,
            ]
            .concat(),
        )
    };
    set(&mtu(largest - 57));
    let shown = stage.wait_condition("ChecksPassed", "False/ProblemsFound");
    assert!(
        shown.contains("lo with the tunnel address 127.0.0.1"),
        "{shown}"
    );
    until("the workload to be counted", SOON, || {
        let found = stage.object()["status"]["workloads"].clone();
        if found == 1 {
            Ok(())
        } else {
            Err(found.to_string())
        }
    });
}
