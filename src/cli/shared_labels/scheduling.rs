//! Evaluates the `nodeSelector` and the required node affinity of a pod. Pure.

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, PodSpec};

use crate::cli::view::Labels;

/// Whether the pod may be scheduled to a node with this name and these labels.
pub fn matches_node(spec: &PodSpec, name: &str, labels: &Labels) -> bool {
    let mut selector = spec.node_selector.iter().flatten();
    if !selector.all(|(key, value)| labels.get(key) == Some(value)) {
        return false;
    }

    required_terms(spec)
        .is_none_or(|terms| terms.iter().any(|term| matches_term(term, name, labels)))
}

fn required_terms(spec: &PodSpec) -> Option<&[NodeSelectorTerm]> {
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let required = &affinity.required_during_scheduling_ignored_during_execution;
    Some(&required.as_ref()?.node_selector_terms)
}

fn matches_term(term: &NodeSelectorTerm, name: &str, labels: &Labels) -> bool {
    let expressions = term.match_expressions.as_deref().unwrap_or_default();
    let fields = term.match_fields.as_deref().unwrap_or_default();
    if expressions.is_empty() && fields.is_empty() {
        return false;
    }

    let matches_labels = expressions.iter().all(|expression| {
        let value = labels.get(&expression.key);
        is_met(expression, value.map(String::as_str))
    });
    // The API server accepts no other field than `metadata.name`.
    matches_labels && fields.iter().all(|field| is_met(field, Some(name)))
}

fn is_met(requirement: &NodeSelectorRequirement, value: Option<&str>) -> bool {
    let values = requirement.values.as_deref().unwrap_or_default();
    let is_listed = values.iter().any(|listed| Some(listed.as_str()) == value);
    let compare = || {
        let number: i64 = value?.parse().ok()?;
        let bound: i64 = values.first()?.parse().ok()?;
        Some(number.cmp(&bound))
    };

    match requirement.operator.as_str() {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "DoesNotExist" => value.is_none(),
        "Gt" => compare().is_some_and(|order| order.is_gt()),
        "Lt" => compare().is_some_and(|order| order.is_lt()),
        // `Exists`. An operator of a later Kubernetes release is assumed to need the label too.
        _ => value.is_some(),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::{Value, from_value, json};

    use super::*;

    fn term(key: &str, operator: &str, values: &[&str]) -> Value {
        json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]})
    }

    fn named(node: &str) -> Value {
        json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]})
    }

    #[rstest]
    #[case(vec![term("rack", "In", &["4", "5"])], true)]
    #[case(vec![term("rack", "In", &["4"])], false)]
    #[case(vec![term("rack", "NotIn", &["5"])], false)]
    #[case(vec![term("row", "NotIn", &["5"])], true)]
    #[case(vec![term("rack", "Exists", &[])], true)]
    #[case(vec![term("row", "Exists", &[])], false)]
    #[case(vec![term("rack", "DoesNotExist", &[])], false)]
    #[case(vec![term("rack", "Gt", &["5"])], false)]
    #[case(vec![term("rack", "Lt", &["10"])], true)]
    #[case(vec![term("row", "Lt", &["10"])], false)]
    #[case(vec![named("b")], false)]
    #[case(vec![named("b"), named("a")], true)]
    #[case(vec![json!({})], false)]
    fn evaluates_required_affinity(#[case] terms: Vec<Value>, #[case] expected: bool) {
        let required = json!({"nodeSelectorTerms": terms});
        let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": required});
        let spec = from_value(json!({"affinity": {"nodeAffinity": affinity}})).unwrap();
        let labels = Labels::from([("rack".to_owned(), "5".to_owned())]);

        assert_eq!(matches_node(&spec, "a", &labels), expected);
    }
}
