//! Passes a node's request for a certificate on to cert-manager, and the certificate to the node.

use k8s_openapi::ByteString;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::{Resource, ResourceExt};
use serde_json::json;

use crate::api::{
    CertificateRequest, CertificateRequestSpec, NodeCertificates, OVNChassis, OVNChassisNode, Role,
};
use crate::controller::context::Context;
use crate::controller::resources::metadata;
use crate::k8s::{ObjectKey, Result, call};
use crate::model::certificates::{Certificate, parse_request};
use crate::model::ids::NodeName;

/// How soon to try again: no event tells that cert-manager was installed, or that the controller may use it now.
const ASK_AGAIN: SignedDuration = SignedDuration::from_secs(10);
/// How long an issuer may take before it is said that the node waits.
const ANSWERS: SignedDuration = SignedDuration::from_secs(15);
/// How soon a node may ask again with another key: one that somebody broke into must not keep the issuer busy.
const ANOTHER: SignedDuration = SignedDuration::from_secs(30);
/// When a request that was denied or failed is made again.
const AGAIN: SignedDuration = SignedDuration::from_mins(10);

/// Nothing to do for now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wait {
    /// What the node waits for, for people. None: it has what it asks for, or will have it soon.
    pub why: Option<String>,
    /// After this time the answer may be another one.
    pub until: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq)]
enum Next {
    Create(CertificateRequestSpec),
    /// The CertificateRequest is about an earlier certificate, or failed a while ago.
    Delete,
    /// The signed certificate, for the node.
    Deliver(String),
    Wait(Wait),
}

/// Takes one step towards the node's certificate. Returns None if it wrote something.
pub async fn sync(
    ctx: &Context,
    chassis: &OVNChassis,
    object: &OVNChassisNode,
) -> Result<Option<Wait>> {
    // A leaving node gets no certificate. It may leave because somebody broke into it.
    let staying = object
        .status
        .as_ref()
        .filter(|_| object.spec.role != Role::None);
    let asked = staying.and_then(|status| status.certificate_request.as_deref());
    let (Some(by), Some(asked), Some(id), Some(certificate)) = (
        &chassis.spec.node_certificates,
        asked,
        &object.spec.system_id,
        &object.spec.certificate,
    ) else {
        return Ok(Some(Wait::default()));
    };
    let (owner, cache, now) = (object.owner(), &ctx.certificate_requests, call::now());
    let name = owner.certificate_request(&NodeName::new(&object.spec.node_name));
    let found = cache.get(&ObjectKey::new(&owner.namespace, &name));
    let refused = |why: &str, until| {
        Ok(Some(Wait {
            why: Some(format!("the node's certificate cannot be asked for: {why}")),
            until: Some(until),
        }))
    };
    match (
        next(
            asked,
            id,
            certificate.signed.as_deref(),
            by,
            found.as_deref(),
            now,
        ),
        found,
    ) {
        (Next::Wait(wait), _) => return Ok(Some(wait)),
        (Next::Deliver(signed), _) => {
            ctx.patch_spec(object, json!({ "certificate": { "signed": signed } }))
                .await?
        }
        (Next::Delete, Some(found)) => ctx.api.delete(cache, &found).await?,
        (Next::Delete, None) => {}
        (Next::Create(spec), _) => {
            if let Some(until) = ctx
                .shared(&owner)
                .no_cert_manager_until
                .filter(|until| *until > now)
            {
                return refused(
                    "cert-manager is not installed: install it, or unset spec.nodeCertificates",
                    until,
                );
            }
            let (mut metadata, retry) = (metadata(chassis, name, "node"), now + ASK_AGAIN);
            // The request is deleted with the node's object, and its changes wake that object.
            metadata.owner_references =
                Some(object.controller_owner_ref(&()).into_iter().collect());
            match ctx
                .api
                .create(&CertificateRequest {
                    metadata,
                    spec,
                    status: None,
                })
                .await
            {
                Err(error) if error.is_not_found() => {
                    ctx.share(&owner, |all| all.no_cert_manager_until = Some(retry))
                }
                Err(error) if !error.is_retryable() => return refused(&error.to_string(), retry),
                created => cache.put(created?),
            }
        }
    }
    Ok(None)
}

/// The node whose certificate it is about: its owner.
pub fn node_of(request: &CertificateRequest) -> Option<ObjectKey> {
    Some(ObjectKey::new(
        request.namespace()?,
        &request.owner_references().first()?.name,
    ))
}

/// Decides. `asked` is the node's signing request, `id` its system-id, `delivered` the certificate that was signed last.
fn next(
    asked: &str,
    id: &str,
    delivered: Option<&str>,
    by: &NodeCertificates,
    found: Option<&CertificateRequest>,
    now: Timestamp,
) -> Next {
    let wait = |why: String, until| {
        Next::Wait(Wait {
            why: Some(why),
            until,
        })
    };
    let soon = |until| {
        Next::Wait(Wait {
            why: None,
            until: Some(until),
        })
    };
    let key = match parse_request(asked, id) {
        Ok(key) => key,
        Err(error) => {
            let why = format!(
                "the node's certificate request is refused, because it has to name {id} and nothing else: {error}. If the agent \
                 does not send a correct one by itself, find out who else controls that node"
            );
            return wait(why, None);
        }
    };
    let is_it = |pem: &str| {
        Certificate::parse(pem).is_some_and(|signed| signed.public_key == key && signed.name == id)
    };
    if delivered.is_some_and(is_it) {
        return Next::Wait(Wait::default());
    }
    let Some(found) = found else {
        return Next::Create(CertificateRequestSpec {
            request: ByteString(asked.as_bytes().to_vec()),
            issuer_ref: by.issuer_ref.clone(),
            duration: by.duration.clone(),
            usages: ["digital signature", "client auth"]
                .map(str::to_owned)
                .into(),
        });
    };
    let created = found
        .metadata
        .creation_timestamp
        .as_ref()
        .map_or(now, |time| time.0);
    let (issuer, name) = (
        &by.issuer_ref,
        found.metadata.name.as_deref().unwrap_or_default(),
    );
    if found.spec.issuer_ref != *issuer {
        return Next::Delete;
    }
    if found.spec.request.0 != asked.as_bytes() {
        let until = created + ANOTHER;
        return if now >= until {
            Next::Delete
        } else {
            soon(until)
        };
    }
    let status = found.status.clone().unwrap_or_default();
    let condition = |type_: &str, status_: &str| {
        status
            .conditions
            .iter()
            .find(|c| c.type_ == type_ && c.status == status_)
    };
    let ready = condition("Ready", "False");
    let refusal = ["Denied", "InvalidRequest"]
        .iter()
        .find_map(|type_| condition(type_, "True"));
    if let Some(failure) =
        refusal.or(ready.filter(|ready| ["Failed", "Denied"].contains(&ready.reason.as_str())))
    {
        let why = format!(
            "{issuer} does not sign the node's certificate: {}. Correct the cause, then delete CertificateRequest {name}, or wait for \
             ten minutes",
            failure.message
        );
        return if now >= created + AGAIN {
            Next::Delete
        } else {
            wait(why, Some(created + AGAIN))
        };
    }
    match status
        .certificate
        .map(|pem| String::from_utf8_lossy(&pem.0).into_owned())
    {
        Some(pem) if is_it(&pem) => Next::Deliver(pem),
        Some(_) => {
            let why = format!(
                "{issuer} changed the key or the name ({id}) of the request: use an issuer that keeps them"
            );
            wait(why, None)
        }
        None if now < created + ANSWERS => soon(created + ANSWERS),
        None => {
            let said = ready.map_or(
                "nobody has answered; see whether cert-manager runs and approves it",
                |c| &c.message,
            );
            wait(
                format!(
                    "{issuer} has not signed the node's certificate yet (CertificateRequest {name}): {said}"
                ),
                None,
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::IssuerRef;
    use crate::model::certificates::tests::request;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use rcgen::DnType;
    use serde_json::{Value, json};

    fn by(name: &str) -> NodeCertificates {
        let issuer_ref: IssuerRef = serde_json::from_value(json!({ "name": name })).unwrap();
        NodeCertificates {
            issuer_ref,
            duration: None,
        }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + second).unwrap()
    }

    /// A CertificateRequest that was made at second 0.
    fn found(asked: &str, status: Value) -> CertificateRequest {
        let Next::Create(spec) = next(asked, "id-a", None, &by("nodes"), None, at(0)) else {
            panic!("no request")
        };
        let mut found = CertificateRequest::new("r", spec);
        found.metadata.creation_timestamp = Some(Time(at(0)));
        found.status = Some(serde_json::from_value(status).unwrap());
        found
    }

    #[test]
    fn one_that_is_about_an_earlier_key_or_another_issuer_is_replaced() {
        let [first, second] = [(); 2].map(|()| request(&[(DnType::CommonName, "id-a")], |_| {}));
        let old = found(&first, json!({}));
        let early = Next::Wait(Wait {
            why: None,
            until: Some(at(30)),
        });
        assert_eq!(
            next(&second, "id-a", None, &by("nodes"), Some(&old), at(29)),
            early
        );
        assert_eq!(
            next(&second, "id-a", None, &by("nodes"), Some(&old), at(30)),
            Next::Delete
        );
        assert_eq!(
            next(&first, "id-a", None, &by("others"), Some(&old), at(0)),
            Next::Delete
        );
    }

    #[test]
    fn an_issuer_that_is_away_is_waited_for_and_one_that_refuses_is_asked_again_after_a_while() {
        let asked = request(&[(DnType::CommonName, "id-a")], |_| {});
        let pending = ["Ready", "False", "Pending", "no issuer"];
        let failed = ["Ready", "False", "Failed", "not like this"];
        let denied = ["Denied", "True", "Policy", "not like this"];
        for (condition, second, wanted) in [
            (None, 1, "until: Some(2027-01-15T08:00:15Z)"),
            (None, 15, "whether cert-manager runs"),
            (Some(pending), 3600, "Issuer.cert-manager.io/nodes"),
            (Some(pending), 3600, "no issuer"),
            (Some(failed), 599, "not like this"),
            (Some(failed), 600, "Delete"),
            (Some(denied), 599, "not like this"),
            (Some(denied), 600, "Delete"),
        ] {
            let say = |[type_, status, reason, message]: [&str; 4]| json!({"type": type_, "status": status, "reason": reason, "message": message});
            let found = found(
                &asked,
                json!({"conditions": condition.map(say).into_iter().collect::<Vec<_>>()}),
            );
            let answer = format!(
                "{:?}",
                next(&asked, "id-a", None, &by("nodes"), Some(&found), at(second))
            );
            assert!(answer.contains(wanted), "{second}: {answer}");
        }
    }
}
