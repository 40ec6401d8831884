//! Reads Secrets with a client certificate.

use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use ovn_chassis_api::OVNChassis;
use ovn_chassis_ovsdb::TlsMaterial;
use ovn_chassis_runtime::k8s::ObjectKey;
use ovn_chassis_runtime::ops::{PolicyTimer, format_error_chain};

use super::error::SecretError;
use crate::context::Context;

/// How often valid Secrets are read again. The controller has no RBAC permission to watch Secrets.
const SECRET_POLL_INTERVAL: PolicyTimer =
    PolicyTimer::new("SECRET_POLL_INTERVAL", Duration::from_secs(10));
/// How often a missing or invalid Secret is read again.
const SECRET_RETRY_INTERVAL: Duration = Duration::from_secs(1);
pub const SECRET_KEYS: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];

/// Returns how long the result of reading a Secret stays valid.
pub fn poll_interval(has_failed: bool) -> Duration {
    match has_failed {
        true => SECRET_RETRY_INTERVAL,
        false => SECRET_POLL_INTERVAL.get(),
    }
}

/// Reads a Secret in the namespace of the OVNChassis.
pub async fn fetch(
    ctx: &Context,
    chassis: &OVNChassis,
    name: &str,
) -> Result<Option<Secret>, SecretError> {
    let key = ObjectKey::new(ObjectKey::from_object(chassis).namespace, name);
    let result = ctx.api.get(&key).await;
    result.map_err(|error| SecretError::Unreadable {
        name: key.name,
        cause: format_error_chain(&error),
    })
}

/// Returns the certificate in a Secret, which may be invalid.
pub fn parse(secret: &Secret) -> Result<TlsMaterial, SecretError> {
    let mut data = secret.data.clone().unwrap_or_default();
    let keys: Vec<&str> = SECRET_KEYS
        .into_iter()
        .filter(|key| data.get(*key).is_none_or(|value| value.0.is_empty()))
        .collect();
    if !keys.is_empty() {
        let name = secret.name_any();
        return Err(SecretError::MissingKeys { name, keys });
    }

    let [certificate, key, ca] = SECRET_KEYS.map(|key| data.remove(key).unwrap_or_default().0);
    Ok(TlsMaterial {
        ca,
        certificate,
        key,
    })
}

/// Reads the certificate in a user's Secret.
pub async fn fetch_source(
    ctx: &Context,
    chassis: &OVNChassis,
    name: &str,
) -> Result<TlsMaterial, SecretError> {
    match fetch(ctx, chassis, name).await? {
        Some(secret) => parse(&secret),
        None => Err(SecretError::NotFound { name: name.into() }),
    }
}

/// Checks that the certificate from a Secret is usable now.
pub fn validate(secret: &str, material: TlsMaterial) -> Result<TlsMaterial, SecretError> {
    match material.check() {
        Ok(()) => Ok(material),
        Err(error) => Err(SecretError::Invalid {
            name: secret.to_owned(),
            cause: error.to_string(),
        }),
    }
}
