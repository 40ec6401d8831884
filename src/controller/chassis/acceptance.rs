//! Decides whether the controller may act on the spec of an OVNChassis. Pure.
//!
//! CobaltCore ships a CRD with the same name as ours. While it is installed, the API server prunes
//! our additional fields on every read, and the next write makes that permanent. Two signals tell
//! this apart from a user's edit:
//!
//! - The installed schema lacks some of our fields.
//! - `SpecAccepted` is True but `status.schemaMarker` is missing. Both are written together, and
//!   only the condition survives pruning. This also works if the CRD watch lags, or if the CRD was
//!   replaced and restored while no controller was running.
//!
//! The condition then records the suspension until an administrator confirms the spec.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use crate::api::{OVNChassis, OVNChassisStatus};
use crate::k8s::unreadable_fields;
use crate::model::conditions::chassis::{READY, SPEC_ACCEPTED};
use crate::model::conditions::{ConditionSpec, set_condition};
use crate::model::lists::format_name_list;
use crate::model::names::{CONFIRM_SPEC_ANNOTATION, ObjectKey};

const CRD_REPLACED: &str = "CRDReplaced";
const CONFIRMATION_REQUIRED: &str = "ConfirmationRequired";

/// Why neither reconciler acts on an OVNChassis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Suspension {
    /// The spec sets this field, which only CobaltCore's operator implements.
    UnsupportedField(&'static str),
    /// The installed CRD prunes these fields.
    CrdReplaced(Vec<String>),
    /// Our CRD is installed, but the spec may have lost fields earlier.
    ConfirmationRequired,
    /// This version cannot decode these fields of the spec.
    UnreadableSpec(String),
}

impl Suspension {
    /// The `SpecAccepted` condition that reports this suspension.
    pub fn condition(&self, chassis: &ObjectKey) -> ConditionSpec {
        let confirm = format!(
            "apply your OVNChassis manifest again, then run: kubectl annotate ovnchassis {} -n {} \
             {CONFIRM_SPEC_ANNOTATION}=true",
            chassis.name, chassis.namespace
        );
        let (reason, message) = match self {
            Self::UnsupportedField(field) => (
                "UnsupportedField",
                format!(
                    "ovn-chassis does not support {field} and does not manage this OVNChassis. \
                     Leave it to CobaltCore's operator, or remove the field"
                ),
            ),
            Self::CrdReplaced(fields) => (
                CRD_REPLACED,
                format!(
                    "the installed OVNChassis CRD prunes {}. Nodes keep their settings; drains \
                     and rollouts are suspended. Reinstall the CRD of this ovn-chassis version, \
                     {confirm}",
                    format_name_list(fields)
                ),
            ),
            Self::ConfirmationRequired => (
                CONFIRMATION_REQUIRED,
                format!(
                    "another CRD or operator may have pruned fields from this OVNChassis. Nodes \
                     keep their settings; drains and rollouts are suspended. To resume, {confirm}"
                ),
            ),
            Self::UnreadableSpec(fields) => (
                "UnreadableSpec",
                format!(
                    "this version of ovn-chassis cannot read {fields}. Nodes keep their settings; \
                     drains and rollouts are suspended. Correct the spec, or upgrade ovn-chassis"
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

/// Returns why the spec must not be acted on. `pruned_fields` are those the installed CRD lacks.
pub fn suspension(chassis: &OVNChassis, pruned_fields: &[String]) -> Option<Suspension> {
    let unsupported = unsupported_field(chassis).map(Suspension::UnsupportedField);
    if unsupported.is_some() && !chassis.is_managed() {
        return unsupported;
    }
    if !pruned_fields.is_empty() {
        return Some(Suspension::CrdReplaced(pruned_fields.to_vec()));
    }
    if needs_confirmation(chassis) {
        return Some(Suspension::ConfirmationRequired);
    }
    let unreadable = unreadable_fields(chassis).in_spec().describe();
    unsupported.or(unreadable.map(Suspension::UnreadableSpec))
}

fn unsupported_field(chassis: &OVNChassis) -> Option<&'static str> {
    if chassis.spec.target_cluster_ref.is_some() {
        return Some("spec.targetClusterRef");
    }
    chassis.spec.fabric.is_some().then_some("spec.fabric")
}

/// Whether the status shows that the spec may have been pruned since it was last accepted.
pub fn needs_confirmation(chassis: &OVNChassis) -> bool {
    let status = chassis.status_or_default();
    let Some(condition) = status.conditions.iter().find(|c| c.type_ == SPEC_ACCEPTED) else {
        return false;
    };
    if condition.status == "True" {
        return !status.schema_marker;
    }
    [CRD_REPLACED, CONFIRMATION_REQUIRED].contains(&condition.reason.as_str())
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
    status.schema_marker = true;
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
    status
}
