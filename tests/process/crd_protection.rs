//! The admission policy that keeps our CRDs from being deleted or losing fields.

use serde_json::{Value, json};

use test_support::control_plane::{ControlPlane, PooledControlPlane};
use test_support::kube_api::{CRD, RequestError};

pub const CHASSIS_CRD: &str = "ovnchassis.ovn.openstack.c5c3.io";
pub const NODE_CRD: &str = "ovnchassisnodes.ovn.openstack.c5c3.io";
pub const SCHEMA: &str = "/spec/versions/0/schema/openAPIV3Schema";
const LABEL: &str = "ovn.openstack.c5c3.io/protected-by";

/// Runs the command that the policy's messages suggest.
pub fn lift_protection(control_plane: &ControlPlane, name: &str) {
    let removal = format!("{LABEL}-");
    control_plane
        .kubectl(&["label", "crd", name, &removal])
        .unwrap();
}

/// Returns whether the policy rejects the deletion of the CRD.
pub fn is_protected(control_plane: &ControlPlane, name: &str) -> bool {
    let result = control_plane.kubectl(&["delete", "crd", name, "--dry-run=server"]);
    result.is_err_and(|error| error.to_string().contains("stops Open vSwitch"))
}

/// Applies one JSON patch operation to the CRD, as a dry run.
fn try_patch(
    control_plane: &ControlPlane,
    name: &str,
    operation: Value,
) -> Result<Value, RequestError> {
    let path = format!("{}?dryRun=All", CRD.path("", name));
    let patch = json!([operation]);
    control_plane
        .admin
        .request("PATCH", &path, "application/json-patch+json", Some(&patch))
}

/// Returns the JSON pointers of all optional fields in a schema.
fn list_optional_fields(schema: &Value, pointer: &str) -> Vec<String> {
    if let Some(items) = schema.get("items") {
        return list_optional_fields(items, &format!("{pointer}/items"));
    }

    let required = schema["required"].as_array().cloned().unwrap_or_default();
    let mut fields = Vec::new();
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let pointer = format!("{pointer}/properties/{name}");
        fields.extend(list_optional_fields(field, &pointer));
        if !required.contains(&json!(name)) {
            fields.push(pointer);
        }
    }
    fields
}

/// The policy compares a fixed number of levels, so this fails once a CRD outgrows it.
#[test]
fn deepest_field_cannot_be_removed() {
    let control_plane = PooledControlPlane::acquire();

    for name in [CHASSIS_CRD, NODE_CRD] {
        let crd = control_plane.admin.get(CRD, "", name).unwrap();
        let fields = list_optional_fields(crd.pointer(SCHEMA).unwrap(), SCHEMA);
        let deepest = fields
            .iter()
            .max_by_key(|pointer| pointer.matches("/properties/").count())
            .unwrap();

        let removal = json!({"op": "remove", "path": deepest});
        let Err(error) = try_patch(&control_plane, name, removal) else {
            panic!("{deepest} was removed from {name}");
        };
        let (_, field) = deepest.rsplit_once('/').unwrap();
        let command = format!("kubectl label crd {name} {LABEL}-");
        assert!(error.message.contains(&format!(".{field})")), "{error}");
        assert!(error.message.contains(&command), "{error}");
    }
}

#[test]
fn fields_can_be_added() {
    let control_plane = PooledControlPlane::acquire();
    let path = format!("{SCHEMA}/properties/spec/properties/later");
    let addition = json!({"op": "add", "path": path, "value": {"type": "string"}});
    try_patch(&control_plane, CHASSIS_CRD, addition).unwrap();
}

#[test]
fn deletion_needs_the_label_removed() {
    let mut control_plane = PooledControlPlane::acquire();
    control_plane.discard_on_drop = true;
    assert!(is_protected(&control_plane, CHASSIS_CRD));
    assert!(is_protected(&control_plane, NODE_CRD));

    // A request for the whole collection has no name that a policy could match.
    let collection = CRD.path("", "");
    let error = control_plane
        .kubectl(&["delete", "--raw", &collection])
        .unwrap_err();
    assert!(error.to_string().contains("stops Open vSwitch"), "{error}");

    lift_protection(&control_plane, NODE_CRD);
    control_plane.kubectl(&["delete", "crd", NODE_CRD]).unwrap();
    assert!(is_protected(&control_plane, CHASSIS_CRD));
}
