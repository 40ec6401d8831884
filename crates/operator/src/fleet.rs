//! Reads how far the nodes of an OVNChassis are in their rollout.

use std::collections::BTreeSet;
use std::time::Duration;

use ovn_chassis_api::SouthboundAddress;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_controller::central::OUTAGE_REPORT_THRESHOLD;
use ovn_chassis_controller::gateway::gate::Survey;
use ovn_chassis_controller::health::DaemonState;
use ovn_chassis_controller::membership::Membership;
use ovn_chassis_runtime::k8s::{call, earliest};

use crate::resources::daemon_sets;
use crate::rollout::budget::Neighbor;
use crate::rollout::member::{RolloutMember, neighbor, rolling_node};
use crate::rollout::settings;
use crate::rollout::stage::{self, RollingNode};

/// The time between reconciles while a daemon that has taken over is not ready.
const NOT_READY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A [`Membership`] with the rollout state of each node.
pub struct Fleet<'a> {
    pub membership: &'a Membership<'a>,
    /// In the order of [`Membership::members`].
    pub members: Vec<RolloutMember>,
    pub neighbors: Vec<Neighbor>,
    /// Gateway ports are moving somewhere in the cloud.
    pub is_moving: bool,
    /// False while new ovn-controller pods must wait for the Southbound database.
    pub southbound_available: bool,
    /// The time until the next reconcile, unless a change triggers one earlier.
    pub requeue_after: Option<Duration>,
}

impl<'a> Fleet<'a> {
    pub fn read(membership: &'a Membership<'a>) -> Self {
        let now = call::now();
        let others = membership.cloud.other_nodes();
        let nodes = membership.members.iter().map(|member| &member.assessed);
        let survey = Survey::new(nodes.chain(&others));
        let members = membership.members.iter().map(|member| RolloutMember {
            rolling: rolling_node(&member.assessed, member.pods.clone(), &survey, now),
            assessed: member.assessed.clone(),
            id: member.id.clone(),
        });
        let mut fleet = Self {
            membership,
            members: members.collect(),
            neighbors: others.iter().filter_map(neighbor).collect(),
            is_moving: survey.is_moving,
            southbound_available: true,
            requeue_after: None,
        };

        // No watch event signals that a grace period has expired.
        let shared = membership.ctx.shared_state(&membership.key);
        let awaits_daemon = fleet.rolling_nodes().any(|node| {
            let is_not_ready = [node.ovs, node.controller].contains(&DaemonState::NotReady);
            is_not_ready && !node.granted.is_empty()
        });
        if awaits_daemon && shared.southbound_since.is_some() {
            fleet.requeue_within(NOT_READY_POLL_INTERVAL);
        }

        let nodes = fleet.rolling_nodes();
        let is_outage = stage::is_southbound_outage(nodes, shared.southbound_since, now);
        for member in &mut fleet.members {
            member.rolling.is_in_outage = is_outage;
        }
        fleet
    }

    fn requeue_within(&mut self, delay: Duration) {
        self.requeue_after = Some(earliest(delay, self.requeue_after));
    }

    /// Iterates over the rollout state of the members.
    pub fn rolling_nodes(&self) -> impl Iterator<Item = &RollingNode> {
        self.members.iter().map(|member| &member.rolling)
    }

    /// Iterates over the members as the rollouts of settings and templates see them.
    pub fn recipients(&self) -> impl Iterator<Item = settings::Recipient<'_>> {
        self.members.iter().map(RolloutMember::recipient)
    }

    /// `spec.updateStrategy.maxUnavailable` as a number of nodes.
    pub fn max_unavailable(&self) -> usize {
        daemon_sets::max_handovers(
            self.membership.chassis,
            self.members.len() + self.membership.new_nodes.len(),
        )
    }

    /// Returns the system-ids of the members whose daemons have run.
    pub fn running_ids(&self) -> BTreeSet<SystemId> {
        let members = self.members.iter();
        let running = members.filter(|member| member.assessed.health.has_run);
        running.filter_map(|member| member.id.clone()).collect()
    }

    /// Returns `status.rollout.southbound`. If that is lost, the nodes still have their address.
    pub fn known_addresses(&self) -> Vec<SouthboundAddress> {
        if let Some(rollout) = &self.membership.chassis.status_or_default().rollout {
            return rollout.southbound.clone();
        }
        let address = self.members.iter().find_map(|member| {
            let spec = &member.assessed.chassis_node.spec;
            Some(SouthboundAddress {
                written: spec.settings.ovn_remote.clone()?,
                edited: spec.settings.ovn_remote.clone()?,
                members: spec.southbound_servers()?.clone(),
            })
        });
        Vec::from_iter(address)
    }

    /// Probes the Southbound database if an ovn-controller standby is waiting for a grant. Returns
    /// the waiting nodes if the probe failed.
    pub fn probe_southbound(&mut self) -> Vec<String> {
        let waiting = stage::nodes_needing_southbound(self.rolling_nodes());
        if waiting.is_empty() {
            return Vec::new();
        }

        // `None` while the probe has no result yet.
        let is_reachable = match self.membership.ctx.databases(&self.membership.key) {
            Some(databases) => databases.is_southbound_responsive(),
            None => Some(false),
        };
        if is_reachable != Some(true) {
            self.southbound_available = false;
            self.requeue_within(OUTAGE_REPORT_THRESHOLD);
        }

        if is_reachable == Some(false) {
            waiting
        } else {
            Vec::new()
        }
    }
}
