//! The Kubernetes kinds that users, agents and the controller meet. Doc comments here are what `kubectl explain` shows.

mod central;
mod certificate_request;
mod chassis;
mod chassis_node;
mod schema;
mod validation;

pub use central::*;
pub use certificate_request::*;
pub use chassis::*;
pub use chassis_node::*;
pub use schema::pruned_fields;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};
use kube::{CustomResourceExt, Resource};

/// Our CustomResourceDefinitions, in the order in which they are printed.
pub fn crds() -> [CustomResourceDefinition; 2] {
    let mut crds = [OVNChassis::crd(), OVNChassisNode::crd()];
    for crd in &mut crds {
        // Removing the chart leaves the CRD, because every object of its kind would go with it.
        let annotations = crd.metadata.annotations.get_or_insert_default();
        annotations.insert("helm.sh/resource-policy".to_owned(), "keep".to_owned());
        for schema in crd
            .spec
            .versions
            .iter_mut()
            .filter_map(|v| v.schema.as_mut()?.open_api_v3_schema.as_mut())
        {
            // An explicit null counts as left out (the API server prunes it), so that rules with `has()` see one case, not two.
            change_all(schema, &|schema| schema.nullable = None);
            let status = schema
                .properties
                .as_mut()
                .and_then(|properties| properties.get_mut("status"));
            if let Some(status) =
                status.filter(|_| crd.spec.names.kind == OVNChassisNode::kind(&()))
            {
                change_all(status, &limit_size);
            }
        }
    }
    crds
}

/// Most characters of a text that an agent reports, and most elements of a list. The API server refuses a report that has more.
pub const MOST_CHARACTERS: usize = 4096;
const MOST_ELEMENTS: i64 = 64;

/// Bounds a text or a list that has no bound of its own.
fn limit_size(schema: &mut JSONSchemaProps) {
    let may_be_text = schema.type_.as_deref() == Some("string") && schema.enum_.is_none();
    if may_be_text && schema.format.as_deref() != Some("date-time") {
        schema
            .max_length
            .get_or_insert(i64::try_from(MOST_CHARACTERS).unwrap_or(i64::MAX));
    }
    if schema.type_.as_deref() == Some("array") {
        schema.max_items.get_or_insert(MOST_ELEMENTS);
    }
}

/// Changes a schema and all schemas in it.
fn change_all(schema: &mut JSONSchemaProps, change: &impl Fn(&mut JSONSchemaProps)) {
    change(schema);
    schema
        .properties
        .iter_mut()
        .flat_map(|all| all.values_mut())
        .for_each(|property| change_all(property, change));
    if let Some(JSONSchemaPropsOrArray::Schema(item)) = &mut schema.items {
        change_all(item, change);
    }
    if let Some(JSONSchemaPropsOrBool::Schema(value)) = &mut schema.additional_properties {
        change_all(value, change);
    }
}
