//! Reads what is known of one node from the caches and the database indexes. Nothing here waits or writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::gateway_ports::{self, Availability, Other, PortsAround};
use super::hostname;
use super::identity::{Holder, Identity, identity};
use super::jobs::{self, Jobs};
use super::phase::Facts;
use crate::api::{GatewayPorts, LastGateway, NodePhase, OVNChassis, OVNChassisNode, Role};
use crate::controller::chassis::budget::Hold;
use crate::controller::chassis::status::is_shown;
use crate::controller::context::Context;
use crate::controller::databases::Link;
use crate::k8s::nodes::{is_annotated, is_unschedulable, machine_of};
use crate::k8s::{By, NEVER, ObjectKey, call, pods};
use crate::model::ids::{NodeName, SystemId};
use crate::model::names::{FORCE_DRAIN_ANNOTATION, JobKind, PARK_ANNOTATION};
use crate::model::{conditions::node::APPLIED, reason::Reason};
use crate::ovn::OvnError;

/// How long the Southbound has to show that all ports have left. A binding flaps in a third of the moves.
const STABLE: Duration = Duration::from_secs(1);
/// How long ports have to be on a gateway before it is parked. After the rollout of another gateway they go back by themselves.
const SETTLED: Duration = Duration::from_secs(5);
/// How often a node looks for a successor: while it is drained, and while it is parked with ports that nobody could take.
const POLL_DRAINING: Duration = Duration::from_secs(1);
const POLL_PARKED: Duration = Duration::from_secs(10);
/// Limits of `status.drain.gatewayPorts`: names of ports, and successors.
const MOST_NAMES: usize = 1000;
const MOST_SUCCESSORS: usize = 64;
/// How often gateway rows that come back are removed, and how long after the last removal the count starts anew.
pub const MOST_REMOVALS: usize = 16;
const REMOVALS_FORGOTTEN: Duration = Duration::from_secs(3600);

pub const NO_ADDRESSES: &str = "the databases' addresses are not known";

/// What the node reconciler remembers between passes. A new leader can do without it.
#[derive(Default)]
pub struct Memory {
    pub phase: PhaseMemory,
    /// The ports that were on the node since its traffic began to move.
    moving: BTreeSet<String>,
    /// Whether all of them have left, and since when that answer holds.
    have_left: Option<(bool, Instant)>,
    /// When gateway rows were removed.
    pub removals: Vec<Instant>,
    pub drain_began: Option<Instant>,
    /// When `status.drain.gatewayPorts` was computed.
    pub ports_at: Option<Instant>,
    pub orphaned_at: Option<Instant>,
    pub hostname_updated_at: Option<Instant>,
}

/// The part that is reset when another phase begins.
#[derive(Default)]
pub struct PhaseMemory {
    /// The phase, and its beginning by the monotonic clock.
    began: Option<(NodePhase, Instant)>,
    /// The last pass waited for others, so the time since then does not count either.
    waited: bool,
    /// The deadline counts from here, because the phase waited for others until then.
    pub deadline_from: Option<Instant>,
    /// Why the last transaction failed.
    pub last_error: Option<OvnError>,
    /// See [`Facts::is_confirmed`].
    pub is_confirmed: bool,
    /// How many database rows the phase has deleted.
    pub rows: u64,
}

impl PhaseMemory {
    /// How long the object's phase has lasted. Resets this memory if it is about another phase.
    fn age(&mut self, object: &OVNChassisNode, now: Timestamp) -> Duration {
        if let Some((_, began)) = self.began.filter(|(phase, _)| *phase == object.phase()) {
            return began.elapsed();
        }
        // A stored time in the future counts as now.
        let stored = object
            .drain()
            .last_transition_time
            .as_ref()
            .map_or(now, |time| time.0);
        let age = now.duration_since(stored).try_into().unwrap_or_default();
        let began = Instant::now().checked_sub(age).unwrap_or_else(Instant::now);
        *self = Self {
            began: Some((object.phase(), began)),
            ..Self::default()
        };
        age
    }
}

/// Everything that one pass knows of a node. `facts` is the part that decides the next phase.
pub struct Observation {
    pub facts: Facts,
    pub name: NodeName,
    pub object: Arc<OVNChassisNode>,
    pub chassis: Arc<OVNChassis>,
    pub node: Option<Arc<Node>>,
    pub jobs: Jobs,
    /// Names of the DaemonSets' pods that are still on the node.
    pub pods: Vec<String>,
    /// Why pods cannot start on the node.
    pub pod_failure: Option<String>,
    pub now: Timestamp,
    pub phase: NodePhase,
    /// How long the phase has lasted.
    pub age: Duration,
    /// The system-id that the node has or may get.
    pub identity: Identity,
    /// The system-id whose database rows are the node's: see [`own_id`].
    pub id: Option<SystemId>,
    pub link: Option<Arc<Link>>,
    /// The gateway ports. None while they do not have to move, or the databases cannot tell.
    pub ports: Option<PortsAround>,
    /// How many gateway ports are bound to the node.
    pub bindings: Option<usize>,
    /// How many ports have moved away, by the node that has them now.
    pub moved: BTreeMap<String, usize>,
    /// Why the databases cannot be read.
    pub unreadable: Option<String>,
    /// Why the node keeps a role that its labels took away.
    pub hold: Option<Hold>,
    /// This leader has run the admission. Until then `hold` is not known.
    pub is_admitted: bool,
    /// See [`address_taken`].
    pub address_taken: Option<(String, SystemId)>,
    /// Why the node's certificate is not signed.
    pub lacks_certificate: Option<String>,
    /// A person wants the gateway to be without traffic.
    pub wants_parking: bool,
    /// The node waits for something that others are doing, so its deadline does not run.
    waits_for_others: bool,
    /// The time until the next pass, if no change comes first.
    pub again: Duration,
}

/// Reads what is known of a node.
pub fn observe(
    ctx: &Context,
    chassis: Arc<OVNChassis>,
    object: Arc<OVNChassisNode>,
    memory: &mut Memory,
) -> Observation {
    let (now, shared, node) = (
        call::now(),
        ctx.shared(&object.owner()),
        ctx.node_of(&object),
    );
    let mut seen = Observation {
        facts: Facts::default(),
        name: NodeName::new(&object.spec.node_name),
        jobs: jobs_of(ctx, &object),
        pods: ctx
            .pods_on(&object)
            .iter()
            .filter(|pod| !pods::is_over(pod))
            .map(|pod| pod.name_any())
            .collect(),
        pod_failure: shared.pod_failures.get(&object.spec.node_name).cloned(),
        phase: object.phase(),
        age: memory.phase.age(&object, now),
        identity: identity_of(ctx, &chassis, &object, node.as_deref()),
        id: own_id(ctx, &object),
        link: shared.link.clone(),
        ports: None,
        bindings: None,
        moved: BTreeMap::new(),
        unreadable: if shared.link.is_some() {
            shared.central.problem.clone()
        } else {
            Some(NO_ADDRESSES.into())
        },
        is_admitted: shared.held.is_some(),
        hold: shared
            .held
            .as_ref()
            .and_then(|held| held.get(&object.spec.node_name).cloned()),
        address_taken: address_taken(ctx, &object),
        lacks_certificate: None,
        wants_parking: gateway_wants_parking(ctx, &object),
        waits_for_others: shared.central.problem.is_some()
            || shared
                .link
                .as_ref()
                .is_none_or(|link| link.northbound.is_unfit() || link.southbound.is_unfit()),
        again: NEVER,
        now,
        node,
        chassis,
        object,
    };
    seen.read_rows(memory);
    seen.read_objects(Duration::from_secs(ctx.settings.dead_agent_wait_seconds));
    seen.read_ports(ctx, memory);
    if std::mem::replace(&mut memory.phase.waited, seen.waits_for_others) || seen.waits_for_others {
        memory.phase.deadline_from = Some(Instant::now());
    }
    seen
}

impl Observation {
    /// Asks for another pass after this time at the latest.
    pub fn requeue(&mut self, after: Duration) {
        self.again = self.again.min(after);
    }

    /// Whether `age` has reached `limit`. If not, it asks for another pass at that time.
    pub fn due_or_requeue(&mut self, age: Duration, limit: Duration) -> bool {
        self.requeue(if age < limit { limit - age } else { NEVER });
        age >= limit
    }

    /// Sets the facts about the node's rows in both databases.
    fn read_rows(&mut self, memory: &mut Memory) {
        let facts = &mut self.facts;
        facts.is_confirmed = memory.phase.is_confirmed || self.id.is_none();
        let Some(id) = &self.id else {
            // A node without an id has no rows. One that claims an id may have some.
            let rows =
                Some(0).filter(|_| !matches!(self.identity, Err((Reason::DatabaseNotSynced, _))));
            (facts.gateway_rows, facts.registration_rows) = (rows, rows);
            (facts.is_lowered, facts.movable_ports, self.bindings) =
                (Some(false), Some(0), Some(0));
            return;
        };
        let Some(Link {
            northbound,
            southbound,
            ..
        }) = self.link.as_deref()
        else {
            return;
        };
        (facts.gateway_rows, facts.is_lowered) = northbound
            .read(|nb| (nb.count(id), nb.is_lowered(id)))
            .unzip();
        (facts.registration_rows, self.bindings) = southbound
            .read(|sb| (sb.count(id), sb.ports_on(id).len()))
            .unzip();

        // Another writer may put rows back. To back off, they count as zero for a while after each removal.
        let Some(since) = memory.removals.last().map(Instant::elapsed) else {
            return;
        };
        let pause = match memory.removals.len() {
            _ if since >= REMOVALS_FORGOTTEN => return memory.removals.clear(),
            MOST_REMOVALS.. if self.phase >= NodePhase::RemovingRows => REMOVALS_FORGOTTEN,
            times if self.phase == NodePhase::Evacuated => {
                Duration::from_secs(1 << (times - 1).min(5))
            }
            _ => return,
        };
        if facts.gateway_rows > Some(0) && !self.due_or_requeue(since, pause) {
            self.facts.gateway_rows = Some(0);
        }
    }

    /// Sets the facts that Kubernetes objects tell. `patience` is the time after which a leaving node counts as lost.
    fn read_objects(&mut self, patience: Duration) {
        let Self {
            object,
            facts,
            phase,
            ..
        } = self;
        let (spec, entry) = (&object.spec, self.chassis.entry(&object.spec.node_name));
        let (leaves, clears_flag) = (spec.role == Role::None, *phase == NodePhase::ClearingFlag);
        // The node was a gateway before we had it, and never had our gateway label. Its traffic moves first, too.
        let was_gateway = *phase <= NodePhase::Active
            && object.has_gateway_flag()
            && facts.gateway_rows > Some(0);
        (facts.role, facts.must_park, facts.pods) = (spec.role, spec.park, self.pods.len());
        facts.is_gateway =
            spec.gateway || leaves && was_gateway || entry.is_some_and(|entry| entry.gateway);
        facts.applied = is_applied(object) || clears_flag && has_cleared_flag(object);
        facts.is_shown = is_shown(object, entry);
        facts.looks_evacuated = entry.is_some_and(|entry| entry.gateway_evacuated);
        let is_silent = self.node.is_none() || clears_flag && !facts.applied;
        self.facts.is_lost = leaves && is_silent && self.due_or_requeue(self.age, patience);
    }

    /// Sets the facts about the gateway ports, in the phases in which they have to move.
    fn read_ports(&mut self, ctx: &Context, memory: &mut Memory) {
        use NodePhase::*;
        let (Some(link), Some(id), spec) = (&self.link, &self.id, &self.object.spec) else {
            return;
        };
        match self.phase {
            MovingTraffic | RemovingRows => {}
            Pending | Active if spec.role == Role::None => {}
            Parked if spec.park && spec.handover.is_none() => {}
            // A drain may follow. Its result says where the ports went, so they stay in memory.
            Parked => return memory.have_left = None,
            Pending | Active | ClearingFlag | Evacuated | Stopping | Deregistering | Gone => {
                (memory.moving, memory.have_left) = Default::default();
                return;
            }
        }
        for carrier in memory
            .moving
            .iter()
            .filter_map(|port| link.southbound.read(|sb| sb.carrier(port).cloned())?)
        {
            *self.moved.entry(node_or_id(ctx, &carrier)).or_default() += 1;
        }
        let mut ports = match ports_around(ctx, link, id, &memory.moving, self.wants_parking) {
            Ok(ports) => ports,
            Err(why) => return self.unreadable = Some(why),
        };
        let keeps_role = spec.role == Role::Gateway;
        let holds_last_gateway = self.chassis.last_gateway() == Some(LastGateway::Hold)
            && self
                .node
                .as_ref()
                .is_some_and(|node| !is_annotated(node, FORCE_DRAIN_ANNOTATION));
        if self.phase == MovingTraffic && !keeps_role && holds_last_gateway {
            // The successor of these ports died after the drain was admitted. They wait for another one.
            ports.here.extend(ports.stranded_names());
        }
        memory.moving.extend(ports.here.iter().cloned());
        let have_left = ports.here.is_empty();
        memory
            .have_left
            .take_if(|(had_left, _)| *had_left != have_left);
        let age = memory
            .have_left
            .get_or_insert((have_left, Instant::now()))
            .1
            .elapsed();

        let was_moved = self.facts.is_lowered == Some(true) || !memory.moving.is_empty();
        let may_flap = have_left && was_moved && !self.due_or_requeue(age, STABLE);
        let would_return = keeps_role && ports.comes_back;
        self.facts.movable_ports =
            Some(ports.here.len().max(usize::from(may_flap || would_return)));
        let must_lower = if have_left {
            would_return
        } else {
            !keeps_role || self.due_or_requeue(age, SETTLED)
        };
        self.facts.can_lower = must_lower && ports.lowering.is_some();
        // No event wakes this node when another chassis becomes available.
        if !have_left && ports.lowering.is_none() {
            self.requeue(POLL_DRAINING);
        } else if self.wants_parking && !ports.stranded.is_empty() {
            self.requeue(POLL_PARKED);
        }
        self.waits_for_others |= !ports.busy.is_empty();
        self.ports = Some(ports);
    }
}

/// Whether the agent has applied this generation of the specification.
fn is_applied(object: &OVNChassisNode) -> bool {
    let reported = object
        .status
        .as_ref()
        .and_then(|status| status.observed_generation);
    object.has_settings() && reported.is_some() && reported == object.metadata.generation
}

/// Whether the gateway flag is off. A drain does not wait for other settings that the agent cannot apply.
fn has_cleared_flag(object: &OVNChassisNode) -> bool {
    let is_current = object
        .condition(APPLIED)
        .is_some_and(|c| c.observed_generation == object.metadata.generation);
    is_current
        && !object.spec.gateway
        && object.observed().is_some_and(|observed| !observed.gateway)
}

pub fn jobs_of(ctx: &Context, object: &OVNChassisNode) -> Jobs {
    let (chassis, node) = (object.owner(), NodeName::new(&object.spec.node_name));
    let job = |kind| {
        Some((
            kind,
            ctx.jobs.get(&ObjectKey::new(
                &chassis.namespace,
                chassis.job(kind, &node),
            ))?,
        ))
    };
    JobKind::ALL
        .into_iter()
        .filter_map(job)
        .filter(|(_, job)| jobs::node_of(job).is_some())
        .collect()
}

/// Whether the Node is deleted, and another Node has its machine or its address.
pub fn is_replaced(ctx: &Context, object: &OVNChassisNode) -> bool {
    let same_machine = object
        .spec
        .machine
        .iter()
        .flat_map(|machine| ctx.nodes.keys(&By::Machine(machine.clone())));
    let mut successors = same_machine.flat_map(|node| ctx.objects.find(&By::Node(node.name)));
    let is_taken = |ip: &String| !ctx.nodes.keys(&By::Address(ip.clone())).is_empty();
    ctx.node_of(object).is_none()
        && (successors.any(|other| other.spec.system_id.is_some())
            || object.spec.node_ip.iter().any(is_taken))
}

/// The node's system-id. None if it has none, or if it leaves and another node has taken the id over.
pub fn own_id(ctx: &Context, object: &OVNChassisNode) -> Option<SystemId> {
    let id = SystemId::parse(object.spec.system_id.as_deref()?).ok()?;
    let is_gone = ctx.node_of(object).is_none();
    let outlasts = |other: &Arc<OVNChassisNode>| {
        other.uid() != object.uid() && (is_gone || other.spec.role > Role::None)
    };
    (!is_gone && object.spec.role > Role::None || !ctx.objects_with_id(&id).iter().any(outlasts))
        .then_some(id)
}

fn identity_of(
    ctx: &Context,
    chassis: &OVNChassis,
    object: &OVNChassisNode,
    node: Option<&Node>,
) -> Identity {
    if let Some(id) = &object.spec.system_id {
        return Ok(SystemId::new(id));
    }
    let machine = node.and_then(machine_of);
    let own_hostname = node.and_then(|node| hostname::configured(chassis, node));
    let was_this = |old: &OVNChassisNode| {
        machine.is_some() && old.spec.machine == machine && ctx.node_of(old).is_none()
    };
    let holder = |id: &SystemId| {
        let others = ctx.objects_with_id(id);
        if !others.is_empty() {
            let other = others.iter().find(|other| !was_this(other));
            return other.map_or(Holder::Nobody, |other| Holder::Node(other.name_any()));
        }
        let row = ctx
            .link(&object.owner())
            .and_then(|link| link.southbound.read(|sb| sb.registered(id).cloned()));
        row.map_or(Holder::Unknown, |row| {
            // A registration under the hostname that an administrator gave the node is its own.
            row.filter(|row| own_hostname.as_ref() != Some(&row.hostname))
                .map_or(Holder::Nobody, |row| Holder::Host(row.hostname))
        })
    };
    // A deleted Node gets no id.
    identity(
        node.unwrap_or(&Node::default()),
        node.and(object.observed()),
        &holder,
    )
}

/// The node's tunnel address, and the other chassis that is registered with it. The chassis of a deleted Node does not count.
pub fn address_taken(ctx: &Context, object: &OVNChassisNode) -> Option<(String, SystemId)> {
    let (address, id) = (
        object.observed()?.encap_ip.as_ref()?,
        object.spec.system_id.as_ref()?,
    );
    let holder = ctx
        .link(&object.owner())?
        .southbound
        .read(|index| index.with_address(address).cloned())?;
    let holder = holder.filter(|holder| holder.as_str() != id)?;
    let nodes = ctx.objects_with_id(&holder);
    (nodes.is_empty() || nodes.iter().any(|node| ctx.node_of(node).is_some()))
        .then(|| (address.clone(), holder))
}

/// Whether a person wants a node to be without gateway traffic: by the annotation `park`, or a cordon with `MoveGateways`.
pub fn wants_parking(chassis: &OVNChassis, node: &Node) -> bool {
    chassis.follows_cordon() && is_unschedulable(node) || is_annotated(node, PARK_ANNOTATION)
}

fn gateway_wants_parking(ctx: &Context, object: &OVNChassisNode) -> bool {
    let both = ctx.chassis.get(&object.owner()).zip(ctx.node_of(object));
    object.spec.role == Role::Gateway
        && both.is_some_and(|(chassis, node)| wants_parking(&chassis, &node))
}

/// The name of a chassis' node, or its system-id if it is no node of ours.
fn node_or_id(ctx: &Context, id: &SystemId) -> String {
    ctx.objects_with_id(id)
        .first()
        .map_or_else(|| id.to_string(), |object| object.name_any())
}

/// Whether a registered chassis can take gateway ports now. `yields`: it must take them even while it moves its own.
fn availability(ctx: &Context, id: &SystemId, yields: bool) -> Availability {
    let Some(object) = ctx.objects_with_id(id).into_iter().next() else {
        return Availability::Able;
    };
    if !pods::silent(ctx.pods_on(&object).iter().map(|pod| &**pod), call::now()).is_empty() {
        return Availability::Gone;
    }
    let (spec, phase) = (&object.spec, object.phase());
    let is_changing =
        spec.park || spec.handover.is_some() || spec.gateway && spec.role < Role::Gateway;
    let is_avoided =
        |node: Arc<Node>| is_unschedulable(&node) || is_annotated(&node, PARK_ANNOTATION);
    // A cordon may last for days, so nobody waits for its end.
    let wants_parking = spec.handover.is_none() && gateway_wants_parking(ctx, &object);
    match phase {
        NodePhase::MovingTraffic | NodePhase::Parked if wants_parking => Availability::LastResort,
        NodePhase::MovingTraffic if yields => Availability::LastResort,
        _ if is_changing || !phase.is_steady() => Availability::Busy,
        // Its rows are removed again if somebody puts them back.
        NodePhase::Evacuated => Availability::LastResort,
        _ if ctx.node_of(&object).is_some_and(is_avoided) => Availability::LastResort,
        _ => Availability::Able,
    }
}

/// Judges the gateway ports of a chassis, or says why the databases cannot tell. `moving` are ports that were on it before.
pub fn ports_around(
    ctx: &Context,
    link: &Link,
    chassis: &SystemId,
    moving: &BTreeSet<String>,
    wants_parking: bool,
) -> Result<PortsAround, String> {
    let here = link.southbound.try_read(|index| {
        let in_between = moving.iter().filter(|port| index.is_nowhere(port)).cloned();
        in_between
            .chain(index.ports_on(chassis))
            .collect::<BTreeSet<_>>()
    });
    // Another writer may have removed the row of a port that is still bound here, so ports are found by name, too.
    let named = here.iter().flatten().chain(moving).cloned().collect();
    let view = link
        .northbound
        .try_read(|index| index.view(chassis, &named))
        .map_err(|error| error.to_string())?;
    // Without another candidate nothing can move, so a rollout goes on without the Southbound.
    let is_alone = !view.own.is_empty() && view.other_chassis().is_empty() && moving.is_empty();
    let here = if is_alone {
        here.unwrap_or_default()
    } else {
        here.map_err(|error| error.to_string())?
    };
    let networks_of = |id| {
        link.southbound
            .read(|index| Some(index.registered(id)?.networks.clone()))
            .flatten()
    };
    let others = view.other_chassis().into_iter().filter_map(|id| {
        // Two gateways that move their ports at the same time must not wait for each other. The smaller id goes first.
        let availability = availability(ctx, id, chassis < id && !wants_parking);
        Some((
            id.clone(),
            Other {
                availability,
                networks: networks_of(id)?,
            },
        ))
    });
    let others: BTreeMap<_, _> = others.collect();
    // The physical networks of the ports matter only if a candidate lacks one that this chassis has.
    let own = networks_of(chassis).unwrap_or_default();
    let lacks_one =
        |other: &Other| other.availability != Availability::Gone && !own.is_subset(&other.networks);
    let networks = if others.values().any(lacks_one) {
        link.networks()
    } else {
        Some(Arc::default())
    };
    let networks = networks.ok_or("the physical networks of the gateway ports are being read")?;
    Ok(gateway_ports::judge(
        &view,
        &networks,
        &here,
        &others,
        wants_parking,
    ))
}

/// The gateway ports that a node carries, grouped by their successors. None while the databases cannot tell.
pub fn gateway_ports(ctx: &Context, seen: &Observation) -> Option<Vec<GatewayPorts>> {
    let (link, id) = seen.link.as_ref().zip(seen.id.as_ref())?;
    let mut here = link.southbound.read(|index| index.ports_on(id))?;
    // From OVN 25.03 on, a router port may have a second binding, named after the switch port beside it.
    link.northbound
        .read(|index| here.retain(|port| !index.candidates_of(port).is_empty()))?;
    let successors = ports_around(ctx, link, id, &BTreeSet::new(), false)
        .ok()?
        .successors;
    let mut by_next: BTreeMap<Option<&SystemId>, Vec<String>> = BTreeMap::new();
    for port in here {
        by_next
            .entry(successors.get(&port).and_then(|all| all.first()))
            .or_default()
            .push(port);
    }
    let mut room = MOST_NAMES;
    let groups = by_next
        .into_iter()
        .take(MOST_SUCCESSORS)
        .map(|(next, mut ports)| {
            let count = i32::try_from(ports.len()).unwrap_or(i32::MAX);
            ports.truncate(room);
            room -= ports.len();
            GatewayPorts {
                next: next.map(|id| node_or_id(ctx, id)),
                count,
                ports,
            }
        });
    Some(groups.collect())
}
