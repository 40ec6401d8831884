//! Tunnels keep forwarding across a restart, before their BFD sessions are up again.

use ovn_chassis::host::warm_restart::uptime;
use test_support::daemon::CommandError;
use test_support::timers::Timer;

use super::node::{
    Container, Node, OVSDB, Pod, RESTART_IN_PLACE, VSWITCHD, appctl, find_process, kill_process,
    wait_until,
};

/// Lets the watchdog clear `flow-restore-wait`, since no agent runs.
const SHORT_WATCHDOG: Timer = Timer::new("WATCHDOG_TIMEOUT", 3000);

const BFD: &str = "bfd:enable=true bfd:min_tx=100 bfd:min_rx=100";

fn start_ovs(pod: &Pod<'_>) -> Vec<Container> {
    vec![
        pod.start_as_pid_1(OVSDB, &[]),
        pod.start_as_pid_1(VSWITCHD, &[SHORT_WATCHDOG]),
    ]
}

/// Adds two interfaces whose BFD sessions stay down, as they initially are after a restart.
fn add_tunnels(node: &Node) {
    node.vsctl("add-br br-int -- set bridge br-int fail-mode=secure");

    for name in ["alive", "dead"] {
        node.vsctl(&format!(
            "add-port br-int {name} -- set interface {name} type=dummy {BFD}"
        ));
    }
    wait_until("there are sessions", || {
        forwards(node, "alive").is_some() && forwards(node, "dead").is_some()
    });
}

fn forwards(node: &Node, tunnel: &str) -> Option<bool> {
    let text = appctl(node, &["bfd/show"]);
    let (_, session) = text.split_once(&format!("---- {tunnel} ----"))?;
    let (_, value) = session.split_once("Forwarding: ")?;
    Some(value.starts_with("true"))
}

fn bfd_state(node: &Node) -> Result<String, CommandError> {
    node.try_vsctl("--if-exists get interface here bfd_status:state")
}

/// Makes a tunnel forward as if its session were up.
fn force_forwarding(node: &Node, tunnel: &str) {
    appctl(node, &["bfd/set-forwarding", tunnel, "true"]);
    assert_eq!(forwards(node, tunnel), Some(true));
}

#[test]
fn forwards_until_bfd_times_out() {
    let node = Node::new();
    let old = node.pod("pod-a");
    let mut containers = start_ovs(&old);
    node.configure("unix:/nonexistent");
    old.wait_until_ready(VSWITCHD);
    add_tunnels(&node);
    force_forwarding(&node, "alive");

    for daemon in [VSWITCHD, OVSDB] {
        let hook = old.pre_stop(daemon);
        assert_eq!(hook.code, 0, "{}", hook.text);
    }

    for container in &mut containers {
        assert_eq!(container.terminate(), 0);
    }

    let new = node.pod("pod-b");
    let mut containers = start_ovs(&new);
    new.wait_until_ready(VSWITCHD);
    // The agent may clear flow-restore-wait once the list holds only its timestamp.
    wait_until("the list is used up", || {
        let list = std::fs::read_to_string(node.path("run/tunnels")).unwrap();
        list.lines().count() == 1
    });

    // The other tunnel was not forwarding before, so its peer may be dead.
    assert_eq!(forwards(&node, "alive"), Some(true));
    assert_eq!(forwards(&node, "dead"), Some(false));
    wait_until("the override is removed", || {
        forwards(&node, "alive") == Some(false)
    });
    wait_until("it is logged", || {
        containers[1]
            .log()
            .contains("tunnel alive: BFD is still down after 10 s")
    });

    // A killed daemon saves no tunnels, so the next one overrides nothing.
    force_forwarding(&node, "alive");

    kill_process(find_process(&containers[1], VSWITCHD));
    assert_eq!(containers[1].exit_code(), 137);
    let again = new.start_as_pid_1(VSWITCHD, &[SHORT_WATCHDOG]);
    new.wait_until_ready(VSWITCHD);
    wait_until("there are sessions", || forwards(&node, "alive").is_some());
    again.wait_for_end_of_restart();
    assert_eq!(forwards(&node, "alive"), Some(false));
    let log = again.log();
    assert!(!log.contains("forwarding overrides"), "{log}");
}

#[test]
fn stop_before_the_overrides_keeps_the_tunnels() {
    let node = Node::new();
    let old = node.pod("pod-a");
    let containers = start_ovs(&old);
    node.configure("unix:/nonexistent");
    old.wait_until_ready(VSWITCHD);
    add_tunnels(&node);
    containers[1].wait_for_end_of_restart();

    // A list that this daemon has not got yet.
    let list = format!("{}\nalive\n", uptime().as_millis());
    std::fs::write(node.path("run/tunnels"), list).unwrap();
    for daemon in [VSWITCHD, OVSDB] {
        assert_eq!(old.pre_stop(daemon).code, 0);
    }

    let new = node.pod("pod-b");
    let _containers = start_ovs(&new);
    new.wait_until_ready(VSWITCHD);
    wait_until("it forwards", || forwards(&node, "alive") == Some(true));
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
             -- set interface {port} type=patch options:peer={peer} {BFD}"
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
