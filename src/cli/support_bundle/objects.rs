//! Reads the Kubernetes objects of a support bundle.
//!
//! They are kept as JSON, so that the bundle also shows fields that this version cannot decode.

use anyhow::Result;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Event, Node, Pod};
use kube::api::ListParams;
use kube::core::Request;
use kube::{Client, Resource};
use ovn_chassis_api::names::{APP_NAME, NAME_LABEL};
use ovn_chassis_api::{OVNCentral, OVNChassis, OVNChassisNode};
use ovn_chassis_runtime::k8s::call_with_timeout;
use serde_json::Value;

use super::archive::{Entry, TRANSFER_TIMEOUT};

/// One list of objects.
pub struct Query {
    path: String,
    url: String,
    params: ListParams,
    filter: Filter,
}

/// Which objects of a list are kept.
enum Filter {
    All,
    /// Those with our label, and those with one of these names.
    LabelOrNames(Vec<String>),
    /// Those whose name starts with one of these, and the Events of such objects and of our kinds.
    Prefixes(Vec<String>),
}

impl Filter {
    fn keeps(&self, object: &Value) -> bool {
        let text = |pointer| object.pointer(pointer).and_then(Value::as_str);
        let name = text("/metadata/name").unwrap_or_default();
        match self {
            Self::All => true,
            Self::LabelOrNames(names) => {
                let labels = object.pointer("/metadata/labels");
                let label = labels.and_then(|labels| labels.get(NAME_LABEL));
                label.is_some_and(|label| label == APP_NAME) || names.iter().any(|own| own == name)
            }
            Self::Prefixes(prefixes) => {
                let kind = text("/involvedObject/kind");
                // The name of an Event starts with that of its object.
                kind.is_some_and(|kind| kind.starts_with("OVN"))
                    || prefixes.iter().any(|prefix| name.starts_with(prefix))
            }
        }
    }
}

impl Query {
    fn new<K: Resource<DynamicType = ()>>(namespace: Option<&str>) -> Self {
        let directory = namespace.map_or_else(String::new, |name| format!("{name}/"));
        Self {
            path: format!("objects/{directory}{}.json", K::plural(&())),
            url: K::url_path(&(), namespace),
            params: ListParams::default(),
            filter: Filter::All,
        }
    }

    /// Returns the query for the Nodes.
    pub fn nodes() -> Self {
        Self::new::<Node>(None)
    }

    /// Returns the queries for a namespace, which may also hold the objects of other programs.
    /// `workload_names` are those of the chassis pods and their DaemonSets, which need not have
    /// our label.
    pub fn for_namespace(
        namespace: &str,
        chassis_names: &[String],
        workload_names: &[String],
    ) -> [Self; 9] {
        let namespace = Some(namespace);
        let by_label = |query: Self| Self {
            params: ListParams::default().labels(&label_selector()),
            ..query
        };
        let by_label_or_name = |query: Self| Self {
            filter: Filter::LabelOrNames(workload_names.to_vec()),
            ..query
        };
        let prefixes = [chassis_names, workload_names, &[APP_NAME.to_owned()]].concat();
        let by_prefix = |query: Self| Self {
            filter: Filter::Prefixes(prefixes.clone()),
            ..query
        };
        [
            Self::new::<OVNChassis>(namespace),
            Self::new::<OVNChassisNode>(namespace),
            Self::new::<OVNCentral>(namespace),
            by_label_or_name(Self::new::<DaemonSet>(namespace)),
            by_label(Self::new::<Deployment>(namespace)),
            by_label(Self::new::<Job>(namespace)),
            by_label(Self::new::<ConfigMap>(namespace)),
            by_prefix(Self::new::<Lease>(namespace)),
            by_prefix(Self::new::<Event>(namespace)),
        ]
    }

    /// Lists the objects. A kind that the cluster does not have is an empty list.
    pub async fn fetch(self, client: &Client) -> Entry {
        Entry::new(&self.path, self.fetch_text(client).await)
    }

    async fn fetch_text(&self, client: &Client) -> Result<String> {
        let request = client.request_text(Request::new(&self.url).list(&self.params)?);
        let text = match call_with_timeout(TRANSFER_TIMEOUT, "cannot list", request).await {
            Err(error) if error.is_not_found() => return Ok("[]\n".to_owned()),
            result => result?,
        };

        let mut list: Value = serde_json::from_str(&text)?;
        let items = list.get_mut("items").and_then(Value::as_array_mut);
        let mut objects = items.map(std::mem::take).unwrap_or_default();
        objects.retain(|object| self.filter.keeps(object));
        format_objects(objects)
    }
}

/// Formats the pods of a namespace. They are not listed again, because most pods there may belong
/// to other programs.
pub fn format_pods(namespace: &str, pods: &[&Pod]) -> Entry {
    let objects: Result<_, _> = pods.iter().map(serde_json::to_value).collect();
    let text = objects.map_err(Into::into).and_then(format_objects);
    Entry::new(&Query::new::<Pod>(Some(namespace)).path, text)
}

fn format_objects(mut objects: Vec<Value>) -> Result<String> {
    objects.iter_mut().for_each(remove_bulky_fields);
    objects.iter_mut().for_each(remove_private_values);
    Ok(serde_json::to_string_pretty(&objects)? + "\n")
}

/// Returns the label selector for everything that the chart and the controller create.
pub fn label_selector() -> String {
    format!("{NAME_LABEL}={APP_NAME}")
}

fn remove_bulky_fields(object: &mut Value) {
    for (parent, field) in [("metadata", "managedFields"), ("status", "images")] {
        if let Some(parent) = object.get_mut(parent).and_then(Value::as_object_mut) {
            parent.remove(field);
        }
    }
}

/// Removes the values of environment variables, which may be passwords, and the annotation in which
/// kubectl keeps a copy of them. A pod's template can be at any depth.
fn remove_private_values(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_private_values),
        Value::Object(members) => {
            members.remove("kubectl.kubernetes.io/last-applied-configuration");
            let variables = members.get_mut("env").and_then(Value::as_array_mut);
            for value in variables
                .into_iter()
                .flatten()
                .filter_map(|v| v.get_mut("value"))
            {
                *value = Value::from("(removed)");
            }
            members.values_mut().for_each(remove_private_values);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn omits_the_values_of_variables() {
        let from_field = json!({"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "a"}}});
        let containers = json!([{"env": [{"name": "PASSWORD", "value": "hunter2"}, from_field]}]);
        let pod = json!({"spec": {"containers": containers, "initContainers": containers}});
        let applied = json!({"kubectl.kubernetes.io/last-applied-configuration": pod.to_string()});
        let daemon_set = json!({"metadata": {"annotations": applied}, "spec": {"template": pod}});

        let text = format_objects(vec![pod, daemon_set]).unwrap();
        assert!(!text.contains("hunter2"), "{text}");
        assert_eq!(text.matches("PASSWORD").count(), 4);
        assert_eq!(text.matches("fieldPath").count(), 4);
    }
}
