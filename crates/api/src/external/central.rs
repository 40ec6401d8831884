//! A read-only subset of `OVNCentral`, which is owned by another operator.

use kube::CustomResource;
use serde::{Deserialize, Serialize};

/// The desired state of an OVNCentral. Only the image is read.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "ovn.openstack.c5c3.io",
    version = "v1alpha1",
    kind = "OVNCentral",
    namespaced,
    schema = "disabled",
    status = "OVNCentralStatus",
    derive = "PartialEq",
    derive = "Default"
)]
#[serde(default)]
pub struct OVNCentralSpec {
    pub image: Option<CentralImage>,
}

/// The image requested by an OVNCentral.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CentralImage {
    pub repository: String,
    pub tag: Option<String>,
    pub digest: Option<String>,
}

/// The addresses of the databases and the client certificate for them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OVNCentralStatus {
    pub conditions: Vec<CentralCondition>,
    pub northbound: Option<CentralDatabase>,
    pub southbound: Option<CentralDatabase>,
    /// If set, the only `ovn-remote` of the nodes. OVSDB clients shuffle a list of addresses, so
    /// the relay would not be preferred in one.
    pub relay_address: Option<String>,
    /// Secret with `tls.crt`, `tls.key` and `ca.crt`.
    pub client_secret_name: Option<String>,
    /// The image that the central runs. It changes when an upgrade has reached ovn-northd.
    pub installed_image: Option<String>,
}

impl OVNCentral {
    /// Returns `status.installedImage`, unless it is blank or too long to be an image reference.
    pub fn installed_image(&self) -> Option<&str> {
        const MAX_BYTES: usize = 1024;
        let image = self.status.as_ref()?.installed_image.as_deref()?.trim();
        (1..=MAX_BYTES).contains(&image.len()).then_some(image)
    }
}

/// Addresses of one database, comma-separated `ssl:IP:PORT`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CentralDatabase {
    /// One cluster IP per Raft member. The neighbouring `dbAddress` is not used: it is empty by
    /// default, and its node ports change whenever a member moves.
    pub internal_db_address: Option<String>,
}

/// A condition written by another operator. All fields are optional.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CentralCondition {
    #[serde(rename = "type")]
    pub type_: String,
    pub status: String,
    pub reason: String,
    pub message: String,
}
