//! Reconciles one OVNChassis: which nodes it has, which role each may have now, and whose pods are replaced next.

pub mod acceptance;
pub mod budget;
pub mod output;
pub mod pod_failures;
pub mod rollout;
pub mod status;
pub mod suspension;
pub mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use serde_json::{Value, json};

use self::budget::{Admitted, Limits, admit};
use self::pod_failures::PodFailures;
use self::rollout::{Health, RollingNode, Stage};
use self::status::ChassisFacts;
use crate::api::{
    Handover, LastGateway, NodePhase, OVNChassis, OVNChassisNode, OVNChassisNodeSpec, Role,
};
use crate::controller::central::{CONNECT_TIME, Connection};
use crate::controller::context::Context;
use crate::controller::node::facts;
use crate::controller::resources::{RenderContext, daemon_sets::most_rolling, node::chassis_node};
use crate::k8s::nodes::{is_annotated, machine_of};
use crate::k8s::pods::{self, PodView};
use crate::k8s::{By, ClusterError, NOW, ObjectKey, Result, call, difference};
use crate::model::ids::{NodeName, SystemId};
use crate::model::names::{self, COMPONENT_OVN_CONTROLLER, COMPONENT_OVS, FINALIZER};
use crate::model::{conditions::node, reason::Reason};
use crate::ops::step;

/// How long a parked gateway has to be healthy before its traffic comes back. An earlier return loses more packets.
const RESTED: Duration = Duration::from_secs(15);
/// How long a node counts towards the limits after it left, or gave up the gateway role.
const LATELY: SignedDuration = SignedDuration::from_hours(1);
/// Most objects that one pass writes, so that the status is not delayed; and how many of them at the same time.
const MOST_WRITES: usize = 200;
const WRITES_AT_ONCE: usize = 16;
const LONGEST_REST: Duration = Duration::from_millis(100);
/// The time between passes while a daemon that took over is not ready.
const WHILE_FAILING: Duration = Duration::from_secs(1);
/// The longest time between passes. No event tells when the API server begins or ceases to refuse a request.
const RESYNC: Duration = Duration::from_secs(10);

/// What the chassis reconciler remembers between passes. A new leader can do without it.
#[derive(Default)]
pub struct Memory {
    central: Connection,
    render: output::Memory,
    pod_failures: PodFailures,
    /// Since when parked gateways have been healthy, by name.
    healthy_since: BTreeMap<String, Instant>,
    /// Since when the Southbound can be read.
    southbound_since: Option<Timestamp>,
}

/// Runs one pass. If it wrote no status, it then rests for as long as it took, so that many changes share the next pass.
pub async fn reconcile(
    ctx: &Context,
    chassis: Arc<OVNChassis>,
    memory: &mut Memory,
) -> Result<Duration> {
    let begun = Instant::now();
    let result = pass(ctx, &chassis, memory).await;
    // The OVNChassis may have been deleted during the pass.
    ctx.forget_deleted();
    if memory.render.written.is_none_or(|(at, _)| at < begun) {
        tokio::time::sleep(begun.elapsed().min(LONGEST_REST)).await;
    }
    result
}

async fn pass(ctx: &Context, chassis: &OVNChassis, memory: &mut Memory) -> Result<Duration> {
    let key = ObjectKey::of(chassis);
    if chassis.is_deleted() && ctx.objects_of(&key).is_empty() {
        return set_finalizer(ctx, chassis, None).await.map(|()| RESYNC);
    }
    let suspension = ctx.suspension(chassis);
    if suspension::consume_confirmation(ctx, chassis, suspension.as_ref()).await? {
        return Ok(NOW);
    }
    if let Some(suspension) = suspension {
        suspension::report(ctx, chassis, &suspension).await?;
        return Ok(RESYNC);
    }
    if !chassis.is_deleted() && !chassis.is_managed() {
        set_finalizer(ctx, chassis, Some(FINALIZER)).await?;
        step("finalizer-set");
        return Ok(NOW);
    }
    let (central, problem) = memory.central.connect(ctx, chassis).await;
    let pods = ctx.pods_of(&key);
    let mut pass = Pass {
        ctx,
        chassis,
        key,
        members: Vec::new(),
        new: Vec::new(),
        southbound: true,
        again: RESYNC,
    };
    pass.read_members(&pods, memory);
    let owned_elsewhere = pass.find_new_nodes();
    let wait_for_southbound = pass.ask_southbound();
    memory.render.faults.objects = output::refusal(pass.write_specs().await)?;
    // The tasks of the woken nodes may wait for this thread. Let them run before the rendering.
    tokio::task::yield_now().await;
    let (gone, nodes) = ctx
        .objects_of(&pass.key)
        .into_iter()
        .partition(|object| object.phase() == NodePhase::Gone);
    let facts = ChassisFacts {
        central: problem,
        resolved_addresses: central.is_some().then(|| memory.central.dns.addresses()),
        dns_warning: memory.central.dns.warning(),
        client_secret: central
            .as_ref()
            .and_then(|central| central.access.client_secret.clone()),
        not_listed: ctx.nodes.refusal(),
        pod_failures: memory.pod_failures.publish(ctx, &pass.key),
        silent: pods::silent(pods.iter().map(|pod| &**pod), call::now()),
        nodes,
        gone,
        pods,
        owned_elsewhere,
        wait_for_southbound,
    };
    let rolling: Vec<_> = pass.members.iter().map(|member| &member.rolling).collect();
    // The DaemonSets wait for the central. Without the name of its Secret their pods would need a rollout at once.
    let daemon_sets = central.map(|central| RenderContext {
        image: ctx.image.clone(),
        node_client_secret: central.node_secret,
        most_rolling: pass.most_rolling(),
        held_up: [COMPONENT_OVS, COMPONENT_OVN_CONTROLLER]
            .map(|set| (set, rollout::held_up(&rolling, set)))
            .into(),
        api_server: ctx
            .settings
            .agent_api_server_host
            .clone()
            .zip(ctx.settings.agent_api_server_port),
    });
    let rendered = output::render(ctx, chassis, &facts, daemon_sets, &mut memory.render).await?;
    if memory.pod_failures.fetch_events(ctx, &facts.pods).await {
        pass.again = NOW;
    }
    // This comes last, so that a slow answer delays no status.
    Ok(memory
        .central
        .refresh(ctx, &pass.key)
        .await
        .min(rendered)
        .min(pass.again))
}

async fn set_finalizer(ctx: &Context, chassis: &OVNChassis, ours: Option<&str>) -> Result<()> {
    let others = chassis
        .finalizers()
        .iter()
        .map(String::as_str)
        .filter(|finalizer| *finalizer != FINALIZER);
    let finalizers: Vec<&str> = others.chain(ours).collect();
    ctx.api
        .patch(
            &ctx.chassis,
            chassis,
            json!({ "metadata": { "finalizers": finalizers } }),
        )
        .await
}

/// A node that has an object in this OVNChassis.
struct Member {
    object: Arc<OVNChassisNode>,
    node: Option<Arc<Node>>,
    rolling: RollingNode,
}

/// One pass over an OVNChassis.
struct Pass<'a> {
    ctx: &'a Context,
    chassis: &'a OVNChassis,
    key: ObjectKey,
    /// Sorted by name.
    members: Vec<Member>,
    /// Nodes that need an object.
    new: Vec<Arc<Node>>,
    /// False while new pods of ovn-controller have to wait for the Southbound.
    southbound: bool,
    /// The time until the next pass, if no change comes first.
    again: Duration,
}

impl Pass<'_> {
    fn read_members(&mut self, pods: &[Arc<Pod>], memory: &mut Memory) {
        let (ctx, now) = (self.ctx, call::now());
        let mut pods_on: BTreeMap<Option<&str>, Vec<PodView>> = BTreeMap::new();
        pods.iter().for_each(|pod| {
            pods_on
                .entry(pods::node_name(pod))
                .or_default()
                .push(PodView::of(pod))
        });
        let is_synced = ctx
            .link(&self.key)
            .is_some_and(|link| link.southbound.is_synced());
        memory.southbound_since = is_synced.then(|| memory.southbound_since.unwrap_or(now));
        let healthy_since = std::mem::take(&mut memory.healthy_since);
        let objects = ctx.objects_of(&self.key);
        let gateways_paused = objects.iter().any(|object| {
            let pods = pods_on.get(&Some(object.spec.node_name.as_str()));
            // The last report of a dead node must not disable parking for all others.
            let is_alive = pods.into_iter().flatten().any(|pod| pod.ready);
            object.spec.gateway && is_alive && versions::is_paused(object)
        });
        for object in &objects {
            let spec = &object.spec;
            let health = |type_| Health::of(object.condition(type_), memory.southbound_since, now);
            let mut rolling = RollingNode {
                name: spec.node_name.clone(),
                pods: pods_on
                    .remove(&Some(spec.node_name.as_str()))
                    .unwrap_or_default(),
                phase: object.phase(),
                is_gateway: spec.gateway,
                parked_for_roll: spec.park && spec.handover.is_some(),
                has_rested: !spec.park,
                ovs: health(node::OVS_READY),
                controller: health(node::CONTROLLER_READY),
                reported_by: object
                    .status
                    .as_ref()
                    .and_then(|status| status.reported_by.clone()),
                granted: spec.handover.clone().unwrap_or_default().grants,
                gateways_paused,
            };
            if spec.park && rolling.is_settled() {
                let since = healthy_since
                    .get(&rolling.name)
                    .copied()
                    .unwrap_or_else(Instant::now);
                memory.healthy_since.insert(rolling.name.clone(), since);
                let left = RESTED.checked_sub(since.elapsed());
                (rolling.has_rested, self.again) =
                    (left.is_none(), self.again.min(left.unwrap_or(RESYNC)));
            }
            // No event tells when a daemon has been not ready for too long.
            let is_failing = [rolling.ovs, rolling.controller].contains(&Health::NotReady);
            if is_failing && is_synced && !rolling.granted.is_empty() {
                self.again = self.again.min(WHILE_FAILING);
            }
            // No event wakes a node when another chassis takes or frees its tunnel address.
            if facts::address_taken(ctx, object).is_some()
                != (object.reason() == Some(Reason::TunnelAddressTaken))
            {
                ctx.node_reconciler.wake([ObjectKey::of(&**object)]);
            }
            self.members.push(Member {
                object: object.clone(),
                node: ctx.node_of(object),
                rolling,
            });
        }
    }

    fn is_member(&self, name: &str) -> bool {
        self.members
            .binary_search_by(|member| member.rolling.name.as_str().cmp(name))
            .is_ok()
    }

    /// Finds the selected nodes that have no object here. Returns those that another OVNChassis owns, each with its owner.
    fn find_new_nodes(&mut self) -> Vec<String> {
        let (label, mut all, mut elsewhere) = (
            self.key.owner_label_value(),
            self.ctx.chassis.all(),
            Vec::new(),
        );
        // The selector of such an OVNChassis refers to the nodes of another cluster.
        all.retain(|chassis| chassis.spec.target_cluster_ref.is_none());
        all.sort_by_key(|chassis| (chassis.creation_timestamp(), ObjectKey::of(&**chassis)));
        for node in self.ctx.nodes.all() {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            // A node that has our label and lost its object gets a new one, so that it can leave.
            let is_marked = || {
                !self.chassis.is_deleted() && node.labels().get(names::OWNER_LABEL) == Some(&label)
            };
            if self.is_member(name) || self.chassis.role_of(&node) == Role::None && !is_marked() {
                continue;
            }
            // The owner is the OVNChassis that has an object for the node, or else the oldest that selects it.
            let holder = self
                .ctx
                .objects
                .find(&By::Node(name.into()))
                .first()
                .map(|object| object.owner());
            let oldest = all.iter().find(|other| other.role_of(&node) != Role::None);
            match holder.or(oldest.map(|oldest| ObjectKey::of(&**oldest))) {
                Some(owner) if owner != self.key => {
                    elsewhere.push(format!("{name} (OVNChassis {owner})"))
                }
                _ => self.new.push(node),
            }
        }
        elsewhere.sort();
        elsewhere
    }

    /// Probes the Southbound if a new ovn-controller waits for its turn. Returns the waiting nodes if the probe failed.
    fn ask_southbound(&mut self) -> Vec<String> {
        let waiting =
            rollout::wait_for_southbound(self.members.iter().map(|member| &member.rolling));
        let probe = || {
            self.ctx
                .link(&self.key)
                .map_or(Some(false), |link| link.southbound_answers())
        };
        let answers = if waiting.is_empty() {
            Some(true)
        } else {
            probe()
        };
        if answers != Some(true) {
            (self.southbound, self.again) = (false, self.again.min(CONNECT_TIME));
        }
        if answers == Some(false) {
            waiting
        } else {
            Vec::new()
        }
    }

    fn most_rolling(&self) -> usize {
        most_rolling(self.chassis, self.members.len() + self.new.len())
    }

    /// Writes `role`, `park` and `handover` of each node, and creates the missing objects.
    async fn write_specs(&mut self) -> Result<()> {
        if self.chassis.orphans_nodes() {
            return Ok(());
        }
        let living: Vec<_> = self
            .members
            .iter()
            .filter(|member| member.rolling.phase != NodePhase::Gone)
            .collect();
        let changes = living
            .iter()
            .zip(self.admit(&living))
            .filter_map(|(member, admitted)| {
                let Member {
                    object,
                    node,
                    rolling,
                } = member;
                let spec = OVNChassisNodeSpec {
                    role: admitted.role,
                    park: admitted.must_park,
                    // A gateway's turn begins without grants, because its traffic moves away first.
                    handover: admitted.may_take_over.then(|| Handover {
                        grants: rolling.grants(self.southbound),
                    }),
                    machine: node
                        .as_deref()
                        .and_then(machine_of)
                        .or_else(|| object.spec.machine.clone()),
                    ..object.spec.clone()
                };
                Some(
                    self.patch_spec(object, difference(&object.spec, &spec)?)
                        .boxed(),
                )
            });
        let creations = self.new.iter().map(|node| self.create_object(node).boxed());
        let writes: Vec<_> = changes.chain(creations).take(MOST_WRITES).collect();
        let results: Vec<_> = futures::stream::iter(writes)
            .buffered(WRITES_AT_ONCE)
            .collect()
            .await;
        // The first error counts, so each pass reports the same one.
        if !results.into_iter().collect::<Result<Vec<()>>>()?.is_empty() {
            self.again = NOW;
        }
        Ok(())
    }

    async fn patch_spec(&self, object: &OVNChassisNode, patch: Value) -> Result<()> {
        let ends_turn = patch.get("handover").is_some_and(Value::is_null);
        match self.ctx.patch_spec(object, patch).await {
            // The next pass sees the new state.
            Err(error) if error.is_outdated() => Ok(()),
            result => result.inspect(|()| _ = self.ctx.counters.handovers.inc_by(ends_turn.into())),
        }
    }

    /// A node whose object was deleted by hand starts with its old role and id. Only the admission takes a role away.
    async fn create_object(&self, node: &Node) -> Result<()> {
        let old = self
            .chassis
            .entry(&node.name_any())
            .cloned()
            .unwrap_or_default();
        let role = self.chassis.role_of(node).max(if old.gateway {
            Role::Gateway
        } else {
            Role::Chassis
        });
        let mut object = chassis_node(
            self.chassis,
            &NodeName::new(node.name_any()),
            role,
            machine_of(node),
        );
        let noted = node.annotations().get(names::SYSTEM_ID_ANNOTATION);
        object.spec.system_id = old.system_id.filter(|id| noted == Some(id));
        match self.ctx.api.create(&object).await {
            // Another OVNChassis in the namespace was first.
            Err(ClusterError::AlreadyExists { .. }) => {}
            created => self.ctx.objects.put(created?),
        }
        step("node-object-created");
        Ok(())
    }

    /// Asks the admission, and tells the node reconciler which nodes are held.
    fn admit(&self, living: &[&Member]) -> Vec<Admitted> {
        let (ctx, before) = (self.ctx, self.ctx.shared(&self.key));
        let judge = |id: &SystemId| {
            facts::ports_around(ctx, before.link.as_ref()?, id, &BTreeSet::new(), false).ok()
        };
        let newest = rollout::revisions(living.iter().map(|member| &member.rolling));
        let nodes: Vec<_> = living
            .iter()
            .map(|member| self.for_admission(member, &newest))
            .collect();
        let admitted = admit(&nodes, &self.limits(), &judge);
        let holds = || {
            living
                .iter()
                .map(|member| &member.rolling.name)
                .zip(admitted.iter().map(|a| a.hold.as_ref()))
        };
        let held: BTreeMap<_, _> = holds()
            .filter_map(|(name, hold)| hold.map(|h| (name.clone(), h.clone())))
            .collect();
        let is_rolling = nodes
            .iter()
            .any(|node| matches!(node.stage, Stage::Waiting | Stage::TakingOver));
        ctx.share(&self.key, |shared| {
            shared.depends_on_databases = is_rolling || !held.is_empty();
            shared.held = Some(held);
        });
        let changed = holds().filter(|(name, hold)| {
            before
                .held
                .as_ref()
                .is_none_or(|held| held.get(*name) != *hold)
        });
        ctx.node_reconciler
            .wake(changed.map(|(name, _)| ObjectKey::new(&self.key.namespace, name)));
        admitted
    }

    fn for_admission(
        &self,
        Member {
            object,
            node,
            rolling,
        }: &Member,
        newest: &BTreeSet<&str>,
    ) -> budget::Node {
        let (spec, node) = (&object.spec, node.as_deref());
        let asked = node.map_or(Role::None, |node| self.chassis.role_of(node));
        let is_changing =
            rolling.phase != NodePhase::Parked && (spec.park || !rolling.phase.is_steady());
        budget::Node {
            id: facts::own_id(self.ctx, object),
            asked,
            role: spec.role,
            is_gone: node.is_none(),
            is_replaced: node.is_none() && facts::is_replaced(self.ctx, object),
            is_busy: is_changing || spec.gateway && spec.role < Role::Gateway,
            stays_parked: node.is_some_and(|node| facts::wants_parking(self.chassis, node))
                || spec.role == Role::Gateway && !rolling.has_rested,
            is_forced: node.is_some_and(|node| is_annotated(node, names::FORCE_DRAIN_ANNOTATION)),
            must_park_first: rolling.needs_parking(),
            is_healthy: rolling.is_healthy(),
            stage: rolling.stage(self.southbound, newest),
        }
    }

    fn limits(&self) -> Limits {
        let (chassis, objects) = (self.chassis, || {
            self.members.iter().map(|member| &member.object)
        });
        // The hour does not end while a limit holds nodes. Otherwise a mistake would cost more nodes every hour.
        let [left_since, gave_up_since] = [Reason::TooManyLeave, Reason::LastGateway].map(|hold| {
            if objects().any(|object| object.reason() == Some(hold)) {
                Timestamp::MIN
            } else {
                call::now() - LATELY
            }
        });
        let new: BTreeSet<_> = self.new.iter().map(|node| node.name_any()).collect();
        let departed = chassis
            .shown()
            .departed
            .iter()
            .filter(|d| !self.is_member(&d.name) && !new.contains(&d.name));
        let gone = objects()
            .filter(|node| node.phase() == NodePhase::Gone && !facts::is_replaced(self.ctx, node));
        let gave_up = objects()
            .filter(|object| object.spec.role < Role::Gateway)
            .filter(|object| {
                let (drain, phase) = (object.drain(), object.phase());
                let is_recent = drain
                    .last_transition_time
                    .as_ref()
                    .is_none_or(|time| time.0 > gave_up_since);
                phase.is_evacuating()
                    || phase == NodePhase::Parked
                    || drain.gateway_evacuated && is_recent
            });
        let allowed = chassis
            .annotations()
            .get(names::ALLOW_LEAVING_ANNOTATION)
            .and_then(|text| text.parse().ok());
        Limits {
            left_lately: gone.count()
                + departed
                    .clone()
                    .filter(|d| !d.replaced && d.time.0 > left_since)
                    .count(),
            gave_up_lately: gave_up.count()
                + departed
                    .filter(|d| d.gateway && d.time.0 > gave_up_since)
                    .count(),
            // Whoever deletes the OVNChassis means all of its nodes.
            allow_leaving: if chassis.is_deleted() {
                usize::MAX
            } else {
                allowed.unwrap_or(0)
            },
            may_drain_last_gateway: chassis
                .last_gateway()
                .map(|policy| policy == LastGateway::Proceed),
            most_rolling: self.most_rolling(),
            gateways_paused: self.members.iter().any(|m| m.rolling.gateways_paused),
        }
    }
}
