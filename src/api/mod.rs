//! The Kubernetes API types. Their doc comments become the descriptions in `kubectl explain`.

mod central;
mod certificate_request;
mod chassis;
mod chassis_daemons;
mod chassis_databases;
mod chassis_networks;
mod chassis_node;
mod chassis_status;
mod revision;
mod rollout;
mod schema;
mod selectors;
mod serialization;
mod uplinks;
mod validation;

pub use central::*;
pub use certificate_request::*;
pub use chassis::*;
pub use chassis_daemons::*;
pub use chassis_databases::*;
pub use chassis_networks::*;
pub use chassis_node::*;
pub use chassis_status::*;
pub use revision::*;
pub use rollout::*;
pub use schema::pruned_fields;
pub use selectors::Selectors;
pub use uplinks::InvalidUplinks;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};
use kube::{CustomResourceExt, Resource};

/// Stop Helm, Argo CD and Flux from deleting a CRD, which would delete all of its objects. In Argo
/// CD, `Prune` applies to a sync and `Delete` to the deletion of the Application.
const KEEP_ANNOTATIONS: [(&str, &str); 3] = [
    ("helm.sh/resource-policy", "keep"),
    (
        "argocd.argoproj.io/sync-options",
        "Prune=false,Delete=false",
    ),
    ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
];

/// Our CustomResourceDefinitions, in the order in which they are printed.
pub fn crds() -> [CustomResourceDefinition; 2] {
    let mut crds = [OVNChassis::crd(), OVNChassisNode::crd()];
    for crd in &mut crds {
        let annotations = crd.metadata.annotations.get_or_insert_default();
        for (key, value) in KEEP_ANNOTATIONS {
            annotations.insert(key.to_owned(), value.to_owned());
        }

        let is_written_by_agents = crd.spec.names.kind == OVNChassisNode::kind(&());
        let schemas = crd
            .spec
            .versions
            .iter_mut()
            .filter_map(|version| version.schema.as_mut()?.open_api_v3_schema.as_mut());
        for schema in schemas {
            // The API server prunes explicit nulls from non-nullable fields, so CEL rules that use
            // `has()` need not handle them.
            visit_schemas(schema, &|schema| schema.nullable = None);

            if is_written_by_agents
                && let Some(properties) = &mut schema.properties
                && let Some(status) = properties.get_mut("status")
            {
                visit_schemas(status, &limit_size);
            }
        }
    }
    crds
}

/// The default `maxLength` of strings in the status of an OVNChassisNode.
pub const MAX_STATUS_STRING_LENGTH: usize = 4096;
/// The default `maxItems` of lists in the status of an OVNChassisNode.
const MAX_STATUS_LIST_ITEMS: i64 = 64;

/// Applies the default size limit to a string or list that has none.
fn limit_size(schema: &mut JSONSchemaProps) {
    let is_free_form_string = schema.type_.as_deref() == Some("string") && schema.enum_.is_none();
    if is_free_form_string && schema.format.as_deref() != Some("date-time") {
        schema
            .max_length
            .get_or_insert(i64::try_from(MAX_STATUS_STRING_LENGTH).unwrap_or(i64::MAX));
    }
    if schema.type_.as_deref() == Some("array") {
        schema.max_items.get_or_insert(MAX_STATUS_LIST_ITEMS);
    }
}

/// Calls `change` on a schema and, recursively, on its children.
fn visit_schemas(schema: &mut JSONSchemaProps, change: &impl Fn(&mut JSONSchemaProps)) {
    change(schema);

    for property in schema
        .properties
        .iter_mut()
        .flat_map(|all| all.values_mut())
    {
        visit_schemas(property, change);
    }
    if let Some(JSONSchemaPropsOrArray::Schema(item)) = &mut schema.items {
        visit_schemas(item, change);
    }
    if let Some(JSONSchemaPropsOrBool::Schema(value)) = &mut schema.additional_properties {
        visit_schemas(value, change);
    }
}
