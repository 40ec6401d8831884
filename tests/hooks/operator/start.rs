//! Entrypoints: the first start, stale files, schema conversion, broken images and crashes.

use std::os::unix::fs::PermissionsExt;

use nix::sys::signal::Signal;
use test_support::binaries;
use test_support::daemon::CommandError;

use super::pod::RESTART_IN_PLACE;
use crate::node::{CONTROLLER, Node, OVSDB, VSWITCHD, kill_process, wait_until};

#[test]
fn first_start_waits_for_settings() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut datapath = pod.start(VSWITCHD);
    let mut controller = pod.start(CONTROLLER);
    let _database = pod.start(OVSDB);
    wait_until("the database responds", || pod.ready(OVSDB).code == 0);
    let probe = pod.ready(VSWITCHD);
    assert_eq!(probe.code, 1);
    assert!(
        probe.text.contains("waits for the node's settings"),
        "{}",
        probe.text
    );
    node.vsctl("--no-wait set open_vswitch . external_ids:system-id=id-1");
    for container in [&datapath, &controller] {
        container.wait_for_next_run("the settings are incomplete");
    }
    assert_eq!([node.pid(VSWITCHD), node.pid(CONTROLLER)], [None, None]);
    node.configure("unix:/nonexistent");
    pod.wait_until_ready(VSWITCHD);
    pod.wait_until_ready(CONTROLLER);
    assert!(datapath.is_running() && controller.is_running());
    assert_eq!(node.holder("ovs"), "pod-a");
    assert_eq!(node.holder("ovn-controller"), "pod-a");
}

#[test]
fn sigterm_aborts_the_first_start() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut datapath = pod.start(VSWITCHD);
    wait_until("the node lock is taken", || node.holder("ovs") == "pod-a");
    assert_eq!(pod.pre_stop(VSWITCHD).code, 0);
    assert_eq!(datapath.terminate(), 0);
    assert_eq!(node.pid(VSWITCHD), None);
}

#[test]
fn ignores_reused_pid_in_pidfile() {
    let node = Node::new();

    for daemon in [OVSDB, VSWITCHD] {
        std::fs::write(
            node.path("ovs").join(format!("{daemon}.pid")),
            format!("{}\n", std::process::id()),
        )
        .unwrap();
    }
    let pod = node.pod("pod-a");
    let containers = pod.start_ovs();
    containers[0].assert_logged("removed stale file");
    assert_ne!(node.pid(OVSDB), Some(std::process::id() as i32));
}

#[test]
fn converts_and_backs_up_old_schema() {
    let node = Node::new();
    let schema = std::fs::read_to_string(binaries::schema("vswitch")).unwrap();
    let mut schema: serde_json::Value = serde_json::from_str(&schema).unwrap();
    schema["version"] = "7.0.0".into();
    schema["tables"]["Bridge"]["columns"]
        .as_object_mut()
        .unwrap()
        .remove("stp_enable")
        .unwrap();
    std::fs::write(node.path("old.ovsschema"), schema.to_string()).unwrap();
    let pod = node.pod("pod-a");
    let old = node.path("old.ovsschema").display().to_string();
    let mut first = pod.start_with(OVSDB, &["--schema", &old]);
    node.configure("unix:/nonexistent");
    assert_eq!(node.schema_version(), "7.0.0");
    assert_eq!(pod.pre_stop(OVSDB).code, 0);
    assert_eq!(first.terminate(), 0);
    let second = pod.start(OVSDB);
    pod.wait_until_ready(OVSDB);
    second.assert_logged("from schema 7.0.0 to");
    assert_eq!(
        node.vsctl("--no-wait get open_vswitch . external_ids:theirs"),
        "kept"
    );
    assert_ne!(node.schema_version(), "7.0.0");

    let backups = std::fs::read_dir(node.path("etc"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.starts_with("conf.db.backup7.0.0-"));
    assert_eq!(backups.count(), 1);
}

#[test]
fn killed_tool_keeps_the_database() {
    let mut node = Node::new();
    let pod = node.pod("pod-a");
    let mut first = pod.start(OVSDB);
    node.configure("unix:/nonexistent");
    assert_eq!(pod.pre_stop(OVSDB).code, 0);
    assert_eq!(first.terminate(), 0);
    let bin_dir = node.path("bin");
    std::fs::create_dir(&bin_dir).unwrap();
    let tool = bin_dir.join("ovsdb-tool");
    let script =
        "#!/bin/sh\n[ \"$1\" = --version ] || kill -9 $$\nexec /usr/bin/ovsdb-tool \"$@\"\n";
    std::fs::write(&tool, script).unwrap();
    std::fs::set_permissions(&tool, std::fs::Permissions::from_mode(0o755)).unwrap();
    node.bin_dir = Some(bin_dir);
    let mut second = node.pod("pod-a").start(OVSDB);
    assert_eq!(second.exit_code(), 1);
    assert!(
        !node.path("etc/conf.db.broken-1").exists(),
        "{}",
        second.log()
    );
    node.bin_dir = None;
    let _third = node.pod("pod-a").start(OVSDB);
    node.pod("pod-a").wait_until_ready(OVSDB);
    assert_eq!(
        node.vsctl("--no-wait get open_vswitch . external_ids:theirs"),
        "kept"
    );
}

#[test]
fn broken_image_never_takes_over() {
    let mut node = Node::new();
    let broken = node.path("bin");
    std::fs::create_dir(&broken).unwrap();
    let binary = broken.join(VSWITCHD);
    std::fs::write(
        &binary,
        "#!/bin/sh\necho 'libssl.so.9: cannot open shared object file' >&2\nexit 127\n",
    )
    .unwrap();
    std::fs::set_permissions(&binary, std::fs::Permissions::from_mode(0o755)).unwrap();
    let containers = node.pod("pod-a").start_ovs();
    let before = node.pids();
    let old = node.bin_dir.replace(broken);
    let mut container = node.pod("pod-b").start(VSWITCHD);
    assert_eq!(container.exit_code(), 1);
    container.assert_logged("the image cannot run ovs-vswitchd");
    container.assert_logged("libssl.so.9");

    let probe = node.pod("pod-b").ready(VSWITCHD);
    assert_eq!(probe.code, 1);
    assert!(probe.text.contains("libssl.so.9"), "{}", probe.text);
    node.bin_dir = old;
    assert_eq!(node.pids(), before);
    assert_eq!(node.holder("ovs"), "pod-a");
    drop(containers);
}

#[test]
fn early_crash_exits_the_container() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut containers = pod.start_ovs();
    let settings = node.database();
    let database = node.pid(OVSDB);
    let datapath = node.pid(VSWITCHD);

    kill_process(datapath);
    assert_eq!(containers[1].exit_code(), 137);
    assert_eq!(node.holder("ovs"), "pod-a");
    let _again = pod.start(VSWITCHD);
    pod.wait_until_ready(VSWITCHD);
    assert_eq!(node.pid(OVSDB), database);
    assert_ne!(node.pid(VSWITCHD), datapath);
    assert_eq!(node.database(), settings);

    kill_process(database);
    assert_eq!(containers[0].exit_code(), 137);
    let datapath = node.pid(VSWITCHD);
    let _again = pod.start(OVSDB);
    pod.wait_until_ready(OVSDB);
    assert_eq!(node.pid(VSWITCHD), datapath);
    assert_eq!(node.database(), settings);
}

#[test]
fn restarts_stable_daemon_once() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let mut containers =
        [OVSDB, VSWITCHD].map(|daemon| pod.start_with_timers(daemon, &[RESTART_IN_PLACE]));
    node.configure("unix:/nonexistent");
    pod.wait_until_ready(VSWITCHD);
    let settings = node.database();

    for daemon in [VSWITCHD, OVSDB] {
        let before = node.pid(daemon);
        kill_process(before);
        wait_until("the daemon has restarted", || {
            node.pid(daemon).is_some_and(|pid| Some(pid) != before)
        });
        pod.wait_until_ready(VSWITCHD);
        assert_eq!(node.holder("ovs"), "pod-a");
        assert_eq!(node.database(), settings);
    }

    for (container, daemon) in containers.iter_mut().zip([OVSDB, VSWITCHD]) {
        kill_process(node.pid(daemon));
        assert_eq!(container.exit_code(), 137, "{}", container.log());
    }
}

#[test]
fn second_entrypoint_waits() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let _containers = pod.start_ovs();
    let before = node.pids();
    let mut second = pod.start(VSWITCHD);
    second.wait_for_next_run("ovs-vswitchd is still running");
    assert_eq!(node.pids(), before);
    second.signal(Signal::SIGTERM);
    assert_eq!(second.exit_code(), 0);
    assert_eq!(node.pids(), before);
}

fn bfd_state(node: &Node) -> Result<String, CommandError> {
    node.try_vsctl("--if-exists get interface here bfd_status:state")
}

#[test]
fn restores_bfd_status_after_crash() {
    let node = Node::new();
    let pod = node.pod("pod-a");
    let database = pod.start_with_timers(OVSDB, &[RESTART_IN_PLACE]);
    let _switch = pod.start(VSWITCHD);
    node.configure("unix:/nonexistent");
    pod.wait_until_ready(VSWITCHD);

    for (bridge, port, peer) in [("br-a", "here", "there"), ("br-b", "there", "here")] {
        node.vsctl(&format!(
            "--no-wait add-br {bridge} -- add-port {bridge} {port} \
             -- set interface {port} type=patch options:peer={peer} bfd:enable=true"
        ));
    }
    wait_until("the session is up", || {
        bfd_state(&node).is_ok_and(|state| state == "up")
    });

    kill_process(node.pid(OVSDB));
    database.wait_for_log("restored the BFD status");

    // ovs-vswitchd only reconnects after a second, so the entrypoint must have written this.
    assert_eq!(bfd_state(&node).unwrap(), "up");
}
