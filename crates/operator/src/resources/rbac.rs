//! The ServiceAccount and RoleBinding for the agents of one OVNChassis.

use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::RoleBinding;
use ovn_chassis_api::OVNChassis;
use ovn_chassis_api::names::ObjectKey;
use ovn_chassis_controller::resources::{manifest, metadata};
use serde_json::json;

/// The agents' ClusterRole. The chart installs it, together with an admission policy that restricts
/// each agent to its own node.
pub const AGENT_CLUSTER_ROLE: &str = "ovn-chassis-agent";

/// The agents' ServiceAccount.
pub fn agent_service_account(chassis: &OVNChassis) -> ServiceAccount {
    let metadata = metadata(
        chassis,
        ObjectKey::from_object(chassis).resource_name("agent"),
        "agent",
    );
    // Only the agent container gets a token, through an explicit projected volume.
    manifest(json!({ "metadata": metadata, "automountServiceAccountToken": false }))
}

/// Grants [`AGENT_CLUSTER_ROLE`] to the agents' ServiceAccount in the namespace of the OVNChassis.
pub fn agent_role_binding(chassis: &OVNChassis) -> RoleBinding {
    let key = ObjectKey::from_object(chassis);
    let name = key.resource_name("agent");
    manifest(json!({
        "metadata": metadata(chassis, name.clone(), "agent"),
        "roleRef": {
            "apiGroup": "rbac.authorization.k8s.io",
            "kind": "ClusterRole",
            "name": AGENT_CLUSTER_ROLE,
        },
        "subjects": [{ "kind": "ServiceAccount", "name": name, "namespace": key.namespace }],
    }))
}
