//! The copies of the Secrets, which hold the client certificates in use.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use ovn_chassis_api::OVNChassis;
use ovn_chassis_controller::central::error::SecretError;
use ovn_chassis_controller::central::secrets::{SECRET_KEYS, fetch};
use ovn_chassis_controller::context::Context;
use ovn_chassis_controller::resources;
use ovn_chassis_ovsdb::TlsMaterial;
use ovn_chassis_runtime::k8s::{ObjectKey, Result};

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
