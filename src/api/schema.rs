//! Compares the installed OVNChassis CRD with the one that this version generates.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};
use kube::{CustomResourceExt, Resource};

use super::chassis::OVNChassis;

/// Returns the paths of our OVNChassis fields that the API server prunes under `installed`, such
/// as `spec.ovs.externalIDs`. Fields below a pruned field are not listed.
pub fn pruned_fields(installed: &CustomResourceDefinition) -> Vec<String> {
    let empty = JSONSchemaProps::default();
    compare(
        "",
        root_schema(&OVNChassis::crd()).unwrap_or(&empty),
        root_schema(installed).unwrap_or(&empty),
    )
}

fn root_schema(crd: &CustomResourceDefinition) -> Option<&JSONSchemaProps> {
    let name = OVNChassis::version(&());
    let version = crd.spec.versions.iter().find(|v| v.name == name)?;
    version.schema.as_ref()?.open_api_v3_schema.as_ref()
}

/// The schema of a list's items or of a map's values.
fn element_schema(schema: &JSONSchemaProps) -> Option<&JSONSchemaProps> {
    match (&schema.items, &schema.additional_properties) {
        (Some(JSONSchemaPropsOrArray::Schema(element)), _)
        | (_, Some(JSONSchemaPropsOrBool::Schema(element))) => Some(element),
        _ => None,
    }
}

fn compare(path: &str, ours: &JSONSchemaProps, installed: &JSONSchemaProps) -> Vec<String> {
    let mut children = Vec::new();
    for (name, field) in ours.properties.iter().flatten() {
        let counterpart = installed.properties.as_ref().and_then(|all| all.get(name));
        children.push((format!("{path}.{name}"), field, counterpart));
    }
    if let Some(element) = element_schema(ours) {
        children.push((format!("{path}[]"), element, element_schema(installed)));
    }

    let mut pruned = Vec::new();
    for (path, child, counterpart) in children {
        match counterpart {
            Some(counterpart) => pruned.extend(compare(&path, child, counterpart)),
            None if installed.x_kubernetes_preserve_unknown_fields == Some(true) => {}
            None => pruned.push(path.trim_start_matches('.').to_owned()),
        }
    }
    pruned
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::{Value, json};

    use super::*;

    #[rstest]
    #[case::additional_field("future", json!({"type": "string"}), &[])]
    #[case::nested_field(
        "drain",
        json!({"properties": {"onCordon": {}}}),
        &["spec.drain.lastGateway", "spec.drain.onFailure"]
    )]
    #[case::map_values("nodeSelector", json!({}), &["spec.nodeSelector[]"])]
    #[case::preserved("ovs", json!({"x-kubernetes-preserve-unknown-fields": true}), &[])]
    #[case::list_item(
        "bridgeMappings",
        json!({"items": {"properties": {"bridge": {}, "probe": {"x-kubernetes-preserve-unknown-fields": true}}}}),
        &["spec.bridgeMappings[].interface", "spec.bridgeMappings[].physicalNetwork"]
    )]
    fn finds_pruned_fields(#[case] field: &str, #[case] schema: Value, #[case] expected: &[&str]) {
        let mut crd = json!(OVNChassis::crd());
        let root = &mut crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        root["properties"]["spec"]["properties"][field] = schema;

        let installed = serde_json::from_value(crd).unwrap();
        assert_eq!(pruned_fields(&installed), expected);
    }
}
