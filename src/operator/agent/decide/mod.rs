//! Plans the settings and the uplinks, and adds the results to the agent's report. Pure.

use ovn_chassis_api::conditions::ConditionSpec;
use ovn_chassis_api::conditions::node::{
    APPLIED, CONTROLLER_READY, OVS_READY, UPLINKS_READY, VERSIONS_COMPATIBLE,
};
use ovn_chassis_api::reason::NodeReason;

use super::installation::Installation;
use crate::agent::apply::change::Plan;
use crate::agent::check_result::CheckResult;
use crate::agent::decide::{Decision, Inputs, decide};
use crate::agent::health::{self, HealthHistory};
use crate::operator::agent::certificate::plan::CertificateStatus;
use crate::operator::agent::settings::plan::{SettingsInputs, SettingsPlan, plan_settings};
use crate::operator::agent::settings::record::Record;
use crate::operator::agent::uplinks::devices::UplinkInputs;
use crate::operator::agent::uplinks::plan::{
    UplinkPlan, UplinkProblem, UplinkProblemKind, plan_uplinks,
};
use crate::operator::agent::verification::observation::{Findings, Observation, build_observation};
use crate::operator::agent::verification::verifier::Verifier;

type Condition = ConditionSpec<NodeReason>;

/// What the operator's agent knows in addition to the [`Inputs`].
#[derive(Debug, Default)]
pub struct State {
    /// The record of this database or of the previous one.
    pub record: Option<Record>,
    /// The pod's `status.hostIP` at startup.
    pub host_ip: String,
    pub kernel_hostname: Option<String>,
    pub installation: Installation,
    /// The UID of the pod that holds the node lock for `ovn-controller`.
    pub controller_pod: Option<String>,
    /// `None` unless the node has its own certificate.
    pub certificate: Option<CertificateStatus>,
    pub uplinks: UplinkInputs,
    pub verifier: Verifier,
}

impl State {
    /// Returns the decision, and the new record if that has changed. The record has to be saved
    /// before the change is written.
    pub fn decide(&self, inputs: &Inputs) -> (Decision, Option<Record>) {
        let (uplinks, settings) = self.plan(inputs);
        let mut plan = Plan {
            change: settings.change,
            applied: settings.applied,
        };
        if plan.applied.status && self.verifier.is_waiting() {
            let message = "waiting for the daemons to settle before new settings are applied";
            plan.applied = CheckResult::new(false, NodeReason::Applying, message);
        }

        let mut decision = decide(inputs, plan);
        let report = &mut decision.report;
        let record = settings.record.as_ref().or(self.record.as_ref());
        self.amend_conditions(&mut report.conditions, inputs, record, &uplinks.problems);
        report.status.revision = self.verifier.status();
        report
            .status
            .controller_pod
            .clone_from(&self.controller_pod);
        if let Some(certificate) = &self.certificate {
            report.conditions.push(certificate.condition.clone());
            report
                .status
                .certificate_request
                .clone_from(&certificate.request);
        }

        let changed = settings
            .record
            .filter(|record| self.record.as_ref() != Some(record));
        (decision, changed)
    }

    /// Observes the node for [`Self::verifier`].
    pub fn observe(&self, inputs: &Inputs) -> Observation {
        let (uplinks, plan) = self.plan(inputs);
        let health = health::assess(&inputs.snapshot, &inputs.health);
        let mut conditions = health.conditions.to_vec();
        self.amend_conditions(&mut conditions, inputs, None, &uplinks.problems);
        build_observation(&Findings {
            inputs,
            plan: &plan,
            uplink_problems: &uplinks.problems,
            conditions: &conditions,
            uplinks: &health.uplinks,
        })
    }

    fn plan(&self, inputs: &Inputs) -> (UplinkPlan, SettingsPlan) {
        let snapshot = &inputs.snapshot;
        if snapshot.chassis_node.spec.external {
            let message =
                "the OVNChassis has spec.externalPods: start the agent without --operator";
            return (UplinkPlan::default(), SettingsPlan::invalid(message.into()));
        }

        let uplinks = plan_uplinks(snapshot, &self.uplinks);
        let settings = plan_settings(&SettingsInputs {
            snapshot,
            history: &inputs.applied,
            record: self.record.as_ref(),
            host_ip: &self.host_ip,
            kernel_hostname: self.kernel_hostname.as_deref(),
            pending_takeover: self.installation.find_pending_takeover(snapshot),
            uplinks: &uplinks.change,
            is_verifying: self.verifier.is_verifying(),
        });
        (uplinks, settings)
    }

    /// Replaces those of the agent's conditions about which the operator knows more.
    fn amend_conditions(
        &self,
        conditions: &mut Vec<Condition>,
        inputs: &Inputs,
        record: Option<&Record>,
        uplink_problems: &[UplinkProblem],
    ) {
        let snapshot = &inputs.snapshot;
        for condition in conditions.iter_mut() {
            let result = match condition.type_ {
                APPLIED => self.find_revert().filter(|_| condition.status),
                OVS_READY => {
                    let failure = self.installation.find_ovs_failure(snapshot);
                    failure.or_else(|| find_replaced_database(condition, record?))
                }
                CONTROLLER_READY => self.installation.find_controller_failure(snapshot),
                UPLINKS_READY => add_uplink_problems(condition, uplink_problems, &inputs.health),
                _ => None,
            };
            if let Some(result) = result {
                *condition = result.into_condition(condition.type_);
            }
        }

        conditions.retain(|condition| condition.type_ != VERSIONS_COMPATIBLE);
        conditions.extend(self.installation.compare_versions(snapshot));
    }

    /// `appliedHash` stays set after a revert, because a drain waits for it.
    fn find_revert(&self) -> Option<CheckResult> {
        let message = self.verifier.describe_revert()?;
        Some(CheckResult::new(false, NodeReason::Reverted, message))
    }
}

fn find_replaced_database(ovs_ready: &Condition, record: &Record) -> Option<CheckResult> {
    if !ovs_ready.status || record.replaced_under.is_none() {
        return None;
    }
    let message = format!(
        "{}; conf.db was lost or replaced, and a damaged file is kept next to it as \
         conf.db.broken-N. The managed settings are restored: recreate any bridges, ports and \
         settings that others had added",
        ovs_ready.message
    );
    Some(CheckResult::new(
        true,
        NodeReason::DatabaseReplaced,
        message,
    ))
}

/// Makes `UplinksReady` False if a declared uplink has a problem. An interface that does not exist
/// counts only if the node needs its network.
fn add_uplink_problems(
    uplinks_ready: &Condition,
    problems: &[UplinkProblem],
    health: &HealthHistory,
) -> Option<CheckResult> {
    let mut reason = None;
    let mut messages = Vec::new();
    for problem in problems {
        let is_needed = problem
            .network
            .as_ref()
            .is_some_and(|name| health.is_needed(name));
        reason.get_or_insert(match problem.kind {
            UplinkProblemKind::InvalidAnnotation => NodeReason::InvalidAnnotation,
            UplinkProblemKind::Refused => NodeReason::UplinkRefused,
            UplinkProblemKind::NotFound if is_needed => NodeReason::UplinkMissing,
            UplinkProblemKind::NotFound => continue,
        });
        messages.push(problem.message.clone());
    }

    if !uplinks_ready.status {
        messages.push(uplinks_ready.message.clone());
    }
    Some(CheckResult::new(false, reason?, messages.join("; ")))
}

#[cfg(test)]
pub mod tests;
