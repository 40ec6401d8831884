//! Fills the caches. Standby replicas do so too, so that they can take over immediately.
//!
//! Only kinds that a tenant cannot write are watched in the whole cluster. All others are watched
//! in the namespaces that have an OVNChassis or an OVNChassisNode, so the controller never receives
//! an object from any other namespace.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, select_all};
use kube::Client;
use kube::runtime::watcher::Config;

use super::context::Context;
use super::triggers;
use crate::k8s::pods;
use crate::k8s::watch::OnMissingKind::{AssumeEmpty, Wait};
use crate::k8s::watch::Watches;
use crate::model::names::{MANAGED_BY, MANAGED_BY_LABEL};

/// A page is held in memory as a whole, and a kubelet can make each of its pods 9 MB of JSON.
const PODS_PER_PAGE: u32 = 10;

/// Runs all watches.
pub async fn run(client: Client, ctx: Arc<Context>) -> Infallible {
    let all = Config::default();

    let mut watches = Watches::new(client.clone());
    watches.add(&ctx.nodes, &all, Wait);
    watches.add(&ctx.chassis, &all, Wait);
    watches.add(&ctx.chassis_nodes, &all, Wait);
    watches.when_synced(follow_namespaces(&client, &ctx)).await
}

/// Waits until the caches have synced for all namespaces that are in use.
pub async fn wait_for_sync(ctx: &Context) {
    let mut synced = ctx.synced_namespaces.subscribe();
    let is_complete = synced.wait_for(|synced| {
        let synced = synced.as_ref();
        synced.is_some_and(|synced| synced.is_superset(&ctx.namespaces()))
    });
    // The sender lives as long as the context.
    let _ = is_complete.await;
}

/// Starts and stops the watches of each namespace as it comes into use and goes out of use.
async fn follow_namespaces(client: &Client, ctx: &Context) -> Infallible {
    let mut running: BTreeMap<String, BoxFuture<'_, Infallible>> = BTreeMap::new();
    loop {
        let namespaces = ctx.namespaces();
        ctx.synced_namespaces.send_modify(|synced| {
            let synced = synced.get_or_insert_default();
            synced.retain(|namespace| namespaces.contains(namespace));
        });
        for (unused, _) in running.extract_if(.., |namespace, _| !namespaces.contains(namespace)) {
            forget_namespace(ctx, &unused);
        }
        for namespace in namespaces {
            running
                .entry(namespace.clone())
                .or_insert_with(|| watch_namespace(client, ctx, namespace).boxed());
        }

        let has_watches = !running.is_empty();
        tokio::select! {
            (never, ..) = async { select_all(running.values_mut()).await }, if has_watches => {
                return never;
            }
            () = ctx.namespaces_changed.notified() => {}
        }
    }
}

async fn watch_namespace(client: &Client, ctx: &Context, namespace: String) -> Infallible {
    let all = Config::default();
    let managed = Config::default().labels(&format!("{MANAGED_BY_LABEL}={MANAGED_BY}"));
    let daemon_pods = Config::default()
        .labels(&pods::label_selector())
        .fields(pods::NO_MIRROR_PODS)
        .page_size(PODS_PER_PAGE);

    let mut watches = Watches::new(client.clone());
    watches.add_in(&namespace, &ctx.pods, &daemon_pods, Wait);
    watches.add_in(&namespace, &ctx.jobs, &managed, Wait);
    watches.add_in(&namespace, &ctx.config_maps, &managed, Wait);
    watches.add_in(&namespace, &ctx.daemon_sets, &managed, Wait);
    watches.add_in(&namespace, &ctx.service_accounts, &managed, Wait);
    watches.add_in(&namespace, &ctx.role_bindings, &managed, Wait);
    watches.add_in(&namespace, &ctx.centrals, &all, AssumeEmpty);
    watches.add_in(&namespace, &ctx.certificate_requests, &managed, AssumeEmpty);

    let start_reconciling = async {
        ctx.synced_namespaces.send_modify(|synced| {
            synced.get_or_insert_default().insert(namespace.clone());
        });
        triggers::enqueue_namespace(ctx, &namespace);
        std::future::pending().await
    };
    watches.when_synced(start_reconciling).await
}

fn forget_namespace(ctx: &Context, namespace: &str) {
    ctx.pods.forget(namespace);
    ctx.jobs.forget(namespace);
    ctx.config_maps.forget(namespace);
    ctx.daemon_sets.forget(namespace);
    ctx.service_accounts.forget(namespace);
    ctx.role_bindings.forget(namespace);
    ctx.centrals.forget(namespace);
    ctx.certificate_requests.forget(namespace);
}
