//! Reconciles one OVNChassis: which nodes belong to it, and which role each may have now.

mod ownership;
mod specs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kube::runtime::controller::Action;
use ovn_chassis_api::{NodePhase, OVNChassis};
use ovn_chassis_runtime::k8s::cache::ALL_NAMESPACES;
use ovn_chassis_runtime::k8s::{ObjectKey, Result, earliest, finalizers_with};
use ovn_chassis_runtime::ops::{PolicyTimer, fail_point};
use serde_json::json;

use crate::central::{CentralStatus, Connection, Credentials};
use crate::context::Context;
use crate::gateway::unavailable;
use crate::membership::Membership;
use crate::provisioner::ChassisProvisioner;
use crate::provisioners::Provisioners;
use crate::status::{ChassisFacts, DaemonReport, output, suspension, tunnels};

/// The longest time between reconciles. No watch event signals that the API server has started or
/// stopped rejecting a request.
const RESYNC_INTERVAL: PolicyTimer = PolicyTimer::new("RESYNC_INTERVAL", Duration::from_secs(10));
const MAX_DEBOUNCE_DELAY: Duration = Duration::from_millis(100);

/// What the reconciler keeps between runs. A new leader can start without it.
#[derive(Default)]
pub struct State {
    /// The UID of the OVNChassis, and its provisioner. An OVNChassis that is deleted and created
    /// again gets a new provisioner.
    provisioner: Option<(Option<String>, Box<dyn ChassisProvisioner>)>,
    central: Connection,
    output: output::State,
    unavailable_ports: unavailable::Tracker,
    failed_tunnels: tunnels::Tracker,
}

/// Reconciles an OVNChassis.
///
/// A run that wrote no status then sleeps for as long as it took, so that a burst of changes is
/// handled by one further run.
pub async fn reconcile(
    ctx: &Context,
    provisioners: &Provisioners,
    chassis: Arc<OVNChassis>,
    state: &mut State,
) -> Result<Action> {
    if !ctx.is_synced(&ObjectKey::from_object(&*chassis)) {
        return Ok(Action::await_change());
    }

    let started = Instant::now();
    let result = reconcile_lifecycle(ctx, provisioners, &chassis, state).await;
    // The OVNChassis may have been deleted in the meantime.
    ctx.forget_deleted();

    if !state.output.has_written_since(started) {
        tokio::time::sleep(started.elapsed().min(MAX_DEBOUNCE_DELAY)).await;
    }
    result
}

/// Manages the finalizer and checks that the spec is accepted, then reconciles the nodes.
async fn reconcile_lifecycle(
    ctx: &Context,
    provisioners: &Provisioners,
    shared: &Arc<OVNChassis>,
    state: &mut State,
) -> Result<Action> {
    let chassis = &**shared;
    if chassis.is_deleted()
        && ctx
            .chassis_nodes_of(&ObjectKey::from_object(chassis))
            .is_empty()
    {
        set_finalizer(ctx, chassis, false).await?;
        return Ok(Action::requeue(RESYNC_INTERVAL.get()));
    }

    let provisioner = match provisioners.select(chassis) {
        Ok(provisioner) => provisioner,
        Err(suspension) => {
            suspension::report(ctx, chassis, &suspension).await?;
            return Ok(Action::requeue(RESYNC_INTERVAL.get()));
        }
    };

    if !chassis.is_deleted() && !chassis.is_managed() {
        set_finalizer(ctx, chassis, true).await?;
        fail_point("finalizer-set");
        return Ok(Action::requeue(Duration::ZERO));
    }

    let uid = &chassis.metadata.uid;
    state.provisioner.take_if(|(owner, _)| owner != uid);
    let (_, provisioner) = state
        .provisioner
        .get_or_insert_with(|| (uid.clone(), provisioner.for_chassis()));
    let mut run = Run {
        ctx,
        chassis: shared,
        provisioners,
        provisioner: &mut **provisioner,
        central: &mut state.central,
        output: &mut state.output,
        unavailable_ports: &mut state.unavailable_ports,
        failed_tunnels: &mut state.failed_tunnels,
    };

    if ownership::is_orphaning(ctx, chassis) {
        return run.finish_orphaning().await;
    }
    ownership::adopt_nodes(ctx, chassis).await?;
    run.reconcile_nodes().await
}

/// One reconcile of an OVNChassis that the controller manages.
struct Run<'a> {
    ctx: &'a Context,
    chassis: &'a Arc<OVNChassis>,
    provisioners: &'a Provisioners,
    provisioner: &'a mut dyn ChassisProvisioner,
    central: &'a mut Connection,
    output: &'a mut output::State,
    unavailable_ports: &'a mut unavailable::Tracker,
    failed_tunnels: &'a mut tunnels::Tracker,
}

impl Run<'_> {
    /// Handles `--cascade=orphan`, which overrides `spec.deletionPolicy`. No dependent is applied,
    /// because that would restore its owner reference.
    async fn finish_orphaning(&mut self) -> Result<Action> {
        // The node reconciler needs the databases to restore gateway priorities.
        self.connect().await;
        if ownership::orphan_nodes(self.ctx, self.chassis).await? {
            set_finalizer(self.ctx, self.chassis, false).await?;
        }
        Ok(Action::requeue(self.refresh().await))
    }

    async fn reconcile_nodes(&mut self) -> Result<Action> {
        let Self { ctx, chassis, .. } = *self;
        let central = self.connect().await;
        let Some(pods) = ctx.pods_of(chassis) else {
            // The selector has just been edited. The OVNChassis is enqueued again once its pods
            // have been listed.
            return Ok(Action::await_change());
        };
        let membership = Membership::read(ctx, chassis, pods);
        let Some(plan) = self.provisioner.plan(&membership, &central).await? else {
            return Ok(Action::requeue(Duration::ZERO));
        };

        let mut members = membership.members.iter();
        let has_blocked_removals = members.any(|member| member.decision.obstacle.is_some());
        ctx.update_shared_state(&membership.key, |shared| {
            shared.depends_on_databases = has_blocked_removals || plan.depends_on_databases;
        });

        let written = specs::write(&membership, &plan).await;
        let has_written = matches!(written, Ok(true));
        self.output.errors.chassis_nodes = output::rejection_message(written)?;
        // The node reconciles that were just triggered may be queued on this thread. Let them run
        // before the status is rendered.
        tokio::task::yield_now().await;

        let facts = self.read_facts(&membership, central, plan.report);
        let delays = [
            has_written.then_some(Duration::ZERO),
            membership.next_unpark(),
            plan.requeue_after,
            output::write(ctx, chassis, &facts, self.output).await?,
            self.provisioner.apply(ctx, chassis, &facts.pods).await?,
            // This comes last, so that a slow response does not delay the status.
            Some(self.refresh().await),
        ];
        let delay = delays.into_iter().flatten().min();
        Ok(Action::requeue(earliest(RESYNC_INTERVAL.get(), delay)))
    }

    async fn connect(&mut self) -> CentralStatus {
        let Self { ctx, chassis, .. } = *self;
        let found = self.central.find(ctx, chassis);
        let credentials = match &found {
            Ok(central) => {
                self.provisioner
                    .read_credentials(ctx, chassis, central)
                    .await
            }
            Err(_) => Credentials::default(),
        };
        self.central.connect(ctx, chassis, found, credentials)
    }

    /// Reads the Secrets again if that is due. Returns when the central needs the next reconcile.
    async fn refresh(&mut self) -> Duration {
        let delay = self.provisioner.refresh_credentials(self.ctx, self.chassis);
        earliest(delay.await, self.central.requeue_after())
    }

    /// Collects what the status is rendered from.
    fn read_facts<'m>(
        &mut self,
        membership: &'m Membership<'_>,
        status: CentralStatus,
        daemons: DaemonReport,
    ) -> ChassisFacts<'m> {
        let ctx = self.ctx;
        let chassis_nodes = ctx.chassis_nodes_of(&membership.key);
        let retained_records = membership.retained_records(&chassis_nodes);
        let (gone, nodes) = chassis_nodes
            .into_iter()
            .partition(|node| node.phase() == NodePhase::Gone);
        let unavailable_ports = self.unavailable_ports.update(
            &membership.cloud,
            membership.members.iter().map(|member| &member.assessed),
            self.chassis.status_or_default().unavailable_ports.as_ref(),
            Instant::now(),
        );
        let failed_tunnels = self.failed_tunnels.update(
            &membership.cloud,
            membership.members.iter().map(|member| &member.assessed),
            &self.chassis.status_or_default().failed_tunnels,
            Instant::now(),
        );

        let dns = &self.central.dns;
        ChassisFacts {
            central_error: status.problem,
            resolved_addresses: status.central.is_some().then(|| dns.addresses()),
            address_warning: dns.warning(),
            client_secret: status
                .central
                .and_then(|central| central.databases.client_secret),
            lease: Some(format!(
                "{}/{}",
                ctx.settings.lease_namespace, ctx.settings.lease_name
            )),
            node_list_error: ctx.nodes.access_error(ALL_NAMESPACES),
            unreadable: membership.select_own(self.provisioners.unreadable_objects(ctx)),
            health: membership.health(),
            pods: membership.pods.clone(),
            owned_elsewhere: membership.owned_elsewhere.clone(),
            missing_blockers: read_missing_blockers(membership),
            unavailable_ports,
            failed_tunnels,
            daemons,
            nodes,
            gone,
            retained_records,
        }
    }
}

/// Returns why `kubectl drain` would not wait for a gateway, by node name.
fn read_missing_blockers(membership: &Membership<'_>) -> BTreeMap<String, String> {
    let ctx = membership.ctx;
    if let Some(missing) = ctx.missing_blockers.lock().clone() {
        return missing;
    }

    let leader_age = ctx.leader_since.get().map(Instant::elapsed);
    let is_overdue = leader_age.is_some_and(|age| age > RESYNC_INTERVAL.get());
    let cause = "the controller cannot list the drain blockers: read its log";
    let nodes = membership.members.iter().map(|member| &member.assessed);
    nodes
        .filter(|node| is_overdue && node.chassis.parks_on_cordon())
        .filter(|node| node.chassis_node.may_host_ports())
        .map(|node| (node.name().to_owned(), cause.to_owned()))
        .collect()
}

async fn set_finalizer(ctx: &Context, chassis: &OVNChassis, is_present: bool) -> Result<()> {
    let patch = json!({ "metadata": { "finalizers": finalizers_with(chassis, is_present) } });
    ctx.api.patch(&ctx.chassis, chassis, patch).await
}
