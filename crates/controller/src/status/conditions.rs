//! Aggregates the state of the nodes into the conditions of an OVNChassis. Pure.

use std::collections::BTreeSet;

use ovn_chassis_api::conditions::{ConditionSpec, Explanation, Outcome, chassis, node};
use ovn_chassis_api::lists::{format_count, format_name_list, truncate_text};
use ovn_chassis_api::reason::{CentralReason, MaintenanceReason, MissingNodesReason, Reason};
use ovn_chassis_api::{
    BlockedRemovalReason, FailedTunnel, OVNChassisNode, PlannedRestart, ProbeState, RemovedNode,
    UnavailablePort,
};
use ovn_chassis_runtime::k8s::cache::UnreadableObject;

use super::pod_failures::PodFailures;
use super::{ChassisFacts, WriteErrors};
use crate::health::Assessment;

/// Limit for the list of unreadable fields of one object.
const MAX_FIELDS_BYTES: usize = 1024;

impl ChassisFacts<'_> {
    /// Returns the conditions that make up `Ready`, followed by `Ready` itself.
    pub(super) fn conditions(
        &self,
        errors: &WriteErrors,
        pod_failures: &PodFailures,
        removed_nodes: &[RemovedNode],
    ) -> Vec<ConditionSpec> {
        let ovs = self.daemons_ready(pod_failures, node::OVS_READY);
        let controller = self.daemons_ready(pod_failures, node::CONTROLLER_READY);
        let maintenance = self.maintenance_ready(pod_failures, removed_nodes);

        let mut conditions = vec![
            ConditionSpec::new(chassis::CENTRAL_READY, self.central_ready()),
            ConditionSpec::new(chassis::NODES_READY, self.nodes_ready(errors)),
            ConditionSpec::new(chassis::OVS_READY, ovs),
            ConditionSpec::new(chassis::CONTROLLER_READY, controller),
            self.health_condition(chassis::UPLINKS_READY),
            self.tunnels_ready(),
            ConditionSpec::new(chassis::GATEWAYS_READY, self.gateways_ready()),
            ConditionSpec::new(chassis::MAINTENANCE_READY, maintenance),
        ];
        conditions.extend(self.daemons.condition.clone());
        conditions.push(ConditionSpec::new(
            chassis::OBJECTS_READABLE,
            self.objects_readable(),
        ));
        conditions.push(ConditionSpec::new(chassis::READY, all_ready(&conditions)));
        conditions
    }

    fn objects_readable(&self) -> Outcome {
        if self.unreadable.is_empty() {
            return Ok(("AllReadable", String::new()));
        }
        let mut objects = Vec::new();
        for UnreadableObject { kind, key, fields } in &self.unreadable {
            let fields = truncate_text(fields, MAX_FIELDS_BYTES);
            objects.push(format!("{kind} {key} ({fields})"));
        }
        let message = format!("ignoring fields of {}", format_name_list(&objects));
        Err(("UnreadableFields", message))
    }

    fn gateways_ready(&self) -> Outcome {
        let ports = self.unavailable_ports.iter().flat_map(|all| &all.ports);
        let own = ports.filter(|port| !port.foreign);
        let own: Vec<_> = own.map(UnavailablePort::describe).collect();
        if !own.is_empty() {
            let message = format!("gateway ports carry no traffic: {}", format_name_list(&own));
            return Err(("PortsUnavailable", message));
        }

        let ignored = self.find_ignored_probes();
        if !ignored.is_empty() {
            let message = format!(
                "{} of any gateway that has this setting, so no ports fail over: check that \
                 device, and spec.bridgeMappings[].probe",
                format_name_list(&ignored)
            );
            return Err(("ProbeUnanswered", message));
        }
        self.check_maintenance()?;
        Ok(("PortsAvailable", String::new()))
    }

    /// Fails for what would block the next planned move, or let `kubectl drain` go ahead of it.
    fn check_maintenance(&self) -> Result<(), Explanation<&'static str>> {
        let missing = self.desired_nodes().filter_map(|node| {
            let name = &node.spec.node_name;
            Some(format!("{name} ({})", self.missing_blockers.get(name)?))
        });
        let missing = format_name_list(&Vec::from_iter(missing));
        let mut nodes = self.desired_nodes();
        let failure = nodes.find_map(|node| node.lifecycle().placement.transfer_failure.as_ref());

        let mut problems = Vec::new();
        if let Some(failure) = failure {
            let message = format!(
                "connections cannot be copied; {}",
                failure.describe_options()
            );
            problems.push(("TransferUnavailable", message));
        }
        if !missing.is_empty() {
            let message =
                format!("kubectl drain would not wait for the gateway ports of {missing}");
            problems.push(("DrainBlockerMissing", message));
        }

        let messages = Vec::from_iter(problems.iter().map(|(_, message)| message.as_str()));
        match problems.first() {
            Some((reason, _)) => Err((reason, messages.join("; "))),
            None => Ok(()),
        }
    }

    /// Describes the probes that are unanswered on some gateway, and answered on none.
    fn find_ignored_probes(&self) -> Vec<String> {
        let mut unanswered = BTreeSet::new();
        let mut answered = BTreeSet::new();
        for node in self.desired_nodes() {
            if self
                .health_of(node)
                .is_none_or(|health| health.absence.is_some())
            {
                continue;
            }
            for probe in node.probes() {
                let is_answered_elsewhere = node.probe_failure(&probe.network).is_some();
                if probe.state == ProbeState::Answered || is_answered_elsewhere {
                    answered.insert(probe.describe_failure());
                } else if probe.state == ProbeState::Unanswered {
                    unanswered.insert(probe.describe_failure());
                }
            }
        }
        unanswered.difference(&answered).cloned().collect()
    }

    fn central_ready(&self) -> Outcome<CentralReason> {
        if let Some(error) = &self.central_error {
            return Err(error.clone());
        }
        let warnings = [&self.address_warning, &self.daemons.address_warning];
        let warnings: Vec<_> = warnings.into_iter().flatten().cloned().collect();
        Ok((CentralReason::CentralResolved, warnings.join("; ")))
    }

    fn nodes_ready(&self, errors: &WriteErrors) -> Outcome {
        if let Some(error) = &self.node_list_error {
            let message = format!(
                "Nodes cannot be listed, so label changes are not detected: {error}; grant the \
                 controller this permission"
            );
            return Err((MissingNodesReason::NodeListError.into(), message));
        }
        if let Some(error) = errors.chassis_nodes.as_ref().or(errors.config_map.as_ref()) {
            return Err((MissingNodesReason::NodesError.into(), error.clone()));
        }
        if let Some(message) = self.describe_blocked_removals() {
            return Err((Reason::RemovalBlocked.as_str(), message));
        }
        if !self.owned_elsewhere.is_empty() {
            let message = format!(
                "ignoring nodes owned by another OVNChassis: {}; narrow spec.nodeSelector or \
                 delete the other OVNChassis",
                format_name_list(&self.owned_elsewhere)
            );
            return Err((MissingNodesReason::NodeOwnedElsewhere.into(), message));
        }

        for reason in [
            Reason::ForeignSystemID,
            Reason::DuplicateSystemID,
            Reason::InvalidSystemID,
            Reason::TunnelAddressTaken,
            Reason::PodsNotSelected,
        ] {
            if let Some(node) = self.nodes.iter().find(|node| node.reason() == Some(reason)) {
                let message = node.lifecycle().message.clone().unwrap_or_default();
                return Err((reason.as_str(), message));
            }
        }

        let pending: Vec<_> = self
            .nodes
            .iter()
            .filter(|node| has_pending_settings(node))
            .map(|node| node.spec.node_name.clone())
            .collect();
        if !pending.is_empty() {
            let number = format_count(pending.len(), "node");
            let names = format_name_list(&pending);
            let message = format!("settings are not applied on {number}: {names}");
            return Err(("NodesNotApplied", message));
        }

        if self.desired_nodes().next().is_none() {
            let message = "no node matches spec.nodeSelector".to_owned();
            return Err(("NoMatchingNodes", message));
        }
        Ok(("NodesRendered", format_count(self.nodes.len(), "node")))
    }

    /// Names the nodes whose removal is waiting for a confirmation, and explains the first.
    fn describe_blocked_removals(&self) -> Option<String> {
        let blocked: Vec<_> = self
            .nodes
            .iter()
            .filter_map(|node| {
                Some((
                    node.spec.node_name.clone(),
                    node.spec.blocked_removal.as_ref()?,
                ))
            })
            .filter(|(_, removal)| removal.reason == BlockedRemovalReason::RemovalBlocked)
            .collect();
        let (first, removal) = blocked.first()?;
        let names: Vec<_> = blocked.iter().map(|(name, _)| name.clone()).collect();
        Some(format!(
            "keeping {} in service: {}. {first}: {}",
            format_count(names.len(), "node"),
            format_name_list(&names),
            removal.message
        ))
    }

    /// Aggregates the nodes' conditions of one type into the OVNChassis condition of that type.
    fn daemons_ready(&self, pod_failures: &PodFailures, type_: &str) -> Outcome {
        let errors = &self.daemons.errors;
        if let Some(error) = errors.daemon_sets.get(type_) {
            return Err(("DaemonSetError", error.clone()));
        }

        let total = format_count(self.desired_nodes().count(), "node");
        let failures: Vec<_> = self
            .desired_nodes()
            .filter_map(|node| self.daemon_failure(node, pod_failures, type_))
            .collect();
        if failures.is_empty() {
            return Ok(("DaemonSetReady", total));
        }

        let reason = if errors.pods.is_empty() && pod_failures.is_empty() {
            "DaemonSetProgressing"
        } else {
            "DaemonSetError"
        };
        let details = format_name_list(&failures);
        let message = format!("not ready on {} of {total}: {details}", failures.len());
        Err((reason, message))
    }

    /// Aggregates a condition that only counts once a node has reported it as not true. A node that
    /// does not report is covered by `OVSReady`.
    fn health_condition(&self, type_: &'static str) -> ConditionSpec {
        let mut failures = Vec::new();
        for node in self.desired_nodes() {
            if let Some(fault) = self.health_of(node).and_then(|health| health.fault(type_)) {
                failures.push(format!("{}: {}", node.spec.node_name, fault.message));
            }
        }
        if failures.is_empty() {
            return ConditionSpec::new(type_, Ok(("NodesHealthy", String::new())));
        }

        let total = format_count(self.desired_nodes().count(), "node");
        let details = format_name_list(&failures);
        let message = format!("not ready on {} of {total}: {details}", failures.len());
        ConditionSpec::new(type_, Err(("NodesUnhealthy", message)))
    }

    /// Names the individual tunnels that have failed, followed by the nodes that have lost all of
    /// their tunnels.
    fn tunnels_ready(&self) -> ConditionSpec {
        let nodes = self.health_condition(chassis::TUNNELS_READY);
        if self.failed_tunnels.is_empty() {
            return nodes;
        }

        let tunnels = Vec::from_iter(self.failed_tunnels.iter().map(FailedTunnel::describe));
        let mut message = format_name_list(&tunnels);
        if !nodes.status {
            message = format!("{message}; {}", nodes.message);
        }
        ConditionSpec::new(chassis::TUNNELS_READY, Err(("TunnelFailed", message)))
    }

    /// Describes why a node's daemon is not ready, or returns `None` if it is.
    fn daemon_failure(
        &self,
        node: &OVNChassisNode,
        pod_failures: &PodFailures,
        type_: &str,
    ) -> Option<String> {
        let name = &node.spec.node_name;
        let message = match self.health_of(node) {
            Some(health) => match (health.fault(type_), &health.absence) {
                (None, absence) => absence.clone()?,
                (Some(fault), None) => fault.message.clone(),
                (Some(fault), Some(absence)) => format!("{}; {absence}", fault.message),
            },
            None => "not reported yet".to_owned(),
        };

        Some(match pod_failures.get(name) {
            Some(cause) => format!("{name}: {message}; {cause}"),
            None => format!("{name}: {message}"),
        })
    }

    /// Reports the most severe state of all nodes. Maintenance in progress is not an outage, so
    /// the condition stays True for it.
    fn maintenance_ready(
        &self,
        pod_failures: &PodFailures,
        removed_nodes: &[RemovedNode],
    ) -> Outcome<MaintenanceReason> {
        let mut states: Vec<_> = self
            .nodes
            .iter()
            .filter_map(|node| maintenance_state(node, self.health_of(node)))
            .collect();
        if !self.daemons.waiting_for_southbound.is_empty() {
            let message = format!(
                "new pods are waiting for the Southbound database: {}",
                format_name_list(&self.daemons.waiting_for_southbound)
            );
            states.push((MaintenanceReason::Deferred, message));
        }
        for message in removed_nodes
            .iter()
            .filter_map(RemovedNode::describe_returned_rows)
        {
            states.push((MaintenanceReason::Deferred, message));
        }
        let errors = &self.daemons.errors;
        let rejections = errors.rbac.iter().chain(errors.daemon_sets.values());
        let pods = pod_failures.iter();
        let pods = pods.map(|(node, cause)| format!("{node}: {cause}"));
        for message in rejections.cloned().chain(pods).chain(errors.pods.clone()) {
            states.push((MaintenanceReason::Error, message));
        }

        let worst = states.iter().map(|(reason, _)| *reason).max();
        let worst = worst.unwrap_or(MaintenanceReason::Idle);
        let messages: Vec<_> = states
            .into_iter()
            .filter(|(reason, _)| *reason == worst)
            .map(|(_, message)| message)
            .collect();

        match worst {
            MaintenanceReason::Error | MaintenanceReason::JobFailed => {
                Err((worst, format_name_list(&messages)))
            }
            _ => Ok((worst, format_name_list(&messages))),
        }
    }
}

fn all_ready(conditions: &[ConditionSpec]) -> Outcome {
    let failing: Vec<_> = conditions
        .iter()
        .filter(|condition| !condition.status)
        .map(|condition| condition.type_)
        .collect();
    if failing.is_empty() {
        return Ok(("AllReady", String::new()));
    }
    let message = format!("unmet conditions: {}", failing.join(", "));
    Err(("NotAllReady", message))
}

fn has_pending_settings(node: &OVNChassisNode) -> bool {
    // A new node has no reason yet.
    matches!(
        node.reason(),
        None | Some(Reason::WaitingForAgent | Reason::SettingsChanged)
    )
}

/// Returns a node's contribution to `MaintenanceReady`, if any.
fn maintenance_state(
    node: &OVNChassisNode,
    health: Option<&Assessment>,
) -> Option<Explanation<MaintenanceReason>> {
    let reason = node
        .reason()
        .map_or(MaintenanceReason::Idle, Reason::maintenance);
    let restart = health.and_then(|health| describe_unready_restart(node, health));
    if reason == MaintenanceReason::Idle && restart.is_none() {
        return None;
    }

    let name = &node.spec.node_name;
    let drain_message = node.lifecycle().message.clone();
    let details: Vec<_> = drain_message.into_iter().chain(restart).collect();
    if details.is_empty() {
        return Some((reason, name.clone()));
    }
    Some((reason, format!("{name}: {}", details.join("; "))))
}

fn describe_unready_restart(node: &OVNChassisNode, health: &Assessment) -> Option<String> {
    let restart = node.planned_restart();
    restart.filter(|restart| *restart != PlannedRestart::Imminent)?;
    let message = &health.faults.first()?.message;
    Some(format!("not ready after its restart: {message}"))
}

#[cfg(test)]
mod tests;
