//! `/readyz`: whether the node has worked since this pod started.
//!
//! A DaemonSet's rollout stops at a pod that does not become ready. But it replaces all old pods
//! that are not ready at once, whatever `maxUnavailable` says. So a pod that has been ready stays
//! ready, during any outage and after a restart of the agent. The conditions report later failures.

use std::convert::Infallible;
use std::time::Duration;

use ovn_chassis_api::conditions::node::{CONTROLLER_READY, OVS_READY, TUNNELS_READY};
use ovn_chassis_ovsdb::View;
use ovn_chassis_runtime::ops::Health;
use tokio::sync::watch;

use super::decide::Report;
use super::observe::database::read_settings;
use crate::host::node::LocalNode;
use crate::host::state_dir::{PodUid, read_uid, write_uid};
use crate::ovs::datapath::fetch_oldest_flow_age;

/// State file with the UID of the latest pod that became ready.
const READY_FILE: &str = "ready";
const COMPONENT: &str = "node";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const NO_REPORT: &str = "waiting for this node's OVNChassisNode and for ovsdb-server";

/// Returns the readiness with which the agent of `pod` starts.
pub fn read_initial(node: &LocalNode, pod: &PodUid) -> Health {
    let health = Health::default();
    let ready_pod = read_uid(&node.state_dir.file(READY_FILE)).unwrap_or_default();
    if ready_pod.as_ref() != Some(pod) {
        health.set_not_ready(COMPONENT, NO_REPORT);
    }
    health
}

/// Makes the pod ready once the node works.
pub async fn become_ready(
    node: &LocalNode,
    pod: &PodUid,
    view: View,
    reports: watch::Receiver<Option<Report>>,
    health: &Health,
) -> Infallible {
    while !health.is_ready() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let failure = find_failure(reports.borrow().as_ref());
        if let Some(failure) = failure {
            health.set_not_ready(COMPONENT, &failure);
        } else if !has_flows(node, &view).await {
            health.set_not_ready(COMPONENT, "ovn-controller has not installed its flows");
        } else {
            if let Err(error) = write_uid(&node.state_dir.file(READY_FILE), Some(pod)) {
                tracing::warn!("a restart of the agent will make the pod unready: {error}");
            }
            health.set_ready(COMPONENT);
        }
    }
    std::future::pending().await
}

/// Returns why the pod is not ready. `UplinksReady` is ignored, because one broken cable would
/// otherwise stop every rollout.
fn find_failure(report: Option<&Report>) -> Option<String> {
    let Some(report) = report else {
        return Some(NO_REPORT.to_owned());
    };
    let required = [OVS_READY, CONTROLLER_READY, TUNNELS_READY];
    let mut conditions = report.conditions.iter();
    let failure = conditions.find(|c| !c.status && required.contains(&c.type_))?;
    Some(failure.message.clone())
}

/// The conditions show missing flows only for daemons that `hook start` has started.
async fn has_flows(node: &LocalNode, view: &View) -> bool {
    let Some(settings) = read_settings(view) else {
        return false;
    };
    let age = fetch_oldest_flow_age(&node.dirs, &settings.integration_bridge).await;
    matches!(age, Ok(Some(_)))
}
