//! Decodes each object on its own, so that nothing in it can fail a list, a watch or a response.
//!
//! The API server accepts more than our types can hold: the last days of the year 9999, JSON that
//! is nested thousands of levels deep, the enum values of a later release. The unit of failure is a
//! *field*: a member of one of the [`SECTIONS`], or any other member of the object. An unreadable
//! field gets its default value and is named by [`unreadable_fields`]. The object keeps all other
//! fields, so it never looks deleted.

use std::borrow::Cow;
use std::collections::BTreeMap;

use kube::api::ObjectMeta;
use kube::{Resource, ResourceExt};
use ovn_chassis_api::lists::truncate_text;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::{RawValue, to_raw_value};

/// The objects whose members are decoded one by one. An agent needs most of `status.lifecycle`, even
/// if a later controller has written a value there that it does not know.
const SECTIONS: [&str; 4] = ["metadata", "spec", "status", "status.lifecycle"];
/// Holds the result of [`unreadable_fields`] as JSON, so that it stays with the version of the
/// object that it describes. It exists only in memory: a stored value is discarded.
const UNREADABLE_ANNOTATION: &str = "ovn.openstack.c5c3.io/unreadable";
/// An error may quote the value that caused it.
const MAX_ERROR_BYTES: usize = 200;
/// The limit for a field that a kubelet can write. Decoded, a list of nearly empty items takes ten
/// times as much memory. It does not apply to `metadata` and `spec`, which decide a Node's role.
const MAX_KUBELET_FIELD_BYTES: usize = 64 << 10;

const NODE_FIELDS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.resourceVersion",
    "metadata.uid",
    "spec.taints",
    "spec.unschedulable",
    "status.addresses",
    "status.conditions",
    "status.nodeInfo",
];
const POD_FIELDS: &[&str] = &[
    "metadata.annotations",
    "metadata.creationTimestamp",
    "metadata.deletionGracePeriodSeconds",
    "metadata.deletionTimestamp",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.ownerReferences",
    "metadata.resourceVersion",
    "metadata.uid",
    "spec.affinity",
    "spec.containers",
    "spec.imagePullSecrets",
    "spec.nodeName",
    "spec.nodeSelector",
    "spec.schedulingGates",
    "status.conditions",
    "status.containerStatuses",
    "status.initContainerStatuses",
    "status.message",
    "status.nominatedNodeName",
    "status.phase",
    "status.reason",
];
const EVENT_FIELDS: &[&str] = &["lastTimestamp", "message", "reason"];

/// Returns the only fields that are read from a kind, if kubelets can write it.
fn kubelet_fields(kind: &str) -> Option<&'static [&'static str]> {
    match kind {
        "Node" => Some(NODE_FIELDS),
        "Pod" => Some(POD_FIELDS),
        "Event" => Some(EVENT_FIELDS),
        _ => None,
    }
}

/// A statically typed resource that can be [`Decoded`].
pub trait Decodable: Resource<DynamicType = ()> + Default + Serialize + DeserializeOwned {}
impl<K: Resource<DynamicType = ()> + Default + Serialize + DeserializeOwned> Decodable for K {}

/// An object whose decoding succeeds whatever its fields hold. Use it with every [`kube::Api`] that
/// reads what another client may have written.
///
/// kube's `DeserializeGuard` still fails on unreadable metadata and on deep nesting, and it keeps
/// nothing but the metadata.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub struct Decoded<K>(pub K);

impl<'de, K: Decodable> Deserialize<'de> for Decoded<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Box::<RawValue>::deserialize(deserializer)?;
        decode(&json).map(Self).map_err(D::Error::custom)
    }
}

impl<K: Resource> Resource for Decoded<K> {
    type DynamicType = K::DynamicType;
    type Scope = K::Scope;

    fn kind(type_: &Self::DynamicType) -> Cow<'_, str> {
        K::kind(type_)
    }

    fn group(type_: &Self::DynamicType) -> Cow<'_, str> {
        K::group(type_)
    }

    fn version(type_: &Self::DynamicType) -> Cow<'_, str> {
        K::version(type_)
    }

    fn plural(type_: &Self::DynamicType) -> Cow<'_, str> {
        K::plural(type_)
    }

    fn meta(&self) -> &ObjectMeta {
        self.0.meta()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.0.meta_mut()
    }
}

/// Why fields could not be decoded, by path, such as `status.conditions`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadableFields(BTreeMap<String, String>);

impl UnreadableFields {
    fn add(&mut self, path: String, error: &str) {
        // The position refers to JSON that only this module has seen.
        let (error, _) = error.rsplit_once(" at line ").unwrap_or((error, ""));
        self.0.insert(path, truncate_text(error, MAX_ERROR_BYTES));
    }

    /// Returns the paths in alphabetical order.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Keeps only the fields of the spec. Acting on their defaults would go against the intent of
    /// whoever wrote them.
    pub fn in_spec(mut self) -> Self {
        self.0.retain(|path, _| path.starts_with("spec"));
        self
    }

    /// Formats the fields as `PATH: ERROR; PATH: ERROR`. Returns `None` if there are none.
    pub fn describe(&self) -> Option<String> {
        let fields = self.0.iter();
        let lines: Vec<_> = fields
            .map(|(path, error)| format!("{path}: {error}"))
            .collect();
        (!lines.is_empty()).then(|| lines.join("; "))
    }
}

/// Returns the fields of a [`Decoded`] object that hold a default instead of their stored value.
pub fn unreadable_fields(object: &impl ResourceExt) -> UnreadableFields {
    let json = object.annotations().get(UNREADABLE_ANNOTATION);
    json.and_then(|json| serde_json::from_str(json).ok())
        .unwrap_or_default()
}

fn decode<K: Decodable>(json: &RawValue) -> serde_json::Result<K> {
    let mut unreadable = UnreadableFields::default();
    let fields = select(&K::kind(&()), split(None, json)?, &mut unreadable);
    let mut object: K = match join(&fields) {
        Ok(object) => object,
        Err(_) => decode_readable(&fields, &mut unreadable)?,
    };

    if let Some(annotations) = &mut object.meta_mut().annotations {
        annotations.remove(UNREADABLE_ANNOTATION);
    }
    if !unreadable.0.is_empty() {
        let json = serde_json::to_string(&unreadable)?;
        let annotations = object.annotations_mut();
        annotations.insert(UNREADABLE_ANNOTATION.to_owned(), json);
    }
    Ok(object)
}

/// Returns the fields that are used and not too large.
fn select<'a>(
    kind: &str,
    mut fields: Vec<Field<'a>>,
    unreadable: &mut UnreadableFields,
) -> Vec<Field<'a>> {
    let Some(used) = kubelet_fields(kind) else {
        fields.retain(|field| field.path() != "metadata.managedFields");
        return fields;
    };

    fields.retain(|field| used.contains(&field.path().as_str()));
    for field in fields.extract_if(.., |field| field.is_oversized()) {
        let error = format!("larger than {} KiB", MAX_KUBELET_FIELD_BYTES >> 10);
        unreadable.add(field.path(), &error);
    }
    fields
}

/// Tries each field in an object that is otherwise the default, and decodes those that pass.
fn decode_readable<K: Decodable>(
    fields: &[Field<'_>],
    unreadable: &mut UnreadableFields,
) -> serde_json::Result<K> {
    let default_json = to_raw_value(&K::default())?;
    let defaults = split(None, &default_json)?;

    let mut readable = Vec::new();
    for field in fields {
        let Err(error) = join::<K>(defaults.iter().chain([field])) else {
            readable.push(field);
            continue;
        };
        let path = field.path();
        readable.extend(defaults.iter().find(|default| default.path() == path));
        unreadable.add(path, &error.to_string());
    }

    join(readable.iter().copied()).or_else(|missing_field| {
        unreadable.add("spec".to_owned(), &missing_field.to_string());
        join(defaults.iter().chain(readable))
    })
}

/// A field that has not been decoded yet.
struct Field<'a> {
    /// One of the [`SECTIONS`]. `None` for any other member of the object.
    section: Option<&'static str>,
    name: String,
    value: &'a RawValue,
}

impl Field<'_> {
    fn path(&self) -> String {
        match self.section {
            Some(section) => format!("{section}.{}", self.name),
            None => self.name.clone(),
        }
    }

    fn is_oversized(&self) -> bool {
        !matches!(self.section, Some("metadata" | "spec"))
            && self.value.get().len() > MAX_KUBELET_FIELD_BYTES
    }
}

/// Splits an object or a section into its fields. Their values are only scanned, which has no depth
/// limit.
fn split<'a>(
    section: Option<&'static str>,
    object: &'a RawValue,
) -> serde_json::Result<Vec<Field<'a>>> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_str(object.get())?;

    let mut fields = Vec::new();
    for (name, value) in members {
        let field = Field {
            section,
            name,
            value,
        };
        let path = field.path();
        match SECTIONS.into_iter().find(|inner| *inner == path) {
            Some(inner) => fields.extend(split(Some(inner), value).unwrap_or_default()),
            None => fields.push(field),
        }
    }
    Ok(fields)
}

/// The members of an object or a section.
#[derive(Default, Serialize)]
struct Members<'a> {
    #[serde(flatten)]
    sections: BTreeMap<&'a str, Members<'a>>,
    #[serde(flatten)]
    fields: BTreeMap<&'a str, &'a RawValue>,
}

/// Decodes the object that consists of `fields`. Of two with the same path, the later one counts.
fn join<'a, K: DeserializeOwned>(
    fields: impl IntoIterator<Item = &'a Field<'a>>,
) -> serde_json::Result<K> {
    // A custom resource requires these two, even if they are empty.
    let required = ["metadata", "spec"].map(|name| (name, Members::default()));
    let mut object = Members {
        sections: required.into(),
        ..Members::default()
    };
    for field in fields {
        let names = field.section.into_iter().flat_map(|path| path.split('.'));
        let section = names.fold(&mut object, |parent, name| {
            parent.sections.entry(name).or_default()
        });
        section.fields.insert(&field.name, field.value);
    }
    serde_json::from_str(&serde_json::to_string(&object)?)
}

#[cfg(test)]
mod tests;
