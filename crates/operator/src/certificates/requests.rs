//! Forwards a node's certificate signing request (CSR) to cert-manager, and delivers the signed
//! certificate to the node.

use k8s_openapi::ByteString;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::{Resource, ResourceExt};
use ovn_chassis_api::certificates::{Certificate, parse_request};
use ovn_chassis_api::ids::NodeName;
use ovn_chassis_api::{
    CentralCondition, CertificateRequest, CertificateRequestSpec, NodeCertificates, OVNChassis,
    OVNChassisNode, Role,
};
use ovn_chassis_controller::context::Context;
use ovn_chassis_controller::resources::metadata;
use ovn_chassis_runtime::k8s::{Cache, ObjectKey, Result, call};
use parking_lot::Mutex;
use serde_json::json;

/// How often to retry creating a CertificateRequest. No event signals that cert-manager was
/// installed, or that the controller was granted access to it.
const CREATE_RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// How long an issuer may take before the wait is reported in the status.
const PENDING_REPORT_THRESHOLD: SignedDuration = SignedDuration::from_secs(15);
/// The minimum interval between requests for different keys, so that a compromised node cannot
/// flood the issuer.
const MIN_REKEY_INTERVAL: SignedDuration = SignedDuration::from_secs(30);
/// How long after its creation a denied or failed request is replaced.
const FAILURE_RETRY_DELAY: SignedDuration = SignedDuration::from_mins(10);

/// There is nothing to do for now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wait {
    /// What the node is waiting for. `None` if it has its certificate, or is about to get it.
    pub message: Option<String>,
    /// When to check again, even without an event.
    pub until: Option<Timestamp>,
}

impl Wait {
    fn unreported(until: Timestamp) -> Self {
        Self {
            message: None,
            until: Some(until),
        }
    }

    fn reported(message: String, until: Option<Timestamp>) -> Self {
        Self {
            message: Some(message),
            until,
        }
    }

    fn cannot_request(cause: &str, until: Timestamp) -> Self {
        let message = format!("cannot request the node's certificate: {cause}");
        Self::reported(message, Some(until))
    }
}

#[derive(Clone, Debug, PartialEq)]
enum Next {
    Create(CertificateRequestSpec),
    /// Delete the CertificateRequest, because it is outdated or failed a while ago.
    Delete,
    /// Deliver this PEM certificate to the node.
    Deliver(String),
    Wait(Wait),
}

/// The CertificateRequests of all nodes.
pub struct Requests {
    pub cache: Cache<CertificateRequest>,
    /// Set if cert-manager is not installed. No certificate is requested before this time.
    pub retry_at: Mutex<Option<Timestamp>>,
}

/// Takes one step towards the node's certificate. Returns `None` if it changed something.
pub async fn sync(
    ctx: &Context,
    requests: &Requests,
    chassis: &OVNChassis,
    chassis_node: &OVNChassisNode,
) -> Result<Option<Wait>> {
    let spec = &chassis_node.spec;
    // A leaving node gets no certificate: it may be leaving because it was compromised.
    if spec.role == Role::None {
        return Ok(Some(Wait::default()));
    }

    let status = chassis_node.status.as_ref();
    let csr = status.and_then(|status| status.certificate_request.as_deref());
    let config = &chassis.spec.node_certificates;
    let (Some(config), Some(csr), Some(id), Some(certificate)) =
        (config, csr, &spec.system_id, &spec.certificate)
    else {
        return Ok(Some(Wait::default()));
    };

    let now = call::now();
    let owner = chassis_node.owner();
    let name = owner.certificate_request(&NodeName::new(&spec.node_name));
    let existing = requests.cache.get(&ObjectKey::new(&owner.namespace, &name));
    let delivered = certificate.signed.as_deref();

    match plan(csr, id, delivered, config, existing.as_deref(), now) {
        Next::Wait(wait) => return Ok(Some(wait)),
        Next::Deliver(signed) => {
            let patch = json!({ "certificate": { "signed": signed } });
            ctx.patch_spec(chassis_node, patch).await?;
        }
        Next::Delete => {
            if let Some(existing) = existing {
                ctx.api.delete(&requests.cache, &existing).await?;
            }
        }
        Next::Create(spec) => {
            let mut request = CertificateRequest {
                metadata: metadata(chassis, name, "node"),
                spec,
                status: None,
            };
            // The request is garbage-collected with the OVNChassisNode, and its changes trigger a
            // reconcile of that object.
            let owner_reference = chassis_node.controller_owner_ref(&());
            request.metadata.owner_references = Some(owner_reference.into_iter().collect());
            return create_request(ctx, requests, &request, now).await;
        }
    }
    Ok(None)
}

async fn create_request(
    ctx: &Context,
    requests: &Requests,
    request: &CertificateRequest,
    now: Timestamp,
) -> Result<Option<Wait>> {
    if let Some(until) = *requests.retry_at.lock()
        && until > now
    {
        let cause = "cert-manager is not installed: install it, or unset spec.nodeCertificates";
        return Ok(Some(Wait::cannot_request(cause, until)));
    }

    let retry_at = now + CREATE_RETRY_INTERVAL;
    match ctx.api.create(request).await {
        Ok(created) => requests.cache.put(created),
        Err(error) if error.is_not_found() => *requests.retry_at.lock() = Some(retry_at),
        Err(error) if error.is_retryable() => return Err(error),
        Err(error) => return Ok(Some(Wait::cannot_request(&error.to_string(), retry_at))),
    }
    Ok(None)
}

/// Returns the key of the OVNChassisNode that owns a CertificateRequest.
pub fn owner_key(request: &CertificateRequest) -> Option<ObjectKey> {
    let owner = request.owner_references().first()?;
    Some(ObjectKey::new(request.namespace()?, &owner.name))
}

/// Decides the next step for the node with the system-id `id`. `delivered` is the certificate that
/// the node received last.
fn plan(
    csr: &str,
    id: &str,
    delivered: Option<&str>,
    config: &NodeCertificates,
    existing: Option<&CertificateRequest>,
    now: Timestamp,
) -> Next {
    let key = match parse_request(csr, id) {
        Ok(key) => key,
        Err(error) => {
            let message = format!(
                "the node's certificate request is rejected, because it has to name {id} and \
                 nothing else: {error}. If the agent does not send a valid one on its own, check \
                 whether the node is compromised"
            );
            return Next::Wait(Wait::reported(message, None));
        }
    };
    if delivered.is_some_and(|pem| certifies(pem, &key, id)) {
        return Next::Wait(Wait::default());
    }

    let issuer = &config.issuer_ref;
    let Some(request) = existing else {
        return Next::Create(CertificateRequestSpec {
            request: ByteString(csr.as_bytes().to_vec()),
            issuer_ref: issuer.clone(),
            duration: config.duration.clone(),
            usages: vec!["digital signature".into(), "client auth".into()],
        });
    };
    let name = request.metadata.name.as_deref().unwrap_or_default();
    let created_at = request.creation_timestamp().map_or(now, |time| time.0);

    if request.spec.issuer_ref != *issuer {
        return Next::Delete;
    }
    if request.spec.request.0 != csr.as_bytes() {
        let replace_at = created_at + MIN_REKEY_INTERVAL;
        if now >= replace_at {
            return Next::Delete;
        }
        return Next::Wait(Wait::unreported(replace_at));
    }

    if let Some(failure) = failure_message(request) {
        let retry_at = created_at + FAILURE_RETRY_DELAY;
        if now >= retry_at {
            return Next::Delete;
        }
        let message = format!(
            "{issuer} does not sign the node's certificate: {failure}. Fix the cause, then delete \
             CertificateRequest {name}, or wait for ten minutes"
        );
        return Next::Wait(Wait::reported(message, Some(retry_at)));
    }

    if let Some(pem) = signed_certificate(request) {
        if certifies(&pem, &key, id) {
            return Next::Deliver(pem);
        }
        let message = format!(
            "{issuer} changed the key or the name ({id}) of the request: use an issuer that keeps \
             them"
        );
        return Next::Wait(Wait::reported(message, None));
    }

    let report_at = created_at + PENDING_REPORT_THRESHOLD;
    if now < report_at {
        return Next::Wait(Wait::unreported(report_at));
    }
    let cause = match find_condition(request, "Ready", "False") {
        Some(ready) => ready.message.as_str(),
        None => "no response; check whether cert-manager runs and approves it",
    };
    let message = format!(
        "{issuer} has not signed the node's certificate yet (CertificateRequest {name}): {cause}"
    );
    Next::Wait(Wait::reported(message, None))
}

/// Returns whether a PEM certificate is for this public key and system-id.
fn certifies(pem: &str, key: &[u8], id: &str) -> bool {
    Certificate::parse(pem).is_some_and(|signed| signed.public_key == key && signed.name == id)
}

fn signed_certificate(request: &CertificateRequest) -> Option<String> {
    let pem = request.status.as_ref()?.certificate.as_ref()?;
    Some(String::from_utf8_lossy(&pem.0).into_owned())
}

/// Returns the message of a request that was denied, is invalid or has failed.
fn failure_message(request: &CertificateRequest) -> Option<&str> {
    for type_ in ["Denied", "InvalidRequest"] {
        if let Some(condition) = find_condition(request, type_, "True") {
            return Some(&condition.message);
        }
    }

    let ready = find_condition(request, "Ready", "False")?;
    matches!(ready.reason.as_str(), "Failed" | "Denied").then_some(&ready.message)
}

fn find_condition<'a>(
    request: &'a CertificateRequest,
    type_: &str,
    status: &str,
) -> Option<&'a CentralCondition> {
    let conditions = &request.status.as_ref()?.conditions;
    conditions
        .iter()
        .find(|condition| condition.type_ == type_ && condition.status == status)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use rcgen::DnType;
    use serde_json::Value;

    use super::*;
    use test_support::pki::request;

    fn new_csr() -> String {
        request(&[(DnType::CommonName, "id-a")], |_| {})
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + second).unwrap()
    }

    fn plan_at(
        second: i64,
        csr: &str,
        issuer: &str,
        existing: Option<&CertificateRequest>,
    ) -> Next {
        let config = NodeCertificates {
            issuer_ref: serde_json::from_value(json!({ "name": issuer })).unwrap(),
            duration: None,
        };
        plan(csr, "id-a", None, &config, existing, at(second))
    }

    /// Returns a CertificateRequest that was created at second 0.
    fn existing_request(csr: &str, status: Value) -> CertificateRequest {
        let Next::Create(spec) = plan_at(0, csr, "nodes", None) else {
            panic!("expected a new request");
        };
        let mut request = CertificateRequest::new("r", spec);
        request.metadata.creation_timestamp = Some(Time(at(0)));
        request.status = Some(serde_json::from_value(status).unwrap());
        request
    }

    fn status_with(type_: &str, status: &str, reason: &str, message: &str) -> Value {
        json!({
            "conditions": [{"type": type_, "status": status, "reason": reason, "message": message}],
        })
    }

    #[test]
    fn replaces_outdated_request() {
        let first = new_csr();
        let second = new_csr();
        let existing = existing_request(&first, json!({}));
        let existing = Some(&existing);

        let rate_limited = Next::Wait(Wait::unreported(at(30)));
        assert_eq!(plan_at(29, &second, "nodes", existing), rate_limited);
        assert_eq!(plan_at(30, &second, "nodes", existing), Next::Delete);
        assert_eq!(plan_at(0, &first, "others", existing), Next::Delete);
    }

    #[test]
    fn waits_for_issuer_and_retries() {
        let csr = new_csr();
        let empty = json!({ "conditions": [] });
        let pending = status_with("Ready", "False", "Pending", "no issuer");
        let failed = status_with("Ready", "False", "Failed", "bad request");
        let denied = status_with("Denied", "True", "Policy", "bad request");

        for (status, second, expected) in [
            (&empty, 1, "until: Some(2027-01-15T08:00:15Z)"),
            (&empty, 15, "whether cert-manager runs"),
            (&pending, 3600, "Issuer.cert-manager.io/nodes"),
            (&pending, 3600, "no issuer"),
            (&failed, 599, "bad request"),
            (&failed, 600, "Delete"),
            (&denied, 599, "bad request"),
            (&denied, 600, "Delete"),
        ] {
            let existing = existing_request(&csr, status.clone());
            let actual = format!("{:?}", plan_at(second, &csr, "nodes", Some(&existing)));
            assert!(actual.contains(expected), "{second}: {actual}");
        }
    }
}
