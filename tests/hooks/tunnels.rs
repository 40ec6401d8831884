//! Tunnels keep forwarding across a restart, before their BFD sessions are up again.

use ovn_chassis::host::warm_restart::uptime;
use test_support::timers::Timer;

use crate::containers::{start_database_behind_hook, start_switch, stop};
use crate::node::{Container, Node, VSWITCHD, appctl, kill_process, wait_until};

/// Lets the watchdog clear `flow-restore-wait`, since no agent runs.
const SHORT_WATCHDOG: Timer = Timer::new("WATCHDOG_TIMEOUT", 3000);

const BFD: &str = "bfd:enable=true bfd:min_tx=100 bfd:min_rx=100";

fn start(node: &Node) -> Container {
    start_switch(node, "exec SWITCH", &[SHORT_WATCHDOG])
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

/// Makes a tunnel forward as if its session were up.
fn force_forwarding(node: &Node, tunnel: &str) {
    appctl(node, &["bfd/set-forwarding", tunnel, "true"]);
    assert_eq!(forwards(node, tunnel), Some(true));
}

#[test]
fn forwards_until_bfd_times_out() {
    let node = Node::new();
    let _database = start_database_behind_hook(&node);
    let old = start(&node);
    add_tunnels(&node);
    force_forwarding(&node, "alive");

    stop(&node, VSWITCHD, old);
    let mut new = start(&node);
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
        new.log()
            .contains("tunnel alive: BFD is still down after 10 s")
    });

    // A killed daemon saves no tunnels, so the next one overrides nothing.
    force_forwarding(&node, "alive");

    kill_process(node.pid(VSWITCHD));
    assert_eq!(new.exit_code(), 137);
    let again = start(&node);
    wait_until("there are sessions", || forwards(&node, "alive").is_some());
    again.wait_for_end_of_restart();
    assert_eq!(forwards(&node, "alive"), Some(false));
    let log = again.log();
    assert!(!log.contains("forwarding overrides"), "{log}");
}

#[test]
fn stop_before_the_overrides_keeps_the_tunnels() {
    let node = Node::new();
    let _database = start_database_behind_hook(&node);
    let old = start(&node);
    add_tunnels(&node);
    old.wait_for_end_of_restart();

    // A list that this daemon has not got yet.
    let list = format!("{}\nalive\n", uptime().as_millis());
    std::fs::write(node.path("run/tunnels"), list).unwrap();
    stop(&node, VSWITCHD, old);

    let _new = start(&node);
    wait_until("it forwards", || forwards(&node, "alive") == Some(true));
}
