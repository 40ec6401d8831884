//! A replacement pod waits next to the active one, and then takes over.

use test_support::logs::wait_past_orphan_grace;

use crate::node::{CONTROLLER, Node, OVSDB, VSWITCHD, kill_process, wait_until};

#[test]
fn replacement_pod_changes_nothing() {
    let node = Node::new();
    let active = node.pod("pod-a");
    let _containers = active.start_ovs();
    let before = node.pids();
    let replacement = node.pod("pod-b");
    let mut waiting = [replacement.start(OVSDB), replacement.start(VSWITCHD)];
    wait_until("both wait", || {
        waiting.iter().all(|container| {
            container
                .log()
                .contains("waiting for the node lock; pod pod-a")
        })
    });
    let state = node.state_files();
    for container in &waiting {
        wait_past_orphan_grace(|| container.log());
    }

    for daemon in [OVSDB, VSWITCHD] {
        replacement.pre_stop(daemon).assert(0, "nothing to stop");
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
fn ready_replacement_pod_takes_nothing() {
    let node = Node::new();
    let active = node.pod("pod-a");
    let _containers = active.start_ovs();
    let before = node.pids();
    let replacement = node.pod("pod-b");
    let waiting = [replacement.start(OVSDB), replacement.start(VSWITCHD)];
    for container in &waiting {
        wait_past_orphan_grace(|| container.log());
    }

    let state = node.state_files();
    replacement
        .ready(VSWITCHD)
        .assert(0, "ready to replace pod pod-a");
    assert_eq!(node.state_files(), state);
    assert_eq!(node.holder("ovs"), "pod-a");
    assert_eq!(active.ready(VSWITCHD).code, 0);
    assert_eq!(node.pids(), before);
}

#[test]
fn replacement_pod_needs_a_certificate() {
    let node = Node::new();
    let _ovs = node.pod("pod-a").start_ovs();
    let _active = node.pod("pod-a").start(CONTROLLER);
    node.pod("pod-a").wait_until_ready(CONTROLLER);
    let before = node.pid(CONTROLLER);
    let certificate_dir = node.path("tls");
    let mut replacement = node.pod("pod-b");
    replacement.certificate_dir = Some(&certificate_dir);
    let waiting = replacement.start(CONTROLLER);
    wait_until("it waits", || {
        waiting
            .log()
            .contains("waiting for this node's own certificate")
    });
    replacement
        .ready(CONTROLLER)
        .assert(1, "waiting for this node's own certificate");
    assert_eq!(node.pid(CONTROLLER), before);

    std::fs::create_dir(node.path("tls")).unwrap();
    std::fs::write(node.path("tls/tls.key"), "").unwrap();
    wait_until("it waits", || {
        waiting
            .log()
            .contains("waiting for the node lock; pod pod-a")
    });
    replacement.wait_until_ready(CONTROLLER);
}

#[test]
fn daemon_crash_keeps_the_node_lock() {
    let node = Node::new();
    let active = node.pod("pod-a");
    let mut containers = active.start_ovs();
    let database = node.pid(OVSDB);
    let replacement = node.pod("pod-b");
    let mut waiting = [replacement.start(OVSDB), replacement.start(VSWITCHD)];
    wait_until("both wait", || {
        waiting
            .iter()
            .all(|container| container.log().contains("waiting for the node lock"))
    });

    kill_process(node.pid(VSWITCHD));
    assert_eq!(containers[1].exit_code(), 137);

    // The pod's other container is running, so the node lock is never orphaned.
    wait_past_orphan_grace(|| waiting[1].log());
    assert_eq!(node.pid(VSWITCHD), None);
    assert_eq!(node.holder("ovs"), "pod-a");
    let _again = active.start(VSWITCHD);
    active.wait_until_ready(VSWITCHD);
    assert_eq!(node.pid(OVSDB), database);
    assert!(waiting.iter_mut().all(|container| container.is_running()));
}

#[test]
fn pod_replacement_preserves_bridges() {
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
    let _replacements = [new.start(OVSDB), new.start(VSWITCHD)];
    let mut hooks = [old.spawn_pre_stop(VSWITCHD), old.spawn_pre_stop(OVSDB)];

    for hook in &mut hooks {
        assert_eq!(hook.exit_code(), 0, "{}", hook.log());
    }
    wait_until("the new pod's daemons run", || {
        node.pid(OVSDB).is_some_and(|pid| Some(pid) != before[0])
            && node.pid(VSWITCHD).is_some_and(|pid| Some(pid) != before[1])
    });
    new.wait_until_ready(VSWITCHD);
    assert_eq!(node.holder("ovs"), "pod-b");

    // A restart changes no bridge and no patch port.
    assert_eq!(node.database(), database);

    // Running the old hooks again must not affect the new pod.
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
fn replacement_takes_over_from_a_killed_pod() {
    let node = Node::new();
    let mut containers = node.pod("pod-a").start_ovs();
    let before = node.pids();
    let replacement = node.pod("pod-b");
    let waiting = [replacement.start(OVSDB), replacement.start(VSWITCHD)];
    wait_until("both wait", || {
        waiting
            .iter()
            .all(|container| container.log().contains("waiting for the node lock"))
    });

    // Kill only the entrypoints. Their daemons keep running and hold their locks.
    for container in &containers {
        container.signal(nix::sys::signal::Signal::SIGKILL);
    }

    for container in &mut containers {
        assert_eq!(container.exit_code(), -9);
    }
    wait_until("the node lock passes", || node.holder("ovs") == "pod-b");
    // ovs-vswitchd gets this far because the old ovsdb-server still serves the settings.
    for (container, daemon) in waiting.iter().zip([OVSDB, VSWITCHD]) {
        container.wait_for_next_run(&format!("{daemon} is still running"));
    }
    assert_eq!(node.pids(), before);

    kill_process(before[1]);

    kill_process(before[0]);
    replacement.wait_until_ready(OVSDB);
    replacement.wait_until_ready(VSWITCHD);
    assert!(node.pid(OVSDB).is_some() && node.pid(OVSDB) != before[0]);
}
