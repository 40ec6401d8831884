//! The controller translates Node labels into settings, moves gateway traffic, deletes chassis
//! registrations and reports status.
//!
//! ```text
//! Node labels ─► chassis reconciler ─► OVNChassisNode.spec ─► node reconciler ─► OVN databases,
//!                (guard, roles)        (role)                 (facts, phase)     agent settings
//!                        ▲                                           │
//!                        └──────────── status.lifecycle.phase ◄──────────┘
//! ```
//!
//! To follow a drain, start with [`lifecycle`]. The controller does not run the daemons: that is up to
//! a [`provisioner`].
//!
//! This file starts the reconcilers. [`watches`] fills their caches, and [`triggers`] decides
//! which changes enqueue them. See `docs/architecture.md` for the other modules.

// Bad input must never cause a panic.
#![warn(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic
)]

mod args;
pub mod central;
mod chassis;
pub mod context;
mod databases;
mod debounce;
mod drain_blocker;
mod external;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
pub mod gateway;
pub mod health;
pub mod identity;
pub mod lifecycle;
pub mod membership;
mod metrics;
#[cfg(any(test, feature = "fixtures"))]
pub mod model;
mod node;
pub mod provisioner;
mod provisioners;
pub mod resources;
pub mod status;
pub mod triggers;
pub mod watches;

use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client};
use ovn_chassis_runtime::k8s::call::with_retries;
use ovn_chassis_runtime::k8s::lease::{self, Leadership, LeaseSettings};
use ovn_chassis_runtime::k8s::{ApiServer, Decoded, Events, call, connect, nodes};
use ovn_chassis_runtime::ops::{self, Health, Metrics, Shutdown, format_error_chain};
use tokio::task::JoinSet;

pub use args::ControllerArgs;
use context::Context;
use drain_blocker::DrainBlockers;
pub use metrics::ControllerMetrics;
use provisioner::Provisioner;
use provisioners::Provisioners;
use resources::ControllerImage;
use triggers::cache;

/// Reconciles mostly wait for I/O, so these limits exceed the number of CPUs.
const MAX_CONCURRENT_NODES: u16 = 64;
const MAX_CONCURRENT_CHASSIS: u16 = 8;
/// Each sends up to three requests at a time. If they hang, some of the API client's 16 concurrent
/// requests must remain for the other reconcilers.
const MAX_CONCURRENT_REPORTS: u16 = 4;
/// How long the tasks have to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the operator, given the context for its caches and the registry for its metrics.
pub type NewOperator = Box<dyn FnOnce(&Weak<Context>, &Metrics) -> Box<dyn Provisioner>>;

/// Runs the controller until it receives a termination signal or loses the Lease. Without an
/// operator, it manages only the OVNChassis that have `spec.externalPods`.
pub fn run(args: ControllerArgs, operator: Option<NewOperator>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new().context("cannot start the async runtime")?;
    runtime.block_on(run_until_shutdown(args, operator))
}

async fn run_until_shutdown(
    args: ControllerArgs,
    operator: Option<NewOperator>,
) -> anyhow::Result<()> {
    ops::telemetry::init(args.log_format);
    let shutdown = Shutdown::on_signals().context("cannot listen for signals")?;

    let mut tasks = JoinSet::new();
    let leadership = Leadership::default();
    let lease = args.lease();
    let blockers = OnceLock::<Arc<DrainBlockers>>::new();
    let may_exit = async {
        shutdown.requested().await;
        if let Some(blockers) = blockers.get() {
            blockers.prepare_exit().await;
        }
    };
    let result = tokio::select! {
        result = serve(args, operator, &lease, &leadership, &blockers, &mut tasks) => result,
        () = may_exit => Ok(()),
    };
    let result = result.inspect_err(|error| {
        ops::telemetry::write_termination_log(&format_error_chain(error.as_ref()))
    });

    tokio::time::timeout(SHUTDOWN_TIMEOUT, tasks.shutdown())
        .await
        .context("the tasks did not stop")?;
    // All writers have stopped, so the next leader can take over immediately.
    lease::release(connect().await?, &lease, &leadership).await;
    result
}

/// Starts all tasks and returns the error of the first one that exits.
async fn serve(
    args: ControllerArgs,
    operator: Option<NewOperator>,
    lease: &LeaseSettings,
    leadership: &Leadership,
    blockers: &OnceLock<Arc<DrainBlockers>>,
    tasks: &mut JoinSet<anyhow::Error>,
) -> anyhow::Result<()> {
    let health = Health::default();
    let registry = Metrics::default();
    let metrics = ControllerMetrics::register(&registry);
    health.set_not_ready("watches", "waiting for caches to sync");
    let listener = ops::http::bind(args.metrics_addr).await?;
    tasks.spawn(ops::http::serve(listener, health.clone(), registry.clone()).map_into());

    let client = connect().await?;
    let image = fetch_controller_image(&client, &args).await?;

    let (events, publisher) = Events::new(client.clone(), &args.identity);
    let api = ApiServer::new(client.clone(), leadership.clone(), metrics.requests.clone());
    let ctx = Arc::new_cyclic(|ctx| build_context(ctx, args, image, api, events, &metrics));
    let operator = operator.map(|new| new(&Arc::downgrade(&ctx), &registry));
    let provisioners = Arc::new(Provisioners::new(operator));
    let scraped = (ctx.clone(), provisioners.clone());
    registry.on_scrape(move || metrics.set_gauges(&scraped.0, &scraped.1));

    let blockers =
        blockers.get_or_init(|| DrainBlockers::new(ctx.clone(), provisioners.clone()).into());
    tasks.spawn(blockers.clone().run(client.clone()).map_into());
    tasks.spawn(publisher.map_into());
    tasks.spawn(watches::run(client, ctx.clone(), provisioners.clone()).map_into());
    tasks.spawn(reconcile_as_leader(ctx.clone(), provisioners));

    // Leader election has its own client, so that other requests cannot delay a renewal.
    let election = lease::run_election(connect().await?, lease.clone(), leadership.clone());
    tasks.spawn(async move {
        // A replica that cannot read its objects must leave the Lease to one that can.
        watches::wait_for_sync(&ctx).await;
        health.set_ready("watches");
        election.await
    });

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
        let api: Api<Decoded<Pod>> = Api::namespaced(client.clone(), &args.lease_namespace);
        let what = format!("get Pod {}/{name}", args.lease_namespace);
        let Decoded(pod) = with_retries(|| call(&what, api.get(&name))).await?;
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

/// Runs the reconcilers once this process is the leader.
async fn reconcile_as_leader(ctx: Arc<Context>, provisioners: Arc<Provisioners>) -> anyhow::Error {
    ctx.api.leadership.wait_until_leader().await;
    ctx.leader_since.get_or_init(Instant::now);

    let shared = Arc::new((ctx.clone(), provisioners));
    let chassis_reconciler = ctx.chassis_reconciler.run(
        shared.clone(),
        &ctx.chassis,
        MAX_CONCURRENT_CHASSIS,
        |(ctx, provisioners), object, state| {
            chassis::reconcile(ctx, provisioners, object, state).boxed()
        },
    );
    let node_reconciler = ctx.node_reconciler.run(
        shared.clone(),
        &ctx.chassis_nodes,
        MAX_CONCURRENT_NODES,
        |(ctx, provisioners), object, state| {
            node::reconcile(ctx, provisioners, object, state).boxed()
        },
    );
    let reporter = ctx.reporter.run(
        ctx.clone(),
        &ctx.chassis_nodes,
        MAX_CONCURRENT_REPORTS,
        |ctx, object, ()| lifecycle::reporter::reconcile(ctx, object).boxed(),
    );
    tokio::select! {
        () = reporter => {}
        () = chassis_reconciler => {}
        () = node_reconciler => {}
    }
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
        nodes: cache(ctx, triggers::node_changed).with_trim(nodes::trim),
        chassis: cache(ctx, triggers::chassis_changed),
        chassis_nodes: cache(ctx, triggers::chassis_node_changed)
            .with_index(triggers::index_chassis_node),
        jobs: cache(ctx, triggers::job_changed),
        config_maps: cache(ctx, triggers::owned_object_changed),
        centrals: cache(ctx, |ctx, _, _| triggers::enqueue_all_chassis(ctx)),
        database_listener: triggers::database_listener(ctx),
        counters: metrics.counters.clone(),
        settings,
        image,
        api,
        events,
        leader_since: Default::default(),
        pods: Default::default(),
        scopes_changed: Default::default(),
        synced_scopes: Default::default(),
        chassis_reconciler: Default::default(),
        node_reconciler: Default::default(),
        reporter: Default::default(),
        rejections: Default::default(),
        missing_blockers: Default::default(),
        id_lock: Default::default(),
        shared_states: Default::default(),
    }
}
