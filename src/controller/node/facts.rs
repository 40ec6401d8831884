//! Queries about one node, answered from the caches and the database indexes. Nothing here blocks
//! or writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use super::gateway_ports::{
    Availability, FailoverCause, FailoverPlan, Peer, ReturnPlan, plan_failover, plan_return,
};
use super::health::{self, Faults};
use super::hostname;
use super::identity::{self, Holder, IdentityError};
use super::jobs::{self, Jobs};
use super::pace::Bindings;
use super::undo::{self, Description};
use crate::api::{
    FailedSuccessor, GatewayPorts, NodePhase, OVNChassis, OVNChassisNode, RevisionState, Role,
};
use crate::controller::context::Context;
use crate::controller::databases::DatabaseClients;
use crate::k8s::nodes::{is_annotated, is_cordoned, system_uuid};
use crate::k8s::{IndexKey, ObjectKey, call, pods};
use crate::model::ids::{NodeName, SystemId};
use crate::model::lists::format_name_list;
use crate::model::names::{JobKind, PARK_ANNOTATION};
use crate::ovn::indexed::NotSynced;
use crate::ovn::northbound::Step;

/// The maximum number of port names in `status.drain.gatewayPorts`, across all entries.
const MAX_PORT_NAMES: usize = 1000;
/// The maximum number of entries in `status.drain.gatewayPorts`.
const MAX_SUCCESSORS: usize = 64;

/// Why the databases cannot be read before the controller has connected to them.
pub const ADDRESSES_UNKNOWN: &str = "the database addresses are not known";

/// Why the failover of a chassis' gateway ports cannot be planned yet.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error(transparent)]
    NotSynced(#[from] NotSynced),
    #[error("the physical networks of the gateway ports are being read")]
    NetworksPending,
}

/// A tunnel address with which another chassis is already registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressConflict {
    pub address: String,
    /// The other chassis.
    pub holder: SystemId,
}

/// Returns the Jobs of this controller that have the node's Job names.
pub fn find_jobs(ctx: &Context, chassis_node: &OVNChassisNode) -> Jobs {
    let owner = chassis_node.owner();
    let node_name = NodeName::new(&chassis_node.spec.node_name);

    let mut found = Jobs::new();
    for kind in JobKind::ALL {
        let key = ObjectKey::new(&owner.namespace, owner.job(kind, &node_name));
        if let Some(job) = ctx.jobs.get(&key)
            && jobs::node_name(&job).is_some()
        {
            found.insert(kind, job);
        }
    }
    found
}

/// Returns whether the Node is deleted and another Node has its machine ID or its address.
pub fn is_replaced(ctx: &Context, chassis_node: &OVNChassisNode) -> bool {
    if ctx.node_of(chassis_node).is_some() {
        return false;
    }

    if let Some(machine) = &chassis_node.spec.machine {
        for node in ctx.nodes.keys(&IndexKey::Machine(machine.clone())) {
            let replacements = ctx.chassis_nodes.find(&IndexKey::Node(node.name));
            if replacements
                .iter()
                .any(|other| other.spec.system_id.is_some())
            {
                return true;
            }
        }
    }

    match &chassis_node.spec.node_ip {
        Some(ip) => !ctx.nodes.keys(&IndexKey::Address(ip.clone())).is_empty(),
        None => false,
    }
}

/// Returns the system-id whose database rows belong to the node.
///
/// Returns `None` if the node has no system-id, or if it leaves and another node has taken it over.
pub fn owned_system_id(ctx: &Context, chassis_node: &OVNChassisNode) -> Option<SystemId> {
    let id = SystemId::parse(chassis_node.spec.system_id.as_deref()?).ok()?;
    let is_deleted = ctx.node_of(chassis_node).is_none();
    if !is_deleted && chassis_node.spec.role > Role::None {
        return Some(id);
    }

    for other in ctx.chassis_nodes_with_id(&id) {
        let outlives_node = is_deleted || other.spec.role > Role::None;
        if other.uid() != chassis_node.uid() && outlives_node {
            return None;
        }
    }
    Some(id)
}

/// Returns the system-id that the node has or may be assigned.
///
/// # Errors
///
/// Fails if the node cannot be assigned one yet: see [`identity::choose_system_id`].
pub fn resolve_system_id(
    ctx: &Context,
    chassis_node: &OVNChassisNode,
    node: Option<&Node>,
) -> Result<SystemId, IdentityError> {
    if let Some(id) = &chassis_node.spec.system_id {
        return Ok(SystemId::new(id));
    }
    // A deleted Node gets no system-id.
    let Some(node) = node else {
        return Err(IdentityError::AgentNotReported);
    };

    identity::choose_system_id(node, chassis_node.observed(), |id| {
        find_holder(ctx, chassis_node, node, id)
    })
}

/// Finds out what else uses a system-id that `node` claims.
fn find_holder(ctx: &Context, chassis_node: &OVNChassisNode, node: &Node, id: &SystemId) -> Holder {
    let others = ctx.chassis_nodes_with_id(id);
    if !others.is_empty() {
        let machine = system_uuid(node);
        for other in others {
            let is_same_machine = machine.is_some() && other.spec.machine == machine;
            let is_predecessor = is_same_machine && ctx.node_of(&other).is_none();
            if !is_predecessor {
                return Holder::Node(other.name_any());
            }
        }
        return Holder::Unused;
    }

    let Some(databases) = ctx.databases(&chassis_node.owner()) else {
        return Holder::Unknown;
    };
    let Some(registration) = databases
        .southbound
        .read(|index| index.registered(id).cloned())
    else {
        return Holder::Unknown;
    };

    // A registration under the hostname that an administrator gave the node is the node's own.
    let own_hostname = hostname::configured(&chassis_node.spec.settings, node);
    match registration {
        Some(row) if own_hostname.as_ref() != Some(&row.hostname) => Holder::Host(row.hostname),
        _ => Holder::Unused,
    }
}

/// Finds another chassis that is registered with the node's tunnel address. The chassis of a
/// deleted Node is ignored.
pub fn find_address_conflict(
    ctx: &Context,
    chassis_node: &OVNChassisNode,
) -> Option<AddressConflict> {
    let address = chassis_node.observed()?.encap_ip.as_ref()?;
    let id = chassis_node.spec.system_id.as_ref()?;
    let databases = ctx.databases(&chassis_node.owner())?;
    let holder = databases
        .southbound
        .read(|index| index.chassis_by_encap_ip(address).cloned())??;
    if holder.as_str() == id {
        return None;
    }

    let holders = ctx.chassis_nodes_with_id(&holder);
    if !holders.is_empty() && holders.iter().all(|other| ctx.node_of(other).is_none()) {
        return None;
    }

    Some(AddressConflict {
        address: address.clone(),
        holder,
    })
}

/// Returns whether the user wants gateway traffic off a node, either with the `park` annotation or
/// with a cordon under the `MoveGateways` policy.
pub fn wants_parking(chassis: &OVNChassis, node: &Node) -> bool {
    (chassis.parks_on_cordon() && is_cordoned(node)) || is_annotated(node, PARK_ANNOTATION)
}

/// Returns whether the node is a gateway for which [`wants_parking`] holds.
pub fn gateway_wants_parking(ctx: &Context, chassis_node: &OVNChassisNode) -> bool {
    if chassis_node.spec.role != Role::Gateway {
        return false;
    }

    match (
        ctx.chassis.get(&chassis_node.owner()),
        ctx.node_of(chassis_node),
    ) {
        (Some(chassis), Some(node)) => wants_parking(&chassis, &node),
        _ => false,
    }
}

/// Returns the node name of a chassis, or its system-id if this controller does not manage it.
pub fn display_name(ctx: &Context, id: &SystemId) -> String {
    match ctx.chassis_nodes_with_id(id).first() {
        Some(chassis_node) => chassis_node.name_any(),
        None => id.to_string(),
    }
}

/// Describes a chassis for [`undo`].
pub fn describe(ctx: &Context, id: &SystemId) -> Description {
    let chassis_nodes = ctx.chassis_nodes_with_id(id);
    let health = chassis_nodes.first().map(|node| health::hash(node));
    Description {
        name: display_name(ctx, id),
        health: health.unwrap_or_default(),
    }
}

/// Returns whether a registered chassis can take gateway ports now. With `must_yield`, it has to
/// take them even while it is moving its own.
fn availability(ctx: &Context, id: &SystemId, must_yield: bool) -> Availability {
    let Some(peer) = ctx.chassis_nodes_with_id(id).into_iter().next() else {
        return Availability::Available;
    };
    if !pods::unreachable_agents(ctx.pods_on(&peer).iter().map(|pod| &**pod), call::now())
        .is_empty()
    {
        return Availability::Down;
    }

    let spec = &peer.spec;
    let phase = peer.phase();
    let is_losing_role = spec.gateway && spec.role < Role::Gateway;
    let is_changing = spec.park || spec.handover.is_some() || is_losing_role;
    // A cordon, an uplink failure or an inconclusive revision may last for days, so ports do not
    // wait for it to end.
    let has_lost_uplink = !failed_over_networks(ctx, &peer).is_empty();
    let is_inconclusive = peer
        .revision_status()
        .is_some_and(|revision| revision.state == RevisionState::Inconclusive);
    let wants_parking = spec.handover.is_none()
        && (gateway_wants_parking(ctx, &peer) || has_lost_uplink || peer.has_failed_return());

    match phase {
        NodePhase::MovingTraffic | NodePhase::Parked if wants_parking && !is_losing_role => {
            Availability::LastResort
        }
        NodePhase::Active | NodePhase::Parked if is_inconclusive && !is_losing_role => {
            Availability::LastResort
        }
        NodePhase::MovingTraffic if must_yield => Availability::LastResort,
        _ if is_changing || !phase.is_steady() => Availability::Busy,
        // If another client recreates its rows, they are removed again.
        NodePhase::Evacuated => Availability::LastResort,
        _ if has_lost_uplink || is_cordoned_or_parked(ctx, &peer) => Availability::LastResort,
        _ => Availability::Available,
    }
}

/// Returns the physical networks whose ports a gateway must give up because it lost their uplinks.
fn failed_over_networks(ctx: &Context, chassis_node: &OVNChassisNode) -> BTreeSet<String> {
    match ctx.chassis.get(&chassis_node.owner()) {
        Some(chassis) if health::must_fail_over(&chassis, chassis_node) => {
            health::failed_networks(chassis_node)
        }
        _ => BTreeSet::new(),
    }
}

/// Returns the faults of a chassis. One that this controller does not manage counts as healthy.
pub fn read_faults(ctx: &Context, id: &SystemId) -> Faults {
    let Some(peer) = ctx.chassis_nodes_with_id(id).into_iter().next() else {
        return Faults::default();
    };
    let now = call::now();
    let southbound_since = ctx.shared_state(&peer.owner()).southbound_since;
    health::find_faults(&peer, southbound_since.unwrap_or(now), now)
}

/// Returns why a chassis is not trusted to claim ports: it is among the `failures` of the node
/// that they leave, or its own did not return.
fn find_unclaimed(ctx: &Context, failures: &[FailedSuccessor], id: &SystemId) -> Option<String> {
    let peer = ctx.chassis_nodes_with_id(id).into_iter().next();
    let failure = undo::find_failure(failures, id);
    failure.or_else(|| peer.as_ref()?.failed_return()).cloned()
}

/// Returns whether a plan depends on the physical network of each port. These take a query, which
/// the common failover, between gateways with the same networks, should not wait for.
fn needs_networks(
    own: &BTreeSet<String>,
    cause: &FailoverCause,
    peers: &BTreeMap<SystemId, Peer>,
) -> bool {
    let has_partial_loss = is_partial_loss(&cause.failed_networks, own);
    peers
        .values()
        .any(|peer| match peer.effective_availability() {
            Availability::Unhealthy | Availability::Down => false,
            availability => {
                !own.is_subset(&peer.networks)
                    || is_partial_loss(&peer.faults.networks, &peer.networks)
                    || (has_partial_loss && availability != Availability::Available)
            }
        })
}

fn is_partial_loss(failed: &BTreeSet<String>, mapped: &BTreeSet<String>) -> bool {
    !failed.is_empty() && !mapped.is_subset(failed)
}

fn is_cordoned_or_parked(ctx: &Context, chassis_node: &OVNChassisNode) -> bool {
    ctx.node_of(chassis_node)
        .is_some_and(|node| is_cordoned(&node) || is_annotated(&node, PARK_ANNOTATION))
}

/// Returns the physical networks of a chassis, or `None` if it is not known to be registered.
fn read_networks(databases: &DatabaseClients, id: &SystemId) -> Option<BTreeSet<String>> {
    databases
        .southbound
        .read(|index| Some(index.registered(id)?.networks.clone()))?
}

/// Plans the failover of a chassis' gateway ports from the current contents of both databases.
/// `moving` contains the ports that were bound to the chassis earlier in the move.
///
/// # Errors
///
/// Fails while the data that the plan needs has not been read from the databases.
pub fn read_failover_plan(
    ctx: &Context,
    databases: &DatabaseClients,
    chassis: &SystemId,
    moving: &BTreeSet<String>,
    wants_parking: bool,
) -> Result<FailoverPlan, PlanError> {
    let own = ctx.chassis_nodes_with_id(chassis).into_iter().next();
    let stays_gateway = own
        .as_ref()
        .is_some_and(|own| own.spec.role == Role::Gateway);
    let failed_networks = own.as_ref().map(|own| failed_over_networks(ctx, own));
    let failed_networks = failed_networks.unwrap_or_default();
    let failures = own
        .as_ref()
        .map(|own| undo::current_failures(own, |id| describe(ctx, id)));
    let failures = failures.unwrap_or_default();
    let cause = FailoverCause {
        wants_parking,
        may_undo: stays_gateway
            && failed_networks.is_empty()
            && read_faults(ctx, chassis).node.is_none(),
        failed_networks,
    };

    let bound = databases.southbound.try_read(|index| {
        let unbound: Vec<_> = index.unbound_ports().cloned().collect();
        (index.ports_on(chassis), unbound)
    });
    // `moving` lacks the ports that a previous leader has moved, and those that did not return.
    let has_failed_return = undo::find_failure(&failures, chassis).is_some();
    let bound = databases.northbound.try_read(|index| {
        let is_own = |port: &str| {
            let row = index.row_of(port, chassis).filter(|_| stays_gateway);
            row.is_some_and(|row| row.is_lowered() || has_failed_return)
        };
        let (mut bound, mut unbound) = bound?;
        unbound.retain(|port| moving.contains(port) || is_own(port));
        bound.extend(unbound);
        Ok::<_, NotSynced>(bound)
    })?;

    // Another client may have removed the gateway row of a port that is still bound to the chassis,
    // so ports are also looked up by name.
    let port_names = bound.iter().flatten().chain(moving).cloned().collect();
    let view = databases
        .northbound
        .try_read(|index| index.view(chassis, &port_names))?;

    // Nothing can move without another candidate, so a rollout proceeds without the Southbound.
    let is_only_candidate = !view.own.is_empty() && view.other_chassis().is_empty();
    let bound = if is_only_candidate && moving.is_empty() {
        bound.unwrap_or_default()
    } else {
        bound?
    };

    let mut peers = BTreeMap::new();
    for id in view.other_chassis() {
        // Two gateways that move their ports at the same time must not wait for each other. The
        // one with the smaller system-id goes first.
        let must_yield = chassis < id && !wants_parking;
        let availability = availability(ctx, id, must_yield);
        if let Some(networks) = read_networks(databases, id) {
            let mut faults = read_faults(ctx, id);
            if cause.failed_networks.is_empty() {
                // A port that has lost its uplink has nothing to lose by another attempt.
                faults.node = faults.node.or_else(|| find_unclaimed(ctx, &failures, id));
            }
            let peer = Peer {
                availability,
                networks,
                faults,
            };
            peers.insert(id.clone(), peer);
        }
    }

    let own_networks = read_networks(databases, chassis).unwrap_or_default();
    let networks = if needs_networks(&own_networks, &cause, &peers) {
        databases.networks().ok_or(PlanError::NetworksPending)?
    } else {
        Arc::default()
    };

    Ok(plan_failover(&view, &networks, &bound, &peers, &cause))
}

/// Plans the return of a chassis' gateway ports from the current contents of both databases.
///
/// # Errors
///
/// Fails while a database cannot be read.
pub fn read_return_plan(
    databases: &DatabaseClients,
    chassis: &SystemId,
) -> Result<ReturnPlan, NotSynced> {
    let view = databases
        .northbound
        .try_read(|index| index.view(chassis, &BTreeSet::new()))?;
    let hosts = databases.southbound.try_read(|index| {
        let mut hosts = BTreeMap::new();
        for port in &view.ports {
            let host = index.bound_chassis(&port.name);
            if host.is_some() || index.is_unbound(&port.name) {
                hosts.insert(port.name.clone(), host.cloned());
            }
        }
        hosts
    })?;
    Ok(plan_return(&view, &hosts))
}

/// Returns what the Southbound database shows of a move of the chassis' ports. It is empty while
/// the database cannot be read.
pub fn read_bindings(databases: &DatabaseClients, chassis: &SystemId) -> Bindings {
    let bindings = databases.southbound.read(|index| Bindings {
        unbound: index.unbound_ports().cloned().collect(),
        installing: index.installing_ports().clone(),
        lowest_rows: index.count_lowest_rows(chassis),
    });
    bindings.unwrap_or_default()
}

/// Returns `status.passedBarrier` of each node that `steps` move ports from or to.
pub fn read_passed_barriers(
    ctx: &Context,
    databases: &DatabaseClients,
    steps: &[Step],
) -> BTreeMap<SystemId, i64> {
    let changes = steps.iter().flat_map(|step| &step.changes);
    let mut ids: BTreeSet<_> = changes.map(|change| change.old.chassis.clone()).collect();
    databases.southbound.read(|index| {
        let ports = steps.iter().flat_map(|step| &step.ports);
        ids.extend(ports.filter_map(|port| index.bound_chassis(port)).cloned());
    });

    let mut passed = BTreeMap::new();
    for id in ids {
        if let Some(chassis_node) = ctx.chassis_nodes_with_id(&id).first()
            && ctx.node_of(chassis_node).is_some()
        {
            passed.insert(id, chassis_node.passed_barrier());
        }
    }
    passed
}

/// The gateway ports that a chassis hosts.
pub struct HostedPorts {
    pub by_successor: Vec<GatewayPorts>,
    /// Some have only a busy successor, which may turn out to be unhealthy without any event.
    pub is_provisional: bool,
}

/// Returns the gateway ports that a chassis hosts, or `None` while the databases cannot be read.
pub fn read_gateway_ports(
    ctx: &Context,
    databases: &DatabaseClients,
    id: &SystemId,
) -> Option<HostedPorts> {
    let mut bound = databases.southbound.read(|index| index.ports_on(id))?;
    // Since OVN 25.03, a router port may have a second binding, named after its peer switch port.
    databases
        .northbound
        .read(|index| bound.retain(|port| !index.candidates_of(port).is_empty()))?;
    let plan = read_failover_plan(ctx, databases, id, &BTreeSet::new(), false).ok()?;

    let mut by_successor: BTreeMap<Option<&SystemId>, Vec<String>> = BTreeMap::new();
    for port in bound {
        let successor = plan.successors.get(&port).and_then(|ids| ids.first());
        by_successor.entry(successor).or_default().push(port);
    }

    let faults = Vec::from_iter(plan.faults.iter().cloned());
    let mut groups = Vec::new();
    let mut names_left = MAX_PORT_NAMES;
    for (successor, mut ports) in by_successor.into_iter().take(MAX_SUCCESSORS) {
        let count = i32::try_from(ports.len()).unwrap_or(i32::MAX);
        ports.truncate(names_left);
        names_left -= ports.len();
        groups.push(GatewayPorts {
            next: successor.map(|id| display_name(ctx, id)),
            message: (successor.is_none() && !faults.is_empty()).then(|| format_name_list(&faults)),
            count,
            ports,
        });
    }
    Some(HostedPorts {
        by_successor: groups,
        is_provisional: !plan.busy.is_empty(),
    })
}
