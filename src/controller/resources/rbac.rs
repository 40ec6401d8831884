//! What the agents of one OVNChassis may do: their ServiceAccount, bound to the agents' ClusterRole in one namespace.

use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::RoleBinding;
use serde_json::json;

use super::{manifest, metadata};
use crate::api::OVNChassis;
use crate::model::names::ObjectKey;

/// ClusterRole of the agents; the chart brings it, and a policy that narrows it to the agent's own node.
pub const AGENT_CLUSTER_ROLE: &str = "ovn-chassis-agent";

/// The agents' ServiceAccount.
pub fn agent_service_account(chassis: &OVNChassis) -> ServiceAccount {
    let metadata = metadata(chassis, ObjectKey::of(chassis).named("agent"), "agent");
    // The agent's container mounts its token by itself; nobody else gets one.
    manifest(json!({ "metadata": metadata, "automountServiceAccountToken": false }))
}

/// Binds it.
pub fn agent_role_binding(chassis: &OVNChassis) -> RoleBinding {
    let us = ObjectKey::of(chassis);
    manifest(json!({
        "metadata": metadata(chassis, us.named("agent"), "agent"),
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": AGENT_CLUSTER_ROLE },
        "subjects": [{ "kind": "ServiceAccount", "name": us.named("agent"), "namespace": us.namespace }],
    }))
}
