//! `spec.externalPods`, which selects sidecar mode.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::validation::{LABEL_KEY, LABEL_VALUE_LIST, LABELS, string_map};

/// Pods that another controller runs on the nodes.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExternalPods {
    /// Selects the pods that run `ovn-controller` or the agent, in the namespace of the OVNChassis.
    /// A node is deregistered once none of them is left on it.
    pub selector: PodSelector,
    /// Name of the container that runs `ovn-controller`. A node on which no selected pod has it is
    /// not deregistered. Defaults to `ovn-controller`.
    #[serde(default = "default_container_name")]
    #[schemars(length(min = 1, max = 63))]
    pub container_name: String,
}

fn default_container_name() -> String {
    "ovn-controller".to_owned()
}

/// A label selector, as in a DaemonSet. A pod must meet all requirements.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("(has(self.matchLabels) && size(self.matchLabels) > 0) || \
    (has(self.matchExpressions) && size(self.matchExpressions) > 0)")
    .message("spec.externalPods.selector must not be empty: set matchLabels or matchExpressions"))]
pub struct PodSelector {
    /// Labels that a pod must have.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[x_kube(validation = Rule::new(LABELS)
        .message("spec.externalPods.selector.matchLabels must contain valid labels: a key like \
            app.kubernetes.io/name, a value of at most 63 letters, digits, '-', '_' and '.'"))]
    #[schemars(schema_with = "string_map::<256>")]
    pub match_labels: BTreeMap<String, String>,
    /// Requirements on the labels of a pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub match_expressions: Vec<LabelRequirement>,
}

/// A requirement on one label.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[x_kube(validation = Rule::new("(has(self.values) && size(self.values) > 0) == \
    (self.operator in ['In', 'NotIn'])")
    .message("spec.externalPods.selector.matchExpressions[].values must be set for In and NotIn, \
        and only for these"))]
pub struct LabelRequirement {
    /// The key of the label.
    #[schemars(length(max = 317))]
    #[x_kube(validation = Rule::new(LABEL_KEY)
        .message("spec.externalPods.selector.matchExpressions[].key must be the key of a label, \
            like app.kubernetes.io/name"))]
    pub key: String,
    /// `In`, `NotIn`, `Exists` or `DoesNotExist`.
    pub operator: LabelOperator,
    /// The values for `In` and `NotIn`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 63)))]
    #[x_kube(validation = Rule::new(LABEL_VALUE_LIST)
        .message("spec.externalPods.selector.matchExpressions[].values must contain label values: \
            1 to 63 letters, digits, '-', '_' and '.'"))]
    pub values: Vec<String>,
}

/// How a [`LabelRequirement`] compares a label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum LabelOperator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

impl PodSelector {
    /// Formats the selector for the `labelSelector` parameter of a list request, or `kubectl -l`.
    pub fn to_query(&self) -> String {
        let labels = self.match_labels.iter();
        let labels = labels.map(|(key, value)| format!("{key}={value}"));
        let expressions = self.match_expressions.iter().map(|requirement| {
            let key = &requirement.key;
            let values = requirement.values.join(",");
            match requirement.operator {
                LabelOperator::In => format!("{key} in ({values})"),
                LabelOperator::NotIn => format!("{key} notin ({values})"),
                LabelOperator::Exists => key.clone(),
                LabelOperator::DoesNotExist => format!("!{key}"),
            }
        });
        Vec::from_iter(labels.chain(expressions)).join(",")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formats_every_operator() {
        let selector: PodSelector = serde_json::from_value(json!({
            "matchLabels": {"a": "1"},
            "matchExpressions": [
                {"key": "b", "operator": "In", "values": ["2", "3"]},
                {"key": "c", "operator": "NotIn", "values": ["4"]},
                {"key": "d", "operator": "Exists"},
                {"key": "e", "operator": "DoesNotExist"},
            ],
        }))
        .unwrap();
        assert_eq!(selector.to_query(), "a=1,b in (2,3),c notin (4),d,!e");
    }
}
