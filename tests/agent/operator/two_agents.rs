//! Two pods on one node: the node lock passes from one agent to the other.

use serde_json::json;

use super::fixture::applied_node;
use crate::fixture::NODE;
use test_support::poll_until;
use test_support::world::DEFAULT_TIMEOUT;

#[test]
fn takes_over_a_released_node_lock() {
    let mut fixture = applied_node("agent-two");
    let node_lock = fixture.world.node(NODE).run_dir.join("ovs.holder");
    let first_uid = std::fs::read_to_string(&node_lock).unwrap();
    let first = fixture.world.node_mut(NODE).agent.take().unwrap();
    fixture.world.node_mut(NODE).pod_uid = "pod-2".to_owned();
    fixture.world.start_agent(NODE);
    poll_until("the second waits", DEFAULT_TIMEOUT, || {
        if fixture.agent_log().contains("waiting for the node lock") {
            Ok(())
        } else {
            Err(fixture.agent_log())
        }
    });
    assert_eq!(std::fs::read_to_string(&node_lock).unwrap(), first_uid);

    // Release the node lock as the last preStop hook does. The second agent takes over although the
    // first is still running.
    first.pause();
    std::fs::write(&node_lock, "").unwrap();
    poll_until("the node lock passes", DEFAULT_TIMEOUT, || {
        let holder = std::fs::read_to_string(&node_lock).unwrap();
        if !holder.is_empty() && holder != first_uid {
            Ok(())
        } else {
            Err(holder)
        }
    });
    first.resume();
    poll_until("the first notices", DEFAULT_TIMEOUT, || {
        if first.log().contains("lost the node lock") {
            Ok(())
        } else {
            Err("not yet")
        }
    });

    fixture.patch_spec(json!({"gatewayFlag": true}));
    fixture.wait_applied();
    assert!(
        fixture.agent_log().contains("written: ovn-cms-options"),
        "{}",
        fixture.agent_log()
    );
}

#[test]
fn takes_over_from_dead_pod() {
    let mut fixture = applied_node("agent-orphan");
    let mut first = fixture.world.node_mut(NODE).agent.take().unwrap();
    fixture.world.node_mut(NODE).pod_uid = "pod-2".to_owned();
    fixture.world.start_agent(NODE);
    first.kill();
    fixture
        .world
        .node_mut(NODE)
        .restart_database_in_pod("pod-2");

    fixture.patch_spec(json!({"gatewayFlag": true}));
    fixture.wait_applied();
}
