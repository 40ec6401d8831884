//! Reads Secrets with a client certificate, and writes the controller's copies of them.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;

use super::error::SecretError;
use crate::api::OVNChassis;
use crate::controller::context::Context;
use crate::controller::resources;
use crate::k8s::{ObjectKey, Result};
use crate::ops::format_error_chain;
use crate::ovsdb::TlsMaterial;

const SECRET_KEYS: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];

async fn fetch(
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

/// Reads the copy for a component, if it exists.
///
/// # Errors
///
/// Fails if the Secret of that name lacks our labels. Those, unlike the owner reference, survive a
/// restore from a backup and `--cascade=orphan`.
pub async fn fetch_copy(
    ctx: &Context,
    chassis: &OVNChassis,
    component: &str,
) -> Result<Option<Secret>, SecretError> {
    let name = ObjectKey::from_object(chassis).resource_name(component);
    let Some(secret) = fetch(ctx, chassis, &name).await? else {
        return Ok(None);
    };
    let labels = resources::labels(chassis, component);
    let mut expected = labels.iter();
    if expected.all(|(key, value)| secret.labels().get(key) == Some(value)) {
        Ok(Some(secret))
    } else {
        Err(SecretError::Foreign { name })
    }
}

/// Creates or updates the copy for a component, unless `live` is up to date. The write fails if the
/// Secret has changed since `live` was read.
pub async fn write_copy(
    ctx: &Context,
    chassis: &OVNChassis,
    component: &str,
    live: Option<Secret>,
    material: &TlsMaterial,
) -> Result<()> {
    let name = ObjectKey::from_object(chassis).resource_name(component);
    let metadata = resources::metadata(chassis, name, component);
    let values = [&material.certificate, &material.key, &material.ca];
    let values = values.map(|value| ByteString(value.clone()));
    let data = SECRET_KEYS.map(str::to_owned).into_iter().zip(values);

    let desired = Secret {
        metadata: match &live {
            Some(live) => ObjectMeta {
                owner_references: metadata.owner_references,
                ..live.metadata.clone()
            },
            None => metadata,
        },
        data: Some(data.collect()),
        ..live.clone().unwrap_or_default()
    };
    if live.as_ref() == Some(&desired) {
        return Ok(());
    }

    ctx.check_owner(chassis).await?;
    match live {
        Some(_) => ctx.api.replace(&desired).await?,
        None => ctx.api.create(&desired).await?,
    };
    Ok(())
}
