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
    /// If not empty, only objects whose name starts with one of these are kept, and the Events of
    /// such objects and of our kinds.
    name_prefixes: Vec<String>,
}

impl Query {
    fn new<K: Resource<DynamicType = ()>>(namespace: Option<&str>) -> Self {
        let directory = namespace.map_or_else(String::new, |name| format!("{name}/"));
        Self {
            path: format!("objects/{directory}{}.json", K::plural(&())),
            url: K::url_path(&(), namespace),
            params: ListParams::default(),
            name_prefixes: Vec::new(),
        }
    }

    /// Returns the query for the Nodes.
    pub fn nodes() -> Self {
        Self::new::<Node>(None)
    }

    /// Returns the queries for a namespace, which may also hold the objects of other programs.
    pub fn for_namespace(namespace: &str, chassis_names: &[String]) -> [Self; 10] {
        let namespace = Some(namespace);
        let by_label = |query: Self| Self {
            params: ListParams::default().labels(&label_selector()),
            ..query
        };
        let by_name = |query: Self| Self {
            name_prefixes: [chassis_names, &[APP_NAME.to_owned()]].concat(),
            ..query
        };
        [
            Self::new::<OVNChassis>(namespace),
            Self::new::<OVNChassisNode>(namespace),
            Self::new::<OVNCentral>(namespace),
            by_label(Self::new::<Pod>(namespace)),
            by_label(Self::new::<DaemonSet>(namespace)),
            by_label(Self::new::<Deployment>(namespace)),
            by_label(Self::new::<Job>(namespace)),
            by_label(Self::new::<ConfigMap>(namespace)),
            by_name(Self::new::<Lease>(namespace)),
            by_name(Self::new::<Event>(namespace)),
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
        objects.retain(|object| self.is_wanted(object));
        objects.iter_mut().for_each(remove_bulky_fields);
        Ok(serde_json::to_string_pretty(&objects)? + "\n")
    }

    fn is_wanted(&self, object: &Value) -> bool {
        let text = |pointer| object.pointer(pointer).and_then(Value::as_str);
        // The name of an Event starts with that of its object.
        let name = text("/metadata/name").unwrap_or_default();
        let is_our_event = text("/involvedObject/kind").is_some_and(|kind| kind.starts_with("OVN"));
        self.name_prefixes.is_empty()
            || is_our_event
            || self
                .name_prefixes
                .iter()
                .any(|prefix| name.starts_with(prefix))
    }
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
