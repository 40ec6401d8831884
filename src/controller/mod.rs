//! The controller turns labels into settings, moves gateway traffic, deletes registrations and writes the status.
//!
//! ```text
//! Node labels ─► chassis.rs ─► OVNChassisNode.spec: role, park, handover ─► node.rs ─► databases, settings for the agent
//!                    ▲   (admission.rs, roll.rs)                              │ (facts.rs, phase.rs)
//!                    └───────────────── status.drain: phase ◄─────────────────┘
//! ```
//!
//! This file starts the two reconcilers and says what wakes them. `docs/architecture.md` describes the other files.

mod central;
mod chassis;
mod context;
mod databases;
mod dns;
mod metrics;
mod node;
pub mod resources;
mod settings;

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use futures::FutureExt;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{Api, Client, CustomResourceExt, ResourceExt};
use tokio::task::JoinSet;

use crate::api::{NodePhase, OVNChassis, OVNChassisNode, pruned_fields};
use crate::k8s::call::retried;
use crate::k8s::lease::{self, Claim, LeaseSettings};
use crate::k8s::watch::{Absent, Watches};
use crate::k8s::{self, ApiServer, By, Cache, Events, ObjectKey, call, connect, nodes, pods};
use crate::model::names::{self, COMPONENT_OVN_CONTROLLER, COMPONENT_OVS};
use crate::ops::{self, Health, Metrics, Shutdown, chain};

use context::Context;
use databases::{Access, Change};
pub use metrics::ControllerMetrics;
use resources::OwnImage;
pub use settings::ControllerArgs;

/// How many objects are reconciled at the same time. A pass mostly waits for answers.
const NODES_AT_ONCE: u16 = 64;
const CHASSIS_AT_ONCE: u16 = 8;
/// Time that all tasks have to end.
const GRACE: Duration = Duration::from_secs(10);

/// Runs until a signal stops it, or the lease is lost.
pub async fn run(args: ControllerArgs) -> anyhow::Result<()> {
    ops::telemetry::init(args.log_format);
    let shutdown = Shutdown::on_signals().context("cannot listen for signals")?;
    let (mut tasks, claim, lease) = (JoinSet::new(), Claim::default(), args.lease());
    let result = tokio::select! {
        result = serve(args, &lease, &claim, &mut tasks) => result,
        () = shutdown.requested() => Ok(()),
    };
    let result = result.inspect_err(|error| ops::telemetry::say_last(&chain(error.as_ref())));
    tokio::time::timeout(GRACE, tasks.shutdown())
        .await
        .context("the tasks did not stop")?;
    // Nothing is written any more, so the next leader need not wait.
    lease::release(connect().await?, &lease, &claim).await;
    result
}

/// Starts all tasks. Returns the error of the first one that ends.
async fn serve(
    args: ControllerArgs,
    lease: &LeaseSettings,
    claim: &Claim,
    tasks: &mut JoinSet<anyhow::Error>,
) -> anyhow::Result<()> {
    let (health, registry) = (Health::default(), Metrics::default());
    let metrics = ControllerMetrics::register(&registry);
    health.set("api-server", Err("not reached yet".into()));
    health.set("watches", Err("the first lists are under way".into()));
    let listener = ops::http::bind(args.metrics_addr).await?;
    tasks.spawn(ops::http::serve(listener, health.clone(), registry.clone()).map_into());
    let client = connect().await?;
    let image = own_image(&client, &args).await?;
    ensure!(
        k8s::jobs::keeps_managed_by(&client, &args.lease_namespace, &image.reference).await?,
        "this API server drops spec.managedBy of Jobs (Kubernetes before 1.32): it would start real pods for the \
         controller's Jobs. Use Kubernetes 1.32 or later, or turn the feature gate JobManagedBy on"
    );
    health.set("api-server", Ok(()));

    let (events, publisher) = Events::new(client.clone(), &args.identity);
    let api = ApiServer::new(client.clone(), claim.clone(), metrics.requests.clone());
    let ctx = Arc::new_cyclic(|ctx| context(ctx, args, image, api, events, &metrics));
    let scraped = ctx.clone();
    registry.on_scrape(move || metrics.set_gauges(&scraped));
    tasks.spawn(publisher.map_into());
    // The lease has its own connection, so no load can delay its renewal.
    tasks.spawn(lease::lead(connect().await?, lease.clone(), claim.clone()));
    tasks.spawn(watch_and_reconcile(client, ctx, health));
    Err(tasks
        .join_next()
        .await
        .context("no task runs")?
        .context("a task panicked")?)
}

/// The image of the controller's own pod, and how it is pulled. `--image` replaces its name.
async fn own_image(client: &Client, args: &ControllerArgs) -> anyhow::Result<OwnImage> {
    let mut image = None;
    if let Ok(name) = std::env::var("POD_NAME") {
        let api: Api<Pod> = Api::namespaced(client.clone(), &args.lease_namespace);
        let pod = retried(|| {
            call(
                format!("get Pod {}/{name}", args.lease_namespace),
                api.get(&name),
            )
        })
        .await?;
        image = pod.spec.and_then(OwnImage::of_pod);
    }
    if let Some(reference) = &args.image {
        image
            .get_or_insert_default()
            .reference
            .clone_from(reference);
    }
    image.context(
        "the controller does not know its image: give --image, or set POD_NAME and POD_NAMESPACE \
         and name its container \"controller\"",
    )
}

/// Keeps the caches current, and runs the reconcilers once this process leads. A standby watches too, so it takes over at once.
async fn watch_and_reconcile(client: Client, ctx: Arc<Context>, health: Health) -> anyhow::Error {
    let ours = format!("{}={}", names::MANAGED_BY_LABEL, names::MANAGED_BY);
    let components = format!(
        "{} in ({COMPONENT_OVS},{COMPONENT_OVN_CONTROLLER})",
        names::COMPONENT_LABEL
    );
    let watches = Watches::new(client)
        .with(&ctx.nodes, "", Absent::Wait)
        .with(&ctx.chassis, "", Absent::Wait)
        .with(&ctx.objects, "", Absent::Wait)
        .with(&ctx.jobs, &ours, Absent::Wait)
        .with(
            &ctx.pods,
            &format!("{}={},{components}", names::NAME_LABEL, names::APP_NAME),
            Absent::Wait,
        )
        .with(&ctx.config_maps, &ours, Absent::Wait)
        .with(&ctx.daemon_sets, &ours, Absent::Wait)
        .with(&ctx.service_accounts, &ours, Absent::Wait)
        .with(&ctx.role_bindings, &ours, Absent::Wait)
        .with_name(&ctx.crd, OVNChassis::crd_name(), Absent::IsEmpty)
        .with(&ctx.centrals, "", Absent::IsEmpty)
        .with(&ctx.certificate_requests, &ours, Absent::IsEmpty);
    let reconcile = async {
        health.set("watches", Ok(()));
        ctx.api.claim.won().await;
        ctx.leads_since.get_or_init(Instant::now);
        tokio::select! {
            () = ctx.chassis_reconciler.run(ctx.clone(), &ctx.chassis, CHASSIS_AT_ONCE, |c, k, m| chassis::reconcile(c, k, m).boxed()) => {}
            () = ctx.node_reconciler.run(ctx.clone(), &ctx.objects, NODES_AT_ONCE, |c, k, m| node::reconcile(c, k, m).boxed()) => {}
        }
    };
    // An object that is not listed yet must never look like a deleted one.
    watches.when_synced(reconcile).await;
    anyhow!("a reconciler ended")
}

/// Creates the caches, each with its index and with the function that wakes the reconcilers.
fn context(
    ctx: &Weak<Context>,
    settings: ControllerArgs,
    image: OwnImage,
    api: ApiServer,
    events: Events,
    metrics: &ControllerMetrics,
) -> Context {
    let listener = ctx.clone();
    Context {
        nodes: cache(ctx, node_changed)
            .trimmed(nodes::trim)
            .indexed(|node| {
                let machine = nodes::machine_of(node).map(By::Machine);
                machine
                    .into_iter()
                    .chain(nodes::internal_ip(node).map(By::Address))
                    .collect()
            }),
        chassis: cache(ctx, chassis_changed),
        objects: cache(ctx, object_changed).indexed(|object| {
            vec![
                By::Node(object.name_any()),
                By::Owner(object.owner()),
                By::Id(object.spec.system_id.clone()),
            ]
        }),
        pods: cache(ctx, pod_changed).trimmed(pods::trim).indexed(|pod| {
            let node = pods::node_name(pod).map(|name| By::Node(name.into()));
            node.into_iter()
                .chain(chassis_of(pod).map(By::Owner))
                .collect()
        }),
        jobs: cache(ctx, |ctx, job, _| {
            ctx.node_reconciler
                .wake(beside(job, node::jobs::node_of(job)))
        }),
        certificate_requests: cache(ctx, |ctx, request, _| {
            ctx.node_reconciler
                .wake(node::certificates::node_of(request))
        }),
        config_maps: cache(ctx, owned_object_changed),
        daemon_sets: cache(ctx, owned_object_changed),
        service_accounts: cache(ctx, owned_object_changed),
        role_bindings: cache(ctx, owned_object_changed),
        crd: cache(ctx, crd_changed),
        pruned_fields: Default::default(),
        centrals: cache(ctx, |ctx, _, _| wake_all_chassis(ctx)),
        database_listener: Arc::new(move |access, change| {
            listener
                .upgrade()
                .inspect(|ctx| database_changed(ctx, access, change));
        }),
        counters: metrics.counters.clone(),
        settings,
        image,
        api,
        events,
        leads_since: Default::default(),
        chassis_reconciler: Default::default(),
        node_reconciler: Default::default(),
        id_lock: Default::default(),
        shared: Default::default(),
    }
}

/// The old and the new state of an object. One is None if the object was created or deleted.
type States<'a, K> = [Option<&'a K>; 2];

/// Returns a cache that calls `changed` with the last known state of an object, and with both states.
fn cache<K: k8s::cache::Kept>(
    ctx: &Weak<Context>,
    changed: fn(&Context, &K, States<K>),
) -> Cache<K> {
    let ctx = ctx.clone();
    Cache::new(move |old, new| {
        if let (Some(ctx), Some(object)) = (ctx.upgrade(), new.or(old)) {
            changed(&ctx, object, [old, new]);
        }
    })
}

/// The key of another object in the same namespace.
fn beside(object: &impl ResourceExt, name: Option<&str>) -> Option<ObjectKey> {
    Some(ObjectKey::new(object.namespace()?, name?))
}

/// The OVNChassis that an object's labels name.
fn chassis_of(object: &impl ResourceExt) -> Option<ObjectKey> {
    beside(
        object,
        object
            .labels()
            .get(names::INSTANCE_LABEL)
            .map(String::as_str),
    )
}

fn wake_all_chassis(ctx: &Context) {
    ctx.chassis_reconciler.wake(
        ctx.chassis
            .all()
            .iter()
            .map(|chassis| ObjectKey::of(&**chassis)),
    );
}

fn owned_object_changed<K: ResourceExt>(ctx: &Context, _: &K, states: States<K>) {
    ctx.chassis_reconciler
        .wake(states.into_iter().flatten().filter_map(chassis_of));
}

fn crd_changed(ctx: &Context, crd: &CustomResourceDefinition, _: States<CustomResourceDefinition>) {
    *ctx.pruned_fields.lock() = pruned_fields(crd);
    wake_all_chassis(ctx);
    for chassis in ctx.chassis.all() {
        ctx.wake_nodes(By::Owner(ObjectKey::of(&*chassis)));
    }
}

fn node_changed<'a>(ctx: &Context, node: &Node, [old, new]: States<'a, Node>) {
    let relevant = |n: &'a Node| {
        (
            n.uid(),
            n.labels(),
            n.annotations(),
            nodes::is_unschedulable(n),
            &n.status,
        )
    };
    if old.map(relevant) != new.map(relevant) {
        ctx.wake_nodes(By::Node(node.name_any()));
        wake_all_chassis(ctx);
    }
    if new.is_none() {
        // The same machine may wait for this system-id under a new name.
        ctx.wake_nodes(By::Id(None));
    }
}

fn chassis_changed(ctx: &Context, chassis: &OVNChassis, [old, new]: States<OVNChassis>) {
    let key = ObjectKey::of(chassis);
    let specification = |chassis: &OVNChassis| {
        (
            chassis.uid(),
            chassis.metadata.generation,
            chassis.is_deleted(),
            chassis::acceptance::needs_confirmation(chassis),
        )
    };
    match old
        .zip(new)
        .filter(|(old, new)| specification(old) == specification(new))
    {
        // Phases and Jobs wait until the status shows their result.
        Some((old, new)) => {
            for (one, other) in [(old, new), (new, old)] {
                let changed = one
                    .shown()
                    .nodes
                    .iter()
                    .filter(|entry| other.entry(&entry.name) != Some(entry));
                ctx.node_reconciler
                    .wake(changed.map(|entry| ObjectKey::new(&key.namespace, &entry.name)));
            }
        }
        // The settings of its nodes may have changed, or their owner.
        None => {
            ctx.wake_nodes(By::Owner(key.clone()));
            wake_all_chassis(ctx);
            ctx.forget_deleted();
        }
    }
    ctx.chassis_reconciler.wake([key]);
}

fn object_changed(ctx: &Context, object: &OVNChassisNode, states: States<OVNChassisNode>) {
    let [old_id, new_id] = states.map(|object| object?.spec.system_id.as_ref());
    if old_id.is_some() && old_id != new_id {
        // Another node may wait for this system-id.
        ctx.wake_nodes(By::Id(None));
    }
    if let [_, None] = states {
        // Another OVNChassis may wait for this node.
        wake_all_chassis(ctx);
        ctx.forget_deleted();
    }
    ctx.node_reconciler.wake([ObjectKey::of(object)]);
    ctx.chassis_reconciler.wake([object.owner()]);
}

fn pod_changed(ctx: &Context, pod: &Pod, _: States<Pod>) {
    ctx.node_reconciler.wake(beside(pod, pods::node_name(pod)));
    ctx.chassis_reconciler.wake(chassis_of(pod));
}

/// Wakes the nodes that the changed rows name, and the other candidates of a changed port.
fn database_changed(ctx: &Context, access: &Access, change: Change) {
    let users = ctx.shared.lock().clone();
    for (key, shared) in users {
        let Some(link) = shared.link.as_ref().filter(|link| link.access == *access) else {
            continue;
        };
        let (Change::Northbound(rows) | Change::Southbound(rows)) = &change else {
            // An active node waits for no database.
            let waiting = ctx
                .objects_of(&key)
                .into_iter()
                .filter(|object| object.phase() != NodePhase::Active);
            ctx.node_reconciler
                .wake(waiting.map(|object| ObjectKey::of(&*object)));
            ctx.chassis_reconciler.wake([key]);
            continue;
        };
        let mut ids = rows.chassis.clone();
        link.northbound
            .read(|index| ids.extend(rows.ports.iter().flat_map(|port| index.candidates_of(port))));
        let nodes: Vec<_> = ids.iter().map(|id| ctx.objects_with_id(id)).collect();
        // A registration without a node may be that of a node that left, or one that a new node claims.
        let is_foreign = matches!(change, Change::Southbound(_)) && nodes.iter().any(Vec::is_empty);
        if is_foreign {
            ctx.wake_nodes(By::Id(None));
        }
        ctx.node_reconciler.wake(
            nodes
                .iter()
                .flatten()
                .map(|object| ObjectKey::of(&**object)),
        );
        let northd_version = link
            .southbound
            .read(|index| index.northd_version())
            .flatten();
        if northd_version.is_some() && northd_version != shared.central.northd_version {
            ctx.chassis_reconciler.wake([key.clone()]);
        }
        let is_concerned = shared.depends_on_databases
            && nodes.iter().flatten().any(|object| object.owner() == key);
        ctx.chassis_reconciler
            .wake((is_foreign || is_concerned).then_some(key));
    }
}
