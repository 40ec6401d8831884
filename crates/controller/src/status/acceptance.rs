//! Decides whether the controller may act on the spec of an OVNChassis. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::conditions::chassis::{READY, SPEC_ACCEPTED, STALLED};
use ovn_chassis_api::conditions::{ConditionSpec, set_condition};
use ovn_chassis_api::{OVNChassis, OVNChassisStatus};
use ovn_chassis_runtime::k8s::unreadable_fields;

use super::progress;

/// Why neither reconciler acts on an OVNChassis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Suspension {
    /// The spec sets this field, which only CobaltCore's operator implements.
    UnsupportedField(&'static str),
    /// This version cannot decode these fields of the spec.
    UnreadableSpec(String),
    /// The spec needs the operator, and the controller runs without it.
    OperatorDisabled,
}

impl Suspension {
    /// The `SpecAccepted` condition that reports this suspension. `namespace` is the controller's.
    pub fn condition(&self, namespace: &str) -> ConditionSpec {
        let (reason, message) = match self {
            Self::UnsupportedField(field) => (
                "UnsupportedField",
                format!(
                    "ovn-chassis does not support {field} and does not manage this OVNChassis. \
                     Leave it to CobaltCore's operator, or remove the field"
                ),
            ),
            Self::UnreadableSpec(fields) => (
                "UnreadableSpec",
                format!(
                    "this version of ovn-chassis cannot read {fields}. Nodes keep their settings; \
                     drains and updates are suspended. Correct the spec, or upgrade ovn-chassis"
                ),
            ),
            Self::OperatorDisabled => (
                "OperatorDisabled",
                format!(
                    "this OVNChassis needs the operator to run its daemons. If your own DaemonSets \
                     run them, recreate it with spec.externalPods instead. To add the operator, \
                     run this with the chart that you installed as CHART: helm upgrade \
                     ovn-chassis CHART --version {} -n {namespace} --reset-then-reuse-values \
                     --set operator.enabled=true. Without Helm, add the kustomize component \
                     manifests/operator",
                    env!("CARGO_PKG_VERSION")
                ),
            ),
        };
        ConditionSpec {
            type_: SPEC_ACCEPTED,
            status: false,
            reason,
            message,
        }
    }
}

/// Returns why the spec must not be acted on.
pub fn suspension(chassis: &OVNChassis) -> Option<Suspension> {
    if let Some(field) = unsupported_field(chassis) {
        return Some(Suspension::UnsupportedField(field));
    }

    let unreadable = unreadable_fields(chassis).in_spec().describe();
    unreadable.map(Suspension::UnreadableSpec)
}

fn unsupported_field(chassis: &OVNChassis) -> Option<&'static str> {
    if chassis.spec.target_cluster_ref.is_some() {
        return Some("spec.targetClusterRef");
    }
    chassis.spec.fabric.is_some().then_some("spec.fabric")
}

/// Returns `status` with the spec marked as accepted.
pub fn accepted_status(
    chassis: &OVNChassis,
    mut status: OVNChassisStatus,
    now: Timestamp,
) -> OVNChassisStatus {
    let mut notes = Vec::new();
    if chassis.spec.jobs.is_some() {
        notes.push("spec.jobs is ignored");
    }
    if chassis.spec.vertical_autoscaling.is_some() {
        notes.push("spec.verticalAutoscaling is ignored");
    }

    let condition = ConditionSpec {
        type_: SPEC_ACCEPTED,
        status: true,
        reason: "Accepted",
        message: notes.join("; "),
    };
    let generation = chassis.metadata.generation;
    set_condition(&mut status.conditions, &condition, generation, &Time(now));
    status
}

/// Returns the stored status with the condition of a suspension added.
pub fn suspended_status(
    chassis: &OVNChassis,
    condition: &ConditionSpec,
    now: Timestamp,
) -> OVNChassisStatus {
    let mut status = chassis.status_or_default().clone();
    let generation = chassis.metadata.generation;
    set_condition(&mut status.conditions, condition, generation, &Time(now));

    // Overwriting another operator's Ready condition would make both write in an endless loop.
    let has_ready = status.conditions.iter().any(|c| c.type_ == READY);
    if chassis.is_managed() || !has_ready {
        let not_ready = ConditionSpec {
            type_: READY,
            status: false,
            reason: "NotAllReady",
            message: format!("unmet conditions: {SPEC_ACCEPTED}"),
        };
        set_condition(&mut status.conditions, &not_ready, generation, &Time(now));
    }

    // The same holds for `Stalled`. An OVNChassis that has had an unsupported field from the start
    // is left to CobaltCore's operator.
    let has_progress = status.conditions.iter().any(progress::is_progress);
    let has_other_operator = unsupported_field(chassis).is_some() || (has_ready && !has_progress);
    let is_stalled = chassis.is_managed() || !has_other_operator;
    let stalled = is_stalled.then(|| progress::retype(condition, STALLED));
    progress::set(
        &mut status.conditions,
        stalled.as_ref(),
        generation,
        &Time(now),
    );
    if is_stalled {
        status.observed_generation = generation;
    }
    status
}
