//! Completes each warm restart as soon as its flows are installed. Between restarts this task does
//! not poll: it waits for a change in the state directory or the database.

mod plan;

use std::convert::Infallible;
use std::time::{Duration, Instant};

use ovn_chassis_ovsdb::View;
use ovn_chassis_runtime::ops::one_thread::sleep_until;
use tokio::sync::watch;

use self::plan::{Completion, History, RestartState, check_controller, check_flow_restore_wait};
use super::observe::database::{next_change, read_settings};
use crate::host::changes::Changes;
use crate::host::computation::{SAMPLE_INTERVAL, Sample};
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::node_lock::NodeLock;
use crate::host::warm_restart::{Phase, QUERY_TIMEOUT, WarmRestart, uptime};
use crate::ovs::appctl::fetch_openflow_counts;
use crate::ovs::datapath::{self, WAIT_BEFORE_CLEAR_KEY, wait_before_clear_value};

/// Poll interval while a running `ovn-controller` reinstalls its flows. A poll is one request.
const REFILL_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Poll interval after a flow dump. Each dump starts a process.
const FLOW_DUMP_INTERVAL: Duration = Duration::from_millis(600);
/// Poll interval once a restart is overdue, and only the node's conditions still depend on the
/// flows. That may last as long as a Southbound outage.
const OVERDUE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The restarts in progress. A field is `None` once that daemon's flows are installed.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Restarts {
    pub vswitchd: Option<WarmRestart>,
    pub controller: Option<WarmRestart>,
}

impl Restarts {
    /// Reads the restart files in the state directory.
    pub fn read(node: &LocalNode) -> Self {
        Self {
            vswitchd: node.read_restart(Daemon::OvsVswitchd),
            controller: node.read_restart(Daemon::OvnController),
        }
    }
}

/// Completes warm restarts while the pod is active, and signals each step on `restart_steps`.
pub async fn complete_restarts(
    mut view: View,
    node: &LocalNode,
    node_lock: &NodeLock,
    restart_steps: watch::Sender<()>,
) -> Infallible {
    let changes = Changes::watch(&node.state_dir);
    let mut history = History::default();
    let mut last_restarts = Restarts::default();
    // `None` while no restart is in progress.
    let mut next_poll = None;

    loop {
        let started_at = Instant::now();
        let restarts = Restarts::read(node);
        let has_changed = restarts != last_restarts;
        if has_changed {
            last_restarts = restarts;
            restart_steps.send_replace(());
        }

        if node.dirs.is_sidecar_mode && restarts == Restarts::default() {
            // Whoever runs these daemons may set `flow-restore-wait` for as long as they need.
            history = History::default();
            next_poll = None;
        } else if has_changed || next_poll.is_none_or(|at| started_at >= at) {
            let delay = poll(&view, node, node_lock, restarts, &mut history).await;
            // A slow machine spends at most half of its time polling.
            next_poll = delay.map(|delay| Instant::now() + delay.max(started_at.elapsed()));
        }

        tokio::select! {
            () = changes.next() => {}
            () = next_change(&mut view) => {}
            () = sleep_until(next_poll) => {}
        }
    }
}

/// Polls once and acts on the result. Returns the delay until the next poll, or `None` if no
/// restart is in progress.
async fn poll(
    view: &View,
    node: &LocalNode,
    node_lock: &NodeLock,
    restarts: Restarts,
    history: &mut History,
) -> Option<Duration> {
    let settings = read_settings(view);
    let mut observed = RestartState {
        progress_at: node.read_progress(),
        now: uptime(),
        flow_restore_wait: settings.as_ref().map(|settings| settings.flow_restore_wait),
        vswitchd: restarts.vswitchd.filter(has_started),
        controller: restarts.controller.filter(has_started),
        waits_before_clear: settings.as_ref().is_some_and(|settings| {
            settings.external_id(WAIT_BEFORE_CLEAR_KEY) == Some(&wait_before_clear_value())
        }),
        ..RestartState::default()
    };
    if !observed.needs_polling() || !node_lock.is_held().unwrap_or(false) {
        *history = History::default();
        return None;
    }

    let holds_lock = node
        .state_dir
        .is_daemon_locked(Daemon::OvnController)
        .unwrap_or(false);
    observed.controller_running = holds_lock;
    observed.controller_is_tracked =
        holds_lock && restarts.controller.as_ref().is_none_or(has_started);
    observed.restore_pending =
        node.is_openflow_restore_pending() || node.is_tunnel_restore_pending();
    query_daemons(node, &mut observed).await;
    history.record(&observed);

    let dump_flows = observed.should_dump_flows(history);
    if dump_flows && let Some(settings) = &settings {
        let bridge = &settings.integration_bridge;
        match datapath::fetch_oldest_flow_age(&node.dirs, bridge).await {
            Ok(Some(age)) => observed.oldest_flow = Some(age),
            Ok(None) => history.record_empty_dump(&observed),
            // The next poll tries again.
            Err(_) => {}
        }
        // The flows may come from an `ovn-controller` that has started during this poll.
        if Restarts::read(node) != restarts {
            return Some(Duration::ZERO);
        }
        // Flow ages refer to the time of the dump. On a busy machine that is well after the start
        // of this poll.
        observed.now = uptime();
    }

    if let Some(completion) = check_flow_restore_wait(&observed, history) {
        let result = node
            .end_flow_restore_wait(completion != Completion::FlowsInstalled)
            .await;
        log_completion("flow-restore-wait", completion, result);
    }
    if let Some(completion) = check_controller(&observed, history) {
        let result = node
            .finish_flow_install(completion == Completion::Overdue)
            .await;
        log_completion("ovn-controller startup", completion, result);
    }

    if observed.is_all_overdue() {
        Some(OVERDUE_POLL_INTERVAL)
    } else if observed.is_vswitchd_only() && observed.vswitchd.is_some() {
        Some(REFILL_POLL_INTERVAL)
    } else if dump_flows {
        Some(FLOW_DUMP_INTERVAL)
    } else {
        Some(SAMPLE_INTERVAL)
    }
}

/// Whether the new daemon has started. There are no flows to wait for while the old one stops.
fn has_started(restart: &WarmRestart) -> bool {
    restart.phase != Phase::Stopping
}

async fn query_daemons(node: &LocalNode, observed: &mut RestartState) {
    // The state of `ovn-controller` does not matter then, and it does not answer while it installs
    // the flows.
    if observed.is_vswitchd_only() {
        let vswitchd = Daemon::OvsVswitchd.control_socket(&node.dirs);
        let counts = fetch_openflow_counts(&vswitchd, QUERY_TIMEOUT).await;
        observed.rules = counts.ok().and_then(|counts| counts.rules).unwrap_or(0);
        return;
    }

    observed.sample = node.sample_controller().await;
    // An ovn-controller that `hook start` has not started holds no lock, but installs flows too.
    observed.controller_running |= observed.sample != Sample::Absent;
}

fn log_completion(step: &str, completion: Completion, result: anyhow::Result<()>) {
    match result {
        Ok(()) if completion == Completion::Overdue => {
            tracing::warn!("{step} is overdue: flows are incomplete");
        }
        Ok(()) => tracing::info!("{step} completed ({completion:?})"),
        Err(error) => tracing::error!("cannot complete {step}: {error}"),
    }
}
