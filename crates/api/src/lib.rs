//! The Kubernetes API types, and the IDs, names, labels and condition reasons that go with them.
//!
//! The doc comments of the types become the descriptions in `kubectl explain`.

// Bad input must never cause a panic.
#![warn(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic
)]

pub mod certificates;
mod chassis;
pub mod conditions;
mod external;
pub mod hash;
pub mod ids;
pub mod links;
pub mod lists;
pub mod names;
mod node;
pub mod reason;
pub mod remotes;
mod serialization;
pub mod service_names;
pub mod versions;

pub use chassis::daemons::*;
pub use chassis::databases::*;
pub use chassis::external_pods::*;
pub use chassis::networks::*;
pub use chassis::revision::*;
pub use chassis::rollout::*;
pub use chassis::selectors::Selectors;
pub use chassis::status::*;
pub use chassis::*;
pub use external::central::*;
pub use external::certificate_request::*;
pub use node::announcement::*;
pub use node::baseline::*;
pub use node::gateway_flag::*;
pub use node::lifecycle::*;
pub use node::placement::*;
pub use node::probe::*;
pub use node::provisioned::NodeFields;
pub use node::stop::*;
pub use node::transfer::*;
pub use node::tunnels::*;
pub use node::update::*;
pub use node::uplinks::InvalidUplinks;
pub use node::*;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSON, JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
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

/// Opts a CRD in to the admission policy `ovn-chassis-crd-protection`. The policy recognizes an
/// upgrade or a rollback by a change of the value.
const PROTECTION_LABEL: (&str, &str) = (
    "ovn.openstack.c5c3.io/protected-by",
    concat!("ovn-chassis-", env!("CARGO_PKG_VERSION")),
);

/// Our CustomResourceDefinitions, in the order in which they are printed.
pub fn crds() -> [CustomResourceDefinition; 2] {
    let mut crds = [OVNChassis::crd(), OVNChassisNode::crd()];
    for crd in &mut crds {
        let annotations = crd.metadata.annotations.get_or_insert_default();
        for (key, value) in KEEP_ANNOTATIONS {
            annotations.insert(key.to_owned(), value.to_owned());
        }

        let (key, value) = PROTECTION_LABEL;
        crd.metadata.labels = Some([(key.to_owned(), value.to_owned())].into());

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
            if is_written_by_agents {
                for section in schema
                    .properties
                    .iter_mut()
                    .flat_map(|all| all.values_mut())
                {
                    visit_schemas(section, &accept_other_releases);
                }
            }

            let Some(status) = schema
                .properties
                .as_mut()
                .and_then(|all| all.get_mut("status"))
            else {
                continue;
            };
            if is_written_by_agents {
                limit_agent_lists(status);
                visit_schemas(status, &limit_size);
            } else {
                // For kstatus, an object without this field is up to date.
                status.default = Some(JSON(serde_json::json!({"observedGeneration": -1})));
            }
        }
    }
    crds
}

/// Makes the API server keep the fields and the enum values that only another release knows. The
/// controller and the agents run different releases during an upgrade or a rollback.
///
/// An OVNChassis does without this, so that a user's misspelled field is an error.
fn accept_other_releases(schema: &mut JSONSchemaProps) {
    if schema.enum_.take().is_some() {
        schema.pattern = Some("^[A-Za-z0-9]+$".to_owned());
        schema.max_length = Some(32);
    }
    if schema.properties.is_some() {
        schema.x_kubernetes_preserve_unknown_fields = Some(true);
    }
}

/// The default `maxLength` of strings in the status of an OVNChassisNode.
pub const MAX_STATUS_STRING_LENGTH: usize = 4096;
/// The default `maxItems` of lists in the status of an OVNChassisNode.
const MAX_STATUS_LIST_ITEMS: i64 = 64;

/// The `maxLength` of the names in an agent's lists.
pub const MAX_STATUS_NAME_LENGTH: usize = 256;
const MAX_STATUS_CONDITIONS: i64 = 10;
/// The fields of a condition that hold one short word, or a time.
const CONDITION_WORDS: [&str; 4] = ["type", "status", "reason", "lastTransitionTime"];
const MAX_WORD_LENGTH: i64 = 64;

/// Limits the lists that an agent writes. With the default limits, it could fill its object up to
/// the 1.5 MiB that etcd accepts, and no write of the controller would fit. The admission policy
/// `ovn-chassis-agent-own-node` applies the same total to fields that the schema lacks.
fn limit_agent_lists(status: &mut JSONSchemaProps) {
    let max_length = i64::try_from(MAX_STATUS_NAME_LENGTH).ok();
    for list in status
        .properties
        .iter_mut()
        .flat_map(|all| all.values_mut())
    {
        let Some(JSONSchemaPropsOrArray::Schema(item)) = &mut list.items else {
            continue;
        };
        let Some(condition) = &mut item.properties else {
            item.max_length = max_length;
            continue;
        };

        list.max_items.get_or_insert(MAX_STATUS_CONDITIONS);
        for (name, field) in condition {
            if CONDITION_WORDS.contains(&name.as_str()) {
                field.max_length = Some(MAX_WORD_LENGTH);
            } else if name != "message" && field.type_.as_deref() == Some("string") {
                field.max_length = field.max_length.or(max_length);
            }
        }
    }
}

/// Applies the default size limit to a string or list that has none.
fn limit_size(schema: &mut JSONSchemaProps) {
    if schema.type_.as_deref() == Some("string") && schema.format.as_deref() != Some("date-time") {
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    /// Returns the most bytes that a valid value takes as JSON, which escapes `<` with six.
    fn max_bytes(schema: &Value) -> u64 {
        let limit = |name: &str| {
            let limit = schema[name].as_u64();
            limit.unwrap_or_else(|| panic!("no {name}: {schema}"))
        };
        match schema["type"].as_str().unwrap() {
            "string" if schema["pattern"] == "^[A-Za-z0-9]+$" => limit("maxLength") + 2,
            "string" => 6 * limit("maxLength") + 2,
            "array" => limit("maxItems") * (max_bytes(&schema["items"]) + 1),
            "object" => {
                let fields = schema["properties"].as_object().unwrap().iter();
                let sizes = fields.map(|(name, field)| name.len() as u64 + 4 + max_bytes(field));
                sizes.sum()
            }
            _ => 32,
        }
    }

    #[test]
    fn agent_leaves_room_for_the_controller() {
        const ETCD_LIMIT: u64 = 1536 << 10;
        let [_, crd] = super::crds();
        let schema = json!(crd.spec.versions[0].schema);
        let mut status = schema["openAPIV3Schema"]["properties"]["status"].clone();
        status["properties"]
            .as_object_mut()
            .unwrap()
            .remove("lifecycle");

        let bytes = max_bytes(&status);
        assert!(bytes < ETCD_LIMIT * 3 / 4, "{bytes} bytes");
    }
}
