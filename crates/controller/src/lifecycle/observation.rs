//! Collects everything that one reconcile knows about a node. Nothing here blocks or writes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::controller::Action;
use ovn_chassis_api::conditions::Explanation;
use ovn_chassis_api::conditions::node::APPLIED;
use ovn_chassis_api::ids::{NodeName, SystemId};
use ovn_chassis_api::names::{FORCE_DRAIN_ANNOTATION, JobKind, ObjectKey};
use ovn_chassis_api::reason::Reason;
use ovn_chassis_api::{NodePhase, OVNChassis, OVNChassisNode, Role};
use ovn_chassis_runtime::k8s::nodes::is_annotated;
use ovn_chassis_runtime::k8s::{call, earliest};

use super::jobs::{self, Jobs};
use super::node_metadata;
use super::phase::{Facts, GatewayRows};
use super::record::is_record_current;
use super::row_backoff::RowBackoff;
use super::state::NodeState;
use crate::context::{Context, Rejections};
use crate::databases::DatabaseClients;
use crate::gateway::cached_cloud::{ADDRESSES_UNKNOWN, CachedCloud};
use crate::gateway::cloud::{AssessedNode, Now};
use crate::gateway::last_gateway;
use crate::gateway::moves::ports::PortStatus;
use crate::gateway::placement::{self, Placement, PlacementState};
use crate::health::Assessment;
use crate::identity::holders::{self, AddressConflict};
use crate::identity::system_id::{IdentityError, MissingId};

/// A snapshot of one node, taken at the start of a reconcile.
pub struct ObservedNode {
    /// The input of [`super::phase::next`].
    pub facts: Facts,
    pub name: NodeName,
    pub chassis_node: Arc<OVNChassisNode>,
    pub chassis: Arc<OVNChassis>,
    /// `None` once the Node is deleted.
    pub node: Option<Arc<Node>>,
    pub jobs: Jobs,
    /// The names of the pods of the daemons and the agent that are still on the node.
    pub pods: Vec<String>,
    pub now: Timestamp,
    pub phase: NodePhase,
    /// How long the node has been in its phase.
    pub phase_age: Duration,
    /// The system-id that the node has or may be assigned.
    pub identity: Result<SystemId, IdentityError>,
    /// The system-id whose database rows belong to the node: see [`holders::owned_system_id`].
    pub id: Option<SystemId>,
    pub databases: Option<Arc<DatabaseClients>>,
    pub health: Assessment,
    pub placement: Placement,
    /// The number of gateway ports that are bound to the node.
    pub bindings: Option<usize>,
    /// Why the databases cannot be read.
    pub database_error: Option<String>,
    pub address_conflict: Option<AddressConflict>,
    /// The problem that the provisioner reports for this node, if any.
    pub provisioning_problem: Option<Explanation<Reason>>,
    /// The Jobs or the Node are not up to date.
    pub needs_reporter: bool,
    /// Why the API server does not accept a write for this node.
    pub rejection: Option<Explanation<Reason>>,
    /// The node is waiting for the central or another gateway, so its timeout does not run.
    is_blocked: bool,
    /// The delay until the next reconcile, unless an event triggers one earlier.
    requeue_after: Option<Duration>,
}

impl ObservedNode {
    /// Observes a node, and advances the timers in `state`.
    pub fn read(
        ctx: &Context,
        chassis: Arc<OVNChassis>,
        chassis_node: Arc<OVNChassisNode>,
        missing_id: MissingId,
        state: &mut NodeState,
    ) -> Self {
        let now = call::now();
        let shared = ctx.shared_state(&chassis_node.owner());
        let cloud = CachedCloud::new(ctx, chassis_node.owner(), now);
        let assessed = cloud.assess(chassis.clone(), chassis_node.clone());
        let node = assessed.node.clone();
        let node_name = &chassis_node.spec.node_name;

        let pods = ctx.pods_on(&chassis, node_name);
        let database_error = match &shared.databases {
            Some(_) => shared.central.problem.clone(),
            None => Some(ADDRESSES_UNKNOWN.to_owned()),
        };
        let are_databases_unusable = match &shared.databases {
            Some(databases) => {
                databases.northbound.is_server_unusable()
                    || databases.southbound.is_server_unusable()
            }
            None => true,
        };

        let mut observation = Self {
            facts: Facts {
                pods: pods.as_ref().map(Vec::len),
                ..Facts::default()
            },
            name: NodeName::new(node_name),
            jobs: find_jobs(ctx, &chassis_node),
            pods: pods.iter().flatten().map(|pod| pod.name_any()).collect(),
            phase: chassis_node.phase(),
            phase_age: state.phase.sync(&chassis_node, now),
            identity: holders::resolve_system_id(ctx, &chassis_node, node.as_deref(), missing_id),
            id: holders::owned_system_id(ctx, &chassis_node),
            databases: shared.databases.clone(),
            health: assessed.health.clone(),
            placement: Placement::default(),
            bindings: None,
            database_error,
            address_conflict: holders::find_address_conflict(ctx, &chassis_node),
            provisioning_problem: None,
            needs_reporter: false,
            rejection: None,
            is_blocked: shared.central.problem.is_some() || are_databases_unusable,
            requeue_after: None,
            now,
            node,
            chassis,
            chassis_node,
        };
        observation.facts.is_confirmed = state.phase.is_confirmed || observation.id.is_none();

        // Each of these uses facts that the previous ones have set.
        observation.read_rows(&mut state.row_backoff);
        let agent_timeout = Duration::from_secs(ctx.settings.dead_agent_wait_seconds.into());
        observation.read_objects(agent_timeout);
        observation.read_pending_writes(ctx.rejections_of(&observation.chassis_node));
        observation.read_placement(&cloud, &assessed, &mut state.placement);

        let progressed_at = state.placement.port_move.ports.claims.progressed_at();
        state.phase.set_blocked(observation.is_blocked);
        state.phase.record_progress(progressed_at);
        observation
    }

    /// See [`last_gateway::blocks_drain`].
    pub fn stays_as_last_gateway(&self, ctx: &Context) -> bool {
        let cloud = CachedCloud::new(ctx, self.chassis_node.owner(), self.now);
        let node = cloud.assess(self.chassis.clone(), self.chassis_node.clone());
        last_gateway::blocks_drain(&cloud, &node)
    }

    /// Requests another reconcile after `delay` at the latest.
    pub fn requeue(&mut self, delay: Duration) {
        self.requeue_after = Some(earliest(delay, self.requeue_after));
    }

    /// Returns the action that satisfies all calls of [`Self::requeue`].
    pub fn action(&self) -> Action {
        match self.requeue_after {
            Some(delay) => Action::requeue(delay),
            None => Action::await_change(),
        }
    }

    /// Returns whether `elapsed` has reached `period`. If not, requests a reconcile for that time.
    pub fn is_due_or_requeue(&mut self, elapsed: Duration, period: Duration) -> bool {
        if elapsed >= period {
            return true;
        }
        self.requeue(period - elapsed);
        false
    }

    /// Sets the facts about the node's rows in both databases.
    fn read_rows(&mut self, backoff: &mut RowBackoff) {
        let Some(id) = &self.id else {
            // A node without a system-id has no rows, unless it reports one that has not been
            // verified yet.
            if !matches!(self.identity, Err(IdentityError::SouthboundNotSynced)) {
                self.facts.gateway_rows = GatewayRows::Absent;
                self.facts.registration_rows = Some(0);
            }
            self.facts.is_lowered = Some(false);
            self.facts.ports = PortStatus::Vacated;
            self.bindings = Some(0);
            return;
        };
        let Some(databases) = &self.databases else {
            return;
        };

        let northbound = databases
            .northbound
            .read(|index| (index.count(id), index.is_lowered(id)));
        if let Some((rows, is_lowered)) = northbound {
            self.facts.gateway_rows = match rows {
                0 => GatewayRows::Absent,
                _ => GatewayRows::Present,
            };
            self.facts.is_lowered = Some(is_lowered);
        }

        let southbound = databases
            .southbound
            .read(|index| (index.count(id), index.ports_on(id).len()));
        if let Some((rows, bindings)) = southbound {
            self.facts.registration_rows = Some(rows);
            self.bindings = Some(bindings);
        }

        let now = Instant::now();
        backoff.reset_if_expired(now);
        if self.facts.gateway_rows == GatewayRows::Present
            && let Some(delay) = backoff.remaining_delay(self.phase, now)
        {
            self.facts.gateway_rows = GatewayRows::BackingOff;
            self.requeue(delay);
        }
    }

    /// Sets the facts that come from Kubernetes objects. A leaving node that does not respond
    /// counts as lost after `agent_timeout`.
    fn read_objects(&mut self, agent_timeout: Duration) {
        let chassis_node = &self.chassis_node;
        let spec = &chassis_node.spec;
        let entry = self.chassis.node_record(&spec.node_name);
        let leaves = spec.role == Role::None;
        let is_clearing_flag = self.phase == NodePhase::ClearingFlag;

        // The node was a gateway before this controller adopted it, and never had the gateway
        // label. Its traffic has to move first, too.
        let is_adopted_gateway = self.phase.is_in_service()
            && chassis_node.has_gateway_flag()
            && self.facts.gateway_rows == GatewayRows::Present;
        let is_reported_gateway = entry.is_some_and(|entry| entry.serves_as_gateway);
        let has_flag = spec.gateway_flag.get();
        let has_flag = has_flag.unwrap_or_else(|| chassis_node.has_gateway_flag());

        let facts = &mut self.facts;
        facts.role = spec.role;
        facts.needs_evacuation = has_flag || (leaves && is_adopted_gateway) || is_reported_gateway;
        facts.is_applied =
            is_applied(chassis_node) || (is_clearing_flag && has_cleared_flag(chassis_node));
        facts.is_status_current = is_record_current(chassis_node, entry);
        facts.is_reported_evacuated = entry.is_some_and(|entry| entry.gateway_evacuated);

        let is_unresponsive = self.node.is_none() || (is_clearing_flag && !facts.is_applied);
        if leaves && is_unresponsive {
            self.facts.is_lost = self.is_due_or_requeue(self.phase_age, agent_timeout);
        }
    }

    /// Finds what the reporter has yet to write. A rejection no longer counts once its write is not
    /// needed any more.
    fn read_pending_writes(&mut self, rejections: Rejections) {
        let Self {
            chassis,
            chassis_node,
            ..
        } = &*self;
        let entry = chassis.node_record(self.name.as_str());
        let has_job_steps = !jobs::plan(chassis_node, entry, &self.jobs).is_empty();
        let node = self.node.as_deref();
        let patch = node.and_then(|node| node_metadata::plan(chassis, chassis_node, node));

        let awaits_jobs = has_job_steps && rejections.jobs.is_none();
        // A Node that kept the owner label would get another OVNChassisNode. One that kept
        // `force-drain` would force its next drain too.
        let was_forced = self.phase == NodePhase::Evacuated
            && node.is_some_and(|node| is_annotated(node, FORCE_DRAIN_ANNOTATION));
        let awaits_node = patch.is_some() && (self.phase.is_shutting_down() || was_forced);
        self.facts.awaits_reporter = awaits_jobs || awaits_node;
        self.needs_reporter = has_job_steps || patch.is_some();

        let of_node = rejections.node.filter(|_| patch.is_some());
        let of_jobs = rejections.jobs.filter(|_| has_job_steps);
        self.rejection = of_node.or(of_jobs).map(|rejection| rejection.explanation);
    }

    /// Decides where the node's gateway ports go, and sets the facts about them.
    fn read_placement(
        &mut self,
        cloud: &CachedCloud<'_>,
        node: &AssessedNode,
        state: &mut PlacementState,
    ) {
        let Some(id) = &self.id else {
            return;
        };
        let now = Now {
            wall: self.now,
            monotonic: Instant::now(),
        };
        let placement = placement::decide(cloud, node, id, self.facts.is_lost, state, now);

        self.facts.add_placement(&placement);
        self.is_blocked |= placement.port_move.is_waiting_for_others();
        self.database_error = placement
            .port_move
            .error
            .clone()
            .or(self.database_error.take());
        if let Some(delay) = placement.requeue.delay {
            self.requeue(delay);
        }
        self.placement = placement;
    }
}

/// Returns whether the agent has applied the current generation of the spec.
fn is_applied(chassis_node: &OVNChassisNode) -> bool {
    let status = chassis_node.status.as_ref();
    let Some(generation) = status.and_then(|status| status.observed_generation) else {
        return false;
    };
    chassis_node.has_current_settings() && chassis_node.metadata.generation == Some(generation)
}

/// Returns whether the agent has removed the gateway flag. A drain does not wait for other
/// settings that the agent cannot apply.
fn has_cleared_flag(chassis_node: &OVNChassisNode) -> bool {
    let is_current = chassis_node
        .condition(APPLIED)
        .is_some_and(|applied| applied.observed_generation == chassis_node.metadata.generation);
    let is_cleared = chassis_node
        .observed()
        .is_some_and(|observed| !observed.has_gateway_flag());

    is_current && chassis_node.spec.gateway_flag.is_cleared() && is_cleared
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
