//! Writes the Jobs of a node, and the label and the annotations of its Node.
//!
//! This is a reconciler of its own, so that a slow or rejected write cannot delay a move of gateway
//! ports. The node reconciler enqueues a node that has something to write. Only a node whose ports
//! have already left waits for that: see [`super::phase::Facts::awaits_reporter`].

use std::sync::Arc;

use futures::future::join;
use kube::runtime::controller::Action;
use ovn_chassis_api::{OVNChassis, OVNChassisNode};
use ovn_chassis_runtime::k8s::events::{reference, warning};
use ovn_chassis_runtime::k8s::{KubeError, ObjectKey, Result};

use super::{job_sync, messages, node_metadata, objects, orphan};
use crate::context::{Context, Rejection, Rejections};

/// Takes the next step for the Jobs and for the Node. Their caches then enqueue the node.
///
/// # Errors
///
/// Returns the first API error, so that the write is retried.
pub async fn reconcile(ctx: &Context, chassis_node: Arc<OVNChassisNode>) -> Result<Action> {
    let chassis = orphan::find_owner(ctx, &chassis_node);
    let Some(chassis) = chassis.filter(|owner| !orphan::is_orphaned(ctx, owner, &chassis_node))
    else {
        return Ok(Action::await_change());
    };

    let jobs = job_sync::sync(ctx, &chassis, &chassis_node);
    let node = objects::patch_node(ctx, &chassis_node, |node| {
        node_metadata::plan(&chassis, &chassis_node, node)
    });
    let (jobs, node) = join(jobs, node).await;

    let rejections = Rejections {
        jobs: find_rejection(&jobs),
        node: find_rejection(&node),
    };
    record(ctx, &chassis, &chassis_node, rejections);
    jobs.and(node).map(|()| Action::await_change())
}

fn find_rejection(result: &Result<()>) -> Option<Rejection> {
    let error = result.as_ref().err()?;
    (error.needs_administrator() || error.is_timeout()).then(|| Rejection {
        explanation: messages::explain_rejection(error),
        is_namespace_terminating: matches!(error, KubeError::NamespaceTerminating { .. }),
    })
}

/// Passes the rejections to the node reconciler. A new one also gets an event, because a drain
/// without Jobs may end before anybody has read its status.
fn record(ctx: &Context, chassis: &OVNChassis, chassis_node: &OVNChassisNode, new: Rejections) {
    let key = ObjectKey::from_object(chassis_node);
    let old = ctx.rejections.lock().insert(key.clone(), new.clone());
    let old = old.unwrap_or_default();
    if new == old {
        return;
    }

    for rejection in new.iter() {
        if !old.iter().any(|known| known == rejection) {
            let (reason, message) = &rejection.explanation;
            let event = warning(reason.as_str(), &format!("node {}: {message}", key.name));
            ctx.events.publish_later(reference(chassis), event);
        }
    }
    ctx.node_reconciler.enqueue([key]);
}
