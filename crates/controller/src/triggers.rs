//! Maps changes in the caches and in the OVN databases to the objects that need a reconcile.

use std::sync::{Arc, Weak};

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::names;
use ovn_chassis_api::{NodePhase, OVNChassis, OVNChassisNode, OVNChassisNodeStatus};
use ovn_chassis_runtime::k8s::cache::CachedResource;
use ovn_chassis_runtime::k8s::{Cache, IndexKey, ObjectKey, nodes, pods};

use super::context::{Context, SharedState};
use super::databases::{Change, DatabaseClients, DatabaseConfig, Listener};
use super::{health, lifecycle};

/// The old and the new version of an object. One is `None` if it was created or deleted.
pub type Versions<'a, K> = [Option<&'a K>; 2];

/// Returns a cache that calls `on_change` with the last known version of a changed object, and with
/// its old and new versions.
pub fn cache<K: CachedResource>(
    ctx: &Weak<Context>,
    on_change: fn(&Context, &K, Versions<K>),
) -> Cache<K> {
    let ctx = ctx.clone();
    Cache::new(move |old, new| {
        if let (Some(ctx), Some(object)) = (ctx.upgrade(), new.or(old)) {
            on_change(&ctx, object, [old, new]);
        }
    })
}

pub fn index_chassis_node(node: &OVNChassisNode) -> Vec<IndexKey> {
    vec![
        IndexKey::Node(node.name_any()),
        IndexKey::Owner(node.owner()),
        IndexKey::SystemId(node.spec.system_id.clone()),
    ]
}

/// Returns the key for `name` in the namespace of `object`.
fn sibling_key(object: &impl ResourceExt, name: Option<&str>) -> Option<ObjectKey> {
    Some(ObjectKey::new(object.namespace()?, name?))
}

/// Returns the OVNChassis that the object's instance label refers to.
fn owning_chassis(object: &impl ResourceExt) -> Option<ObjectKey> {
    let name = object.labels().get(names::INSTANCE_LABEL)?;
    sibling_key(object, Some(name))
}

pub fn enqueue_all_chassis(ctx: &Context) {
    let all = ctx.chassis.all();
    ctx.chassis_reconciler
        .enqueue(all.iter().map(|chassis| ObjectKey::from_object(&**chassis)));
}

/// Enqueues all OVNChassis and OVNChassisNodes in a namespace.
pub fn enqueue_namespace(ctx: &Context, namespace: &str) {
    fn keys_in<K: CachedResource>(cache: &Cache<K>, namespace: &str) -> Vec<ObjectKey> {
        let all = cache.all();
        let keys = all.iter().map(|object| ObjectKey::from_object(&**object));
        keys.filter(|key| key.namespace == namespace).collect()
    }
    ctx.chassis_reconciler
        .enqueue(keys_in(&ctx.chassis, namespace));
    ctx.node_reconciler
        .enqueue(keys_in(&ctx.chassis_nodes, namespace));
}

/// Enqueues the OVNChassis that a generated object belongs to.
pub fn owned_object_changed<K: ResourceExt>(ctx: &Context, _: &K, versions: Versions<K>) {
    let owners = versions.into_iter().flatten().filter_map(owning_chassis);
    ctx.chassis_reconciler.enqueue(owners);
}

pub fn job_changed(ctx: &Context, job: &Job, _: Versions<Job>) {
    ctx.node_reconciler
        .enqueue(sibling_key(job, lifecycle::jobs::node_name(job)));
}

pub fn node_changed(ctx: &Context, node: &Node, versions: Versions<Node>) {
    if !matches!(versions, [Some(old), Some(new)] if is_equivalent_node(old, new)) {
        ctx.enqueue_nodes(IndexKey::Node(node.name_any()));
        enqueue_all_chassis(ctx);
    }
    if let [_, None] = versions {
        // The same machine may be waiting for this system-id under a new name.
        ctx.enqueue_nodes(IndexKey::SystemId(None));
    }
}

/// Whether two versions of a Node agree in all fields that the reconcilers read.
fn is_equivalent_node(old: &Node, new: &Node) -> bool {
    old.uid() == new.uid()
        && old.labels() == new.labels()
        && old.annotations() == new.annotations()
        && nodes::is_cordoned(old) == nodes::is_cordoned(new)
        && old.status == new.status
}

pub fn chassis_changed(ctx: &Context, chassis: &OVNChassis, versions: Versions<OVNChassis>) {
    let key = ObjectKey::from_object(chassis);
    match versions {
        [Some(old), Some(new)] if has_same_desired_state(old, new) => {
            // Phases and Jobs wait for their result to appear in the status.
            for (one, other) in [(old, new), (new, old)] {
                let changed = one
                    .status_or_default()
                    .nodes
                    .iter()
                    .filter(|entry| other.node_record(&entry.name) != Some(entry))
                    .map(|entry| ObjectKey::new(&key.namespace, &entry.name));
                ctx.node_reconciler.enqueue(changed);
            }
        }
        _ => {
            // The settings or the owner of its nodes may have changed.
            ctx.enqueue_nodes(IndexKey::Owner(key.clone()));
            enqueue_all_chassis(ctx);
            ctx.forget_deleted();
            ctx.scopes_changed.notify_one();
        }
    }
    ctx.chassis_reconciler.enqueue([key]);
}

fn has_same_desired_state(old: &OVNChassis, new: &OVNChassis) -> bool {
    old.uid() == new.uid()
        && old.metadata.generation == new.metadata.generation
        && old.is_deleted() == new.is_deleted()
        && old.has_orphan_finalizer() == new.has_orphan_finalizer()
}

pub fn chassis_node_changed(
    ctx: &Context,
    node: &OVNChassisNode,
    versions: Versions<OVNChassisNode>,
) {
    let [old_id, new_id] = versions.map(|node| node?.spec.system_id.as_ref());
    if old_id.is_some() && old_id != new_id {
        // Another node may be waiting for this system-id.
        ctx.enqueue_nodes(IndexKey::SystemId(None));
    }
    if let [_, None] = versions {
        // Another OVNChassis may be waiting for this node.
        enqueue_all_chassis(ctx);
        ctx.forget_deleted();
        ctx.rejections.lock().remove(&ObjectKey::from_object(node));
    }
    ctx.node_reconciler.enqueue([ObjectKey::from_object(node)]);
    if !matches!(versions, [Some(old), Some(new)] if is_equivalent_successor(old, new)) {
        enqueue_peers(ctx, node);
    }
    if !matches!(versions, [Some(old), Some(new)] if is_heartbeat(old, new)) {
        ctx.chassis_reconciler.enqueue([node.owner()]);
    }
    if versions.iter().any(Option::is_none) {
        ctx.scopes_changed.notify_one();
    }
}

/// Whether nothing but the heartbeat has changed.
fn is_heartbeat(old: &OVNChassisNode, new: &OVNChassisNode) -> bool {
    let without_heartbeat = |node: &OVNChassisNode| OVNChassisNodeStatus {
        heartbeat: None,
        ..node.status.clone().unwrap_or_default()
    };
    old.heartbeat() != new.heartbeat()
        && old.metadata.generation == new.metadata.generation
        && without_heartbeat(old) == without_heartbeat(new)
}

/// Whether two versions of a node agree in all fields that decide whether it can take over ports.
fn is_equivalent_successor(old: &OVNChassisNode, new: &OVNChassisNode) -> bool {
    health::has_same_report(old, new)
        && old.lifecycle().placement == new.lifecycle().placement
        && old.observed_sync_generation() == new.observed_sync_generation()
        && old.unreachable_peers() == new.unreachable_peers()
        && old.transfer_results() == new.transfer_results()
        && old.failed_transfer_checks() == new.failed_transfer_checks()
        && old.transfer_endpoint() == new.transfer_endpoint()
        && old.spec.node_ip == new.spec.node_ip
        && old.phase() == new.phase()
        && old.spec.role == new.spec.role
        && old.planned_restart() == new.planned_restart()
}

/// Enqueues the nodes that share a gateway port with `node`. A compute node has none.
fn enqueue_peers(ctx: &Context, node: &OVNChassisNode) {
    let (Some(databases), Some(id)) = (ctx.databases(&node.owner()), &node.spec.system_id) else {
        return;
    };
    let id = SystemId::new(id);
    let peers = databases.northbound.read(|index| index.peers_of(&id));
    for peer in peers.unwrap_or_default() {
        ctx.enqueue_nodes(IndexKey::SystemId(Some(peer.to_string())));
    }
}

/// Returns a cache for the pods of an OVNChassis.
pub fn pod_cache(ctx: &Arc<Context>, chassis: ObjectKey) -> Cache<Pod> {
    let ctx = Arc::downgrade(ctx);
    let cache = Cache::new(move |old: Option<&Pod>, new| {
        if let (Some(ctx), Some(pod)) = (ctx.upgrade(), new.or(old)) {
            ctx.node_reconciler
                .enqueue(sibling_key(pod, pods::node_name(pod)));
            ctx.chassis_reconciler.enqueue([chassis.clone()]);
        }
    });
    cache.with_trim(pods::trim).with_index(|pod| {
        let node = pods::node_name(pod);
        Vec::from_iter(node.map(|name| IndexKey::Node(name.into())))
    })
}

/// Returns a listener that forwards a database change to each OVNChassis that uses the database.
pub fn database_listener(ctx: &Weak<Context>) -> Listener {
    let ctx = ctx.clone();
    Arc::new(move |config: &DatabaseConfig, change| {
        let Some(ctx) = ctx.upgrade() else { return };
        let states = ctx.shared_states.lock().clone();
        for (key, shared) in states {
            if let Some(databases) = &shared.databases
                && databases.config == *config
            {
                database_changed(&ctx, key, &shared, databases, &change);
            }
        }
    })
}

/// Enqueues the nodes that the changed rows refer to, and the other candidates of a changed port.
fn database_changed(
    ctx: &Context,
    key: ObjectKey,
    shared: &SharedState,
    databases: &DatabaseClients,
    change: &Change,
) {
    let (Change::Northbound(rows) | Change::Southbound(rows)) = change else {
        connection_changed(ctx, key);
        return;
    };

    let mut ids = rows.chassis.clone();
    databases.northbound.read(|index| {
        ids.extend(rows.ports.iter().flat_map(|port| index.candidates_of(port)));
    });
    for id in &ids {
        tracing::trace!(chassis = %id, "rows changed");
    }
    let nodes: Vec<_> = ids.iter().map(|id| ctx.chassis_nodes_with_id(id)).collect();

    // A registration without a node may belong to a node that left, or to one that is joining.
    let has_unknown_chassis =
        matches!(change, Change::Southbound(_)) && nodes.iter().any(Vec::is_empty);
    if has_unknown_chassis {
        ctx.enqueue_nodes(IndexKey::SystemId(None));
    }
    ctx.node_reconciler.enqueue(
        nodes
            .iter()
            .flatten()
            .map(|node| ObjectKey::from_object(&**node)),
    );

    let southbound = databases.southbound_facts();
    let has_new_southbound = southbound.is_some_and(|facts| facts != shared.central.southbound);
    let affects_plan =
        shared.depends_on_databases && nodes.iter().flatten().any(|node| node.owner() == key);
    if has_unknown_chassis || has_new_southbound || affects_plan {
        ctx.chassis_reconciler.enqueue([key]);
    }
}

fn connection_changed(ctx: &Context, key: ObjectKey) {
    // Active nodes wait for a database only to learn whether OVN has moved their ports.
    let waiting = ctx
        .chassis_nodes_of(&key)
        .into_iter()
        .filter(|node| node.phase() != NodePhase::Active || node.may_host_ports())
        .map(|node| ObjectKey::from_object(&*node));
    ctx.node_reconciler.enqueue(waiting);
    ctx.chassis_reconciler.enqueue([key]);
}
