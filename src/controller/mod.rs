//! The controller translates Node labels into settings, moves gateway traffic, deletes chassis
//! registrations and reports status.
//!
//! ```text
//! Node labels ─► chassis reconciler ─► OVNChassisNode.spec ─► node reconciler ─► OVN databases,
//!                (budget, rollout)     (role, park, handover) (facts, phase)     agent settings
//!                        ▲                                           │
//!                        └──────────── status.drain.phase ◄──────────┘
//! ```
//!
//! This module starts the two reconcilers, and `triggers` decides which changes enqueue them. See
//! `docs/architecture.md` for the other modules.

mod central;
mod chassis;
mod context;
mod databases;
mod dns;
mod metrics;
mod node;
pub mod resources;
mod settings;
mod triggers;

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client, CustomResourceExt};
use tokio::task::JoinSet;

use crate::api::OVNChassis;
use crate::k8s::call::with_retries;
use crate::k8s::lease::{self, Claim, LeaseSettings};
use crate::k8s::watch::{OnMissingKind, Watches};
use crate::k8s::{self, ApiServer, Events, call, connect, nodes, pods};
use crate::model::names::{self, COMPONENT_OVN_CONTROLLER, COMPONENT_OVS};
use crate::ops::{self, Health, Metrics, Shutdown, format_error_chain};

use context::Context;
pub use metrics::ControllerMetrics;
use resources::ControllerImage;
pub use settings::ControllerArgs;
use triggers::cache;

/// Reconciles mostly wait for I/O, so these limits exceed the number of CPUs.
const MAX_CONCURRENT_NODES: u16 = 64;
const MAX_CONCURRENT_CHASSIS: u16 = 8;
/// How long the tasks have to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the controller until it receives a termination signal or loses the Lease.
pub async fn run(args: ControllerArgs) -> anyhow::Result<()> {
    ops::telemetry::init(args.log_format);
    let shutdown = Shutdown::on_signals().context("cannot listen for signals")?;

    let mut tasks = JoinSet::new();
    let claim = Claim::default();
    let lease = args.lease();
    let result = tokio::select! {
        result = serve(args, &lease, &claim, &mut tasks) => result,
        () = shutdown.requested() => Ok(()),
    };
    let result = result.inspect_err(|error| {
        ops::telemetry::write_termination_log(&format_error_chain(error.as_ref()))
    });

    tokio::time::timeout(SHUTDOWN_TIMEOUT, tasks.shutdown())
        .await
        .context("the tasks did not stop")?;
    // All writers have stopped, so the next leader can take over immediately.
    lease::release(connect().await?, &lease, &claim).await;
    result
}

/// Starts all tasks and returns the error of the first one that exits.
async fn serve(
    args: ControllerArgs,
    lease: &LeaseSettings,
    claim: &Claim,
    tasks: &mut JoinSet<anyhow::Error>,
) -> anyhow::Result<()> {
    let health = Health::default();
    let registry = Metrics::default();
    let metrics = ControllerMetrics::register(&registry);
    health.set_not_ready("api-server", "not connected yet");
    health.set_not_ready("watches", "waiting for caches to sync");
    let listener = ops::http::bind(args.metrics_addr).await?;
    tasks.spawn(ops::http::serve(listener, health.clone(), registry.clone()).map_into());

    let client = connect().await?;
    let image = fetch_controller_image(&client, &args).await?;
    ensure!(
        k8s::jobs::supports_managed_by(&client, &args.lease_namespace, &image.reference).await?,
        "this API server drops spec.managedBy from Jobs, so it would start pods for the \
         controller's Jobs. Use Kubernetes 1.32 or later, or enable the JobManagedBy feature gate"
    );
    health.set_ready("api-server");

    let (events, publisher) = Events::new(client.clone(), &args.identity);
    let api = ApiServer::new(client.clone(), claim.clone(), metrics.requests.clone());
    let ctx = Arc::new_cyclic(|ctx| build_context(ctx, args, image, api, events, &metrics));
    let scraped = ctx.clone();
    registry.on_scrape(move || metrics.set_gauges(&scraped));

    tasks.spawn(publisher.map_into());
    // Leader election has its own client, so that other requests cannot delay a renewal.
    tasks.spawn(lease::run_election(
        connect().await?,
        lease.clone(),
        claim.clone(),
    ));
    tasks.spawn(watch_and_reconcile(client, ctx, health));

    let first_exit = tasks.join_next().await.context("no task is running")?;
    Err(first_exit.context("a task panicked")?)
}

/// Reads the image and its pull settings from the controller's pod. `--image` overrides the image.
async fn fetch_controller_image(
    client: &Client,
    args: &ControllerArgs,
) -> anyhow::Result<ControllerImage> {
    let mut image = None;
    if let Ok(name) = std::env::var("POD_NAME") {
        let api: Api<Pod> = Api::namespaced(client.clone(), &args.lease_namespace);
        let what = format!("get Pod {}/{name}", args.lease_namespace);
        let pod = with_retries(|| call(&what, api.get(&name))).await?;
        image = pod.spec.and_then(ControllerImage::from_pod);
    }
    if let Some(reference) = &args.image {
        image
            .get_or_insert_default()
            .reference
            .clone_from(reference);
    }
    image.context(
        "cannot determine the controller's image: pass --image, or set POD_NAME and POD_NAMESPACE \
         and name the container \"controller\"",
    )
}

/// Runs the watches, and starts the reconcilers once this process is the leader. Standby replicas
/// watch as well, so that they can take over immediately.
async fn watch_and_reconcile(client: Client, ctx: Arc<Context>, health: Health) -> anyhow::Error {
    let managed = format!("{}={}", names::MANAGED_BY_LABEL, names::MANAGED_BY);
    let pod_selector = format!(
        "{}={},{} in ({COMPONENT_OVS},{COMPONENT_OVN_CONTROLLER})",
        names::NAME_LABEL,
        names::APP_NAME,
        names::COMPONENT_LABEL
    );
    let watches = Watches::new(client)
        .with(&ctx.nodes, "", OnMissingKind::Wait)
        .with(&ctx.chassis, "", OnMissingKind::Wait)
        .with(&ctx.chassis_nodes, "", OnMissingKind::Wait)
        .with(&ctx.jobs, &managed, OnMissingKind::Wait)
        .with(&ctx.pods, &pod_selector, OnMissingKind::Wait)
        .with(&ctx.config_maps, &managed, OnMissingKind::Wait)
        .with(&ctx.daemon_sets, &managed, OnMissingKind::Wait)
        .with(&ctx.service_accounts, &managed, OnMissingKind::Wait)
        .with(&ctx.role_bindings, &managed, OnMissingKind::Wait)
        .with_name(&ctx.crd, OVNChassis::crd_name(), OnMissingKind::AssumeEmpty)
        .with(&ctx.centrals, "", OnMissingKind::AssumeEmpty)
        .with(
            &ctx.certificate_requests,
            &managed,
            OnMissingKind::AssumeEmpty,
        );

    let reconcile = async {
        health.set_ready("watches");
        ctx.api.claim.wait_until_held().await;
        ctx.leader_since.get_or_init(Instant::now);

        let chassis_reconciler = ctx.chassis_reconciler.run(
            ctx.clone(),
            &ctx.chassis,
            MAX_CONCURRENT_CHASSIS,
            |ctx, object, state| chassis::reconcile(ctx, object, state).boxed(),
        );
        let node_reconciler = ctx.node_reconciler.run(
            ctx.clone(),
            &ctx.chassis_nodes,
            MAX_CONCURRENT_NODES,
            |ctx, object, state| node::reconcile(ctx, object, state).boxed(),
        );
        tokio::select! {
            () = chassis_reconciler => {}
            () = node_reconciler => {}
        }
    };

    // Wait for the caches to sync. Otherwise an object that is not listed yet would look deleted.
    watches.when_synced(reconcile).await;
    anyhow!("a reconciler exited")
}

/// Creates the context, wiring each cache to its index and its trigger.
fn build_context(
    ctx: &Weak<Context>,
    settings: ControllerArgs,
    image: ControllerImage,
    api: ApiServer,
    events: Events,
    metrics: &ControllerMetrics,
) -> Context {
    Context {
        nodes: cache(ctx, triggers::node_changed)
            .with_trim(nodes::trim)
            .with_index(triggers::index_node),
        chassis: cache(ctx, triggers::chassis_changed),
        chassis_nodes: cache(ctx, triggers::chassis_node_changed)
            .with_index(triggers::index_chassis_node),
        pods: cache(ctx, triggers::pod_changed)
            .with_trim(pods::trim)
            .with_index(triggers::index_pod),
        jobs: cache(ctx, triggers::job_changed),
        certificate_requests: cache(ctx, triggers::certificate_request_changed),
        config_maps: cache(ctx, triggers::owned_object_changed),
        daemon_sets: cache(ctx, triggers::owned_object_changed),
        service_accounts: cache(ctx, triggers::owned_object_changed),
        role_bindings: cache(ctx, triggers::owned_object_changed),
        crd: cache(ctx, triggers::crd_changed),
        pruned_fields: Default::default(),
        centrals: cache(ctx, |ctx, _, _| triggers::enqueue_all_chassis(ctx)),
        database_listener: triggers::database_listener(ctx),
        counters: metrics.counters.clone(),
        settings,
        image,
        api,
        events,
        leader_since: Default::default(),
        chassis_reconciler: Default::default(),
        node_reconciler: Default::default(),
        id_lock: Default::default(),
        shared_states: Default::default(),
    }
}
