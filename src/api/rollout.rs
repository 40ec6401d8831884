//! `OVNChassis.status.rollout`: what the controller needs to stop a rollout and to go back.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::revision::SharedSettings;

/// The revisions of the shared settings and of the pod templates.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RolloutStatus {
    /// Name of the settings revision that the spec describes.
    pub revision: String,
    /// The Southbound address of `revision`. It stays in use while the central is not ready.
    pub ovn_remote: Option<String>,
    /// `ovnRemote` before its DNS names were resolved.
    pub unresolved_remote: Option<String>,
    /// Name of the last good settings revision, which new nodes get.
    pub stable_revision: String,
    /// The contents of `stableRevision`.
    pub stable_settings: SharedSettings,
    /// Set if `revision` has failed. No further node gets it.
    pub failure: Option<RolloutFailure>,
    /// The revisions of the pod templates.
    pub pods: PodRollout,
}

/// The revisions of the pod templates of both DaemonSets.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PodRollout {
    /// Name of the pod revision that the spec describes.
    pub revision: Option<String>,
    /// Name of the last pod revision with which a node became healthy.
    pub stable_revision: Option<String>,
    /// The pod templates of `stableRevision` as JSON, by component.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stable_templates: BTreeMap<String, String>,
    /// Set if `revision` has failed. The DaemonSets then have `stableTemplates`.
    pub failure: Option<RolloutFailure>,
}

/// Why a rollout has stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RolloutFailure {
    /// Name of the failed revision.
    pub revision: String,
    /// Human-readable list of what the revision changes.
    pub change: String,
    /// Name of the first node on which it failed.
    pub node: String,
    /// Human-readable description of what stopped working.
    pub symptom: String,
}

impl RolloutStatus {
    /// The failures of the settings and of the pods.
    pub fn failures(&self) -> impl Iterator<Item = &RolloutFailure> {
        self.failure.iter().chain(&self.pods.failure)
    }
}
