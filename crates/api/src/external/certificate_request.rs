//! The subset of cert-manager's `CertificateRequest` that the controller uses.

use k8s_openapi::ByteString;
use kube::CustomResource;
use serde::{Deserialize, Serialize};

use crate::{CentralCondition, IssuerRef};

/// The request and its issuer. Immutable.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "cert-manager.io",
    version = "v1",
    kind = "CertificateRequest",
    namespaced,
    schema = "disabled",
    status = "CertificateRequestStatus",
    derive = "PartialEq",
    derive = "Default"
)]
#[serde(rename_all = "camelCase", default)]
pub struct CertificateRequestSpec {
    /// The PEM-encoded certificate signing request.
    pub request: ByteString,
    pub issuer_ref: IssuerRef,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration: Option<String>,
    pub usages: Vec<String>,
}

/// The outcome of a CertificateRequest.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateRequestStatus {
    /// `Approved`, `Denied`, `InvalidRequest` and `Ready`.
    pub conditions: Vec<CentralCondition>,
    /// The PEM-encoded certificate, followed by any intermediates.
    pub certificate: Option<ByteString>,
}
