//! The agent and the entrypoints run on every node, so they must stay small and quiet.

use std::time::Instant;

use serde_json::json;
use test_support::kube_api::OVN_CHASSIS_NODE;
use test_support::logs::wait_for_next_run;
use test_support::timers::HEALTHY_PROBE_INTERVAL;

use crate::fixture::{Fixture, NODE, lock_host_addresses};

const MAX_MEMORY_KB: usize = 15 * 1024;
/// The size of the annotation in each version of the OVNChassisNode.
const PADDING_KB: usize = 128;
const ROUNDS: usize = 40;
/// Keeping one copy of every version would take 5 MiB.
const MAX_GROWTH_KB: usize = 2 * 1024;

/// Returns the agent's anonymous memory. File-backed pages are shared with the hooks and can be
/// reclaimed, so they do not count.
fn memory_kb(fixture: &Fixture) -> usize {
    let agent = fixture.world.node(NODE).agent.as_ref().unwrap();
    agent.memory_kb("RssAnon")
}

/// Makes the agent receive, apply and report [`ROUNDS`] changes. Returns its highest memory usage.
fn peak_memory_under_changes(fixture: &Fixture) -> usize {
    let mut peak = 0;
    for round in 0..ROUNDS {
        fixture.patch_spec(json!({"gatewayFlag": round % 2 == 0}));
        fixture.wait_applied();
        peak = peak.max(memory_kb(fixture));
    }
    peak
}

#[test]
fn memory_usage_is_bounded() {
    let fixture = Fixture::applied("agent-small");
    // In the phase that this sets, the flag follows `spec.gateway` in both directions.
    fixture.set_gateway(false);
    let world = &fixture.world;
    let padding = "x".repeat(PADDING_KB * 1024);
    let patch = json!({"metadata": {"annotations": {"test.example/padding": padding}}});
    world
        .kube
        .merge(OVN_CHASSIS_NODE, &world.namespace, NODE, patch);

    // Buffers and the allocator reach their working size during the first series.
    let first = peak_memory_under_changes(&fixture);
    let second = peak_memory_under_changes(&fixture);

    assert!(second < MAX_MEMORY_KB, "{second} kB");
    assert!(
        second < first + MAX_GROWTH_KB,
        "grew from {first} to {second} kB"
    );
}

#[test]
fn idle_node_does_no_work() {
    let _lock = lock_host_addresses();
    let fixture = Fixture::applied("agent-idle");
    let vswitchd = fixture.start_vswitchd(&[]);
    let _controller = fixture.start_ovn_controller();
    fixture.wait_condition("ControllerReady", "True/Connected");
    fixture.wait_condition("OVSReady", "True/Running");
    // This lets the reports of the start finish.
    wait_for_next_run("probed the daemons", || fixture.agent_log());
    fixture.world.wait_agent_reconciled(NODE);

    let before = fixture.chassis_node();
    let start = Instant::now();
    let agent_log = fixture.agent_log();
    let entrypoint_log = vswitchd.log();
    wait_for_next_run("probed the daemons", || fixture.agent_log());

    // The agent logs each reconcile and write, and the entrypoint each check.
    let new_log = fixture.agent_log().split_off(agent_log.len());
    let is_quiet = new_log
        .lines()
        .all(|line| line.ends_with("probed the daemons"));
    assert!(is_quiet, "{new_log}");
    // A loop that spins fails this, but a slow machine cannot.
    let intervals = start
        .elapsed()
        .div_duration_f64(HEALTHY_PROBE_INTERVAL.length);
    assert!(
        intervals >= 0.9,
        "two probes in {intervals} intervals: {new_log}"
    );

    let checks = |log: &str| log.matches("checked the warm restart").count();
    assert_ne!(checks(&entrypoint_log), 0, "{entrypoint_log}");
    assert_eq!(checks(&vswitchd.log()), checks(&entrypoint_log));
    assert_eq!(fixture.chassis_node(), before);
    assert_eq!(
        before["status"]["versions"]["agent"],
        env!("CARGO_PKG_VERSION")
    );
}
