//! Passes the request of a preStop hook on to the controller, and the response back to the hook.

use std::convert::Infallible;

use ovn_chassis_api::conditions::node::CONTROLLER_READY;
use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_api::{OVNChassisNode, StopRequest, StopResponse};
use ovn_chassis_runtime::k8s::{Cache, ObjectKey};
use tokio::sync::watch;

use super::sync_requests::needs_recompute;
use crate::host::changes::Changes;
use crate::host::daemon::Daemon;
use crate::host::node::LocalNode;
use crate::host::processes::{find_listener, find_running_controller};

/// Publishes the current request for `status.stopRequest`, and keeps the hook's files up to date.
pub async fn relay_stop_requests(
    node: &LocalNode,
    key: &ObjectKey,
    cache: &Cache<OVNChassisNode>,
    mut changed: watch::Receiver<()>,
    publish: &watch::Sender<Option<StopRequest>>,
) -> Infallible {
    let state_dir = &node.state_dir;
    let changes = Changes::watch(state_dir);
    let mut logged_warning = None;

    loop {
        changed.mark_unchanged();
        let chassis_node = cache.get(key);
        if let Some(chassis_node) = &chassis_node {
            state_dir.write_has_gateway_rows(chassis_node.lifecycle().placement.has_gateway_rows);
            state_dir.write_has_released_ports(has_released_ports(chassis_node));
        } else if cache.is_synced(&key.namespace) {
            state_dir.write_has_gateway_rows(false);
            state_dir.write_has_released_ports(true);
        }

        let request = state_dir.read_stop_request();
        publish.send_if_modified(|current| std::mem::replace(current, request) != request);
        if let Some(request) = request {
            let stopped = find_stopped_daemon(node).await;
            let is_managed = chassis_node.is_some() || !cache.is_synced(&key.namespace);
            // A node that misses every move has nothing to wait for.
            let response = match !request.moves_ports() && (stopped.is_some() || !is_managed) {
                true => allow(request),
                false => plan_response(request, chassis_node.as_deref(), stopped),
            };
            state_dir.write_stop_response(Some(response));
        }

        // This includes the warning of the previous pod, whose logs are gone.
        let warning = state_dir.read_stop_warning();
        if let Some(text) = warning.as_ref().filter(|_| warning != logged_warning) {
            tracing::warn!("at the latest stop of ovs-vswitchd, {text}");
        }
        logged_warning = warning;

        // The sender outlives this loop, so `changed` cannot fail.
        tokio::select! {
            () = changes.next() => {}
            _ = changed.changed() => {}
        }
    }
}

/// Whether `ovn-controller` has recomputed its flows since the last move, and would have noticed a
/// failover.
fn has_released_ports(node: &OVNChassisNode) -> bool {
    let reason = node.condition(CONTROLLER_READY).and_then(NodeReason::of);
    let is_in_sync = matches!(reason, Some(NodeReason::Connected | NodeReason::Regression));
    let has_rows = node.lifecycle().placement.has_gateway_rows;
    !needs_recompute(node, None) && (is_in_sync || !has_rows)
}

/// Returns a daemon that the move needs, but that has exited, for example because its container
/// has no hook. The controller would wait for it to restart.
async fn find_stopped_daemon(node: &LocalNode) -> Option<Daemon> {
    if find_listener(&node.dirs.db_socket()).await.is_none() {
        return Some(Daemon::OvsdbServer);
    }
    let controller = find_running_controller(&node.dirs).await;
    matches!(controller, Ok(None)).then_some(Daemon::OvnController)
}

fn allow(request: StopRequest) -> StopResponse {
    StopResponse {
        id: request.id,
        allowed: true,
        ..StopResponse::default()
    }
}

/// Returns the controller's response, or one that tells the hook why it gets no answer.
fn plan_response(
    request: StopRequest,
    chassis_node: Option<&OVNChassisNode>,
    stopped: Option<Daemon>,
) -> StopResponse {
    let reported = chassis_node.and_then(OVNChassisNode::stop_request);
    let is_reported =
        reported.is_some_and(|r| (r.id, r.generation) == (request.id, request.generation));
    let response = chassis_node.and_then(OVNChassisNode::stop_response);
    let response = response.filter(|response| response.id == request.id);
    let is_current = |response: &StopResponse| {
        response.observed_generation >= request.generation || response.message.is_some()
    };

    let cause = match (response, stopped) {
        (Some(response), _) if response.allowed => return response.clone(),
        (_, Some(daemon)) => format!("{daemon} is not running"),
        (Some(response), None) if is_current(response) => return response.clone(),
        _ if is_reported => "the controller does not answer".to_owned(),
        _ => "the agent cannot report to the API server".to_owned(),
    };
    StopResponse {
        id: request.id,
        message: Some(cause),
        ..StopResponse::default()
    }
}
