//! Restarts of `ovn-controller`, as seen from a real Southbound database.

use rstest::rstest;

use crate::containers::{pre_stop, start_controller, start_database, start_switch};
use crate::node::{CONTROLLER, Node, wait_until};
use crate::southbound::Southbound;

#[rstest]
#[case::pre_stop_hook(true)]
#[case::only_sigterm(false)]
fn stop_keeps_the_chassis_row(#[case] has_hook: bool) {
    let node = Node::new();
    let southbound = Southbound::start(&node);
    let _database = start_database(&node);
    node.configure(&southbound.remote());
    let _switch = start_switch(&node, "exec SWITCH", &[]);
    let mut rows = Vec::new();

    for _ in 0..2 {
        let mut container = start_controller(&node);
        container.wait_for_log("sb.sock: connected");
        wait_until("the node registers", || !southbound.chassis().is_empty());
        rows.push(southbound.chassis());

        if has_hook {
            pre_stop(&node, CONTROLLER);
        }
        assert_eq!(container.terminate(), 0);
        assert_eq!(node.pid(CONTROLLER), None);
        assert_eq!(southbound.chassis(), rows[0]);
    }
}
