//! A standby pod next to an active one, and the handover between them.

use test_support::logs::wait_past_orphan_grace;

use super::node::{CONTROLLER, Node, OVSDB, VSWITCHD, kill_process, wait_until};

#[test]
fn standby_changes_nothing() {
    let node = Node::new();
    let active = node.pod("pod-a");
    let _containers = active.start_ovs();
    let before = node.pids();
    let standby = node.pod("pod-b");
    let mut waiting = [standby.start(OVSDB), standby.start(VSWITCHD)];
    wait_until("both stand by", || {
        waiting
            .iter()
            .all(|container| container.log().contains("standing by; pod pod-a"))
    });
    let state = node.state_files();
    for container in &waiting {
        wait_past_orphan_grace(|| container.log());
    }

    for daemon in [OVSDB, VSWITCHD] {
        standby.pre_stop(daemon).assert(0, "nothing to stop");
    }

    for container in &mut waiting {
        assert_eq!(container.terminate(), 0);
        container.assert_logged("not starting because the pod is terminating");
    }
    assert_eq!(node.pids(), before);
    assert_eq!(node.state_files(), state);
    active.wait_until_ready(VSWITCHD);
}

#[test]
fn ready_standby_takes_nothing() {
    let node = Node::new();
    let active = node.pod("pod-a");
    let _containers = active.start_ovs();
    let before = node.pids();
    let standby = node.pod("pod-b");
    let waiting = [standby.start(OVSDB), standby.start(VSWITCHD)];
    for container in &waiting {
        wait_past_orphan_grace(|| container.log());
    }

    let state = node.state_files();
    standby
        .ready(VSWITCHD)
        .assert(0, "standing by for pod pod-a");
    assert_eq!(node.state_files(), state);
    assert_eq!(node.holder("ovs"), "pod-a");
    assert_eq!(active.ready(VSWITCHD).code, 0);
    assert_eq!(node.pids(), before);
}

#[test]
fn standby_needs_a_certificate() {
    let mut node = Node::new();
    let _ovs = node.pod("pod-a").start_ovs();
    let _active = node.pod("pod-a").start(CONTROLLER);
    node.pod("pod-a").wait_until_ready(CONTROLLER);
    let before = node.pid(CONTROLLER);
    node.certificate_dir = Some(node.path("tls"));
    let standby = node.pod("pod-b");
    let waiting = standby.start(CONTROLLER);
    wait_until("it waits", || {
        waiting
            .log()
            .contains("waiting for this node's own certificate")
    });
    standby
        .ready(CONTROLLER)
        .assert(1, "waiting for this node's own certificate");
    assert_eq!(node.pid(CONTROLLER), before);

    std::fs::create_dir(node.path("tls")).unwrap();
    std::fs::write(node.path("tls/tls.key"), "").unwrap();
    wait_until("it stands by", || {
        waiting.log().contains("standing by; pod pod-a")
    });
    standby.wait_until_ready(CONTROLLER);
}

#[test]
fn daemon_crash_keeps_the_claim() {
    let node = Node::new();
    let active = node.pod("pod-a");
    let mut containers = active.start_ovs();
    let database = node.pid(OVSDB);
    let standby = node.pod("pod-b");
    let mut waiting = [standby.start(OVSDB), standby.start(VSWITCHD)];
    wait_until("both stand by", || {
        waiting
            .iter()
            .all(|container| container.log().contains("standing by"))
    });

    kill_process(node.pid(VSWITCHD));
    assert_eq!(containers[1].exit_code(), 137);

    // The pod's other container is running, so the claim is never orphaned.
    wait_past_orphan_grace(|| waiting[1].log());
    assert_eq!(node.pid(VSWITCHD), None);
    assert_eq!(node.holder("ovs"), "pod-a");
    let _again = active.start(VSWITCHD);
    active.wait_until_ready(VSWITCHD);
    assert_eq!(node.pid(OVSDB), database);
    assert!(waiting.iter_mut().all(|container| container.is_running()));
}

#[test]
fn handover_preserves_bridges() {
    let node = Node::new();
    let old = node.pod("pod-a");
    let mut containers = old.start_ovs();
    node.vsctl(
        "add-br br-x -- add-port br-x patch-a \
         -- set interface patch-a type=patch options:peer=patch-b",
    );
    let before = node.pids();
    let database = node.database();

    let new = node.pod("pod-b");
    let _successors = [new.start(OVSDB), new.start(VSWITCHD)];
    let mut hooks = [old.spawn_pre_stop(VSWITCHD), old.spawn_pre_stop(OVSDB)];

    for hook in &mut hooks {
        assert_eq!(hook.exit_code(), 0, "{}", hook.log());
    }
    wait_until("the successor's daemons run", || {
        node.pid(OVSDB).is_some_and(|pid| Some(pid) != before[0])
            && node.pid(VSWITCHD).is_some_and(|pid| Some(pid) != before[1])
    });
    new.wait_until_ready(VSWITCHD);
    assert_eq!(node.holder("ovs"), "pod-b");

    // A restart changes no bridge and no patch port.
    assert_eq!(node.database(), database);

    // Running the old hooks again must not affect the successor.
    let working = node.pids();

    for daemon in [VSWITCHD, OVSDB] {
        assert_eq!(old.pre_stop(daemon).code, 0);
    }

    for container in &mut containers {
        assert_eq!(container.terminate(), 0);
    }
    assert_eq!(node.pids(), working);
    assert_eq!(node.holder("ovs"), "pod-b");
}

#[test]
fn standby_replaces_a_killed_pod() {
    let node = Node::new();
    let mut containers = node.pod("pod-a").start_ovs();
    let before = node.pids();
    let standby = node.pod("pod-b");
    let waiting = [standby.start(OVSDB), standby.start(VSWITCHD)];
    wait_until("both stand by", || {
        waiting
            .iter()
            .all(|container| container.log().contains("standing by"))
    });

    // Kill only the entrypoints. Their daemons keep running and hold their locks.
    for container in &containers {
        container.signal(nix::sys::signal::Signal::SIGKILL);
    }

    for container in &mut containers {
        assert_eq!(container.exit_code(), -9);
    }
    wait_until("the claim passes", || node.holder("ovs") == "pod-b");
    // ovs-vswitchd gets this far because the old ovsdb-server still serves the settings.
    for (container, daemon) in waiting.iter().zip([OVSDB, VSWITCHD]) {
        container.wait_for_next_run(&format!("{daemon} is still running"));
    }
    assert_eq!(node.pids(), before);

    kill_process(before[1]);

    kill_process(before[0]);
    standby.wait_until_ready(OVSDB);
    standby.wait_until_ready(VSWITCHD);
    assert!(node.pid(OVSDB).is_some() && node.pid(OVSDB) != before[0]);
}
