//! Sidecar mode: the provisioner for daemons that run in pods which the user manages.
//!
//! It creates nothing. It reads the controller's client certificate, passes the settings on to all
//! nodes at once, and makes sure that the controller sees the pods that a drain has to wait for.

mod selection;

use std::time::{Duration, Instant};

use async_trait::async_trait;
use ovn_chassis_api::names::FORCE_DRAIN_ANNOTATION;
use ovn_chassis_api::{Lifecycle, NodeFields, OVNChassis, OVNChassisNode};
use ovn_chassis_ovsdb::TlsMaterial;
use ovn_chassis_runtime::k8s::{ObjectKey, Result};
use serde_json::json;

use self::selection::Selection;
use super::central::error::SecretError;
use super::central::{Central, CentralStatus, Credentials, secrets};
use super::context::Context;
use super::identity::system_id::MissingId;
use super::lifecycle::objects::patch_lifecycle;
use super::membership::Membership;
use super::provisioner::{ChassisProvisioner, NodeReport, Plan, Provisioner};
use super::resources::node::shared_settings;

/// The provisioner of an OVNChassis with `spec.externalPods`.
pub struct External;

#[async_trait]
impl Provisioner for External {
    fn for_chassis(&self) -> Box<dyn ChassisProvisioner> {
        Box::new(ExternalChassis::default())
    }

    fn missing_id(&self) -> MissingId {
        MissingId::Await
    }

    async fn sync_node(
        &self,
        ctx: &Context,
        chassis: &OVNChassis,
        chassis_node: &OVNChassisNode,
    ) -> Result<Option<NodeReport>> {
        let pods = ctx.pods_on(chassis, &chassis_node.spec.node_name);
        let (Some(node), Some(pods)) = (ctx.node_of(chassis_node), pods) else {
            // A deleted Node is assumed to run no pods. If the pods are still being listed, the
            // drain waits for that before it deregisters the node.
            return Ok(Some(NodeReport::default()));
        };
        let selection = Selection {
            chassis,
            chassis_node,
            node: &node,
            pods: &pods,
        };

        let stored = chassis_node.lifecycle();
        let pod_selection = selection.next_record();
        if pod_selection != stored.pod_selection {
            let lifecycle = Lifecycle {
                pod_selection,
                ..stored.clone()
            };
            patch_lifecycle(ctx, chassis_node, lifecycle).await?;
            return Ok(None);
        }
        if selection.is_confirmed() {
            // The confirmation is now stored in the status. Remove the annotation, so that it does
            // not force a later drain.
            let metadata = json!({ "annotations": { FORCE_DRAIN_ANNOTATION: null } });
            ctx.api.patch_node(&ctx.nodes, &node, metadata).await?;
            return Ok(None);
        }
        Ok(Some(selection.report()))
    }
}

/// The controller's client certificate for one OVNChassis. A new one is used as soon as it is
/// valid. Sidecar mode keeps no copy of the Secret, so the controller could not continue with the
/// previous certificate after a restart.
#[derive(Default)]
struct ExternalChassis {
    /// The name of the Secret. `None` if no certificate is needed.
    secret: Option<String>,
    material: Option<TlsMaterial>,
    error: Option<SecretError>,
    read_at: Option<Instant>,
}

#[async_trait]
impl ChassisProvisioner for ExternalChassis {
    async fn read_credentials(
        &mut self,
        ctx: &Context,
        chassis: &OVNChassis,
        central: &Central,
    ) -> Credentials {
        if self.secret != central.databases.client_secret {
            self.secret.clone_from(&central.databases.client_secret);
            self.read_secret(ctx, chassis).await;
        }
        Credentials {
            material: self.material.clone(),
            error: self.error.as_ref().map(SecretError::explain),
            pending: None,
        }
    }

    async fn plan(
        &mut self,
        membership: &Membership<'_>,
        _: &CentralStatus,
    ) -> Result<Option<Plan>> {
        let settings = shared_settings(membership.chassis);
        let mut plan = Plan::default();
        for member in &membership.members {
            let is_outdated = member.assessed.chassis_node.spec.settings != settings;
            let fields = NodeFields {
                settings: is_outdated.then(|| settings.clone()),
                ..NodeFields::default()
            };
            plan.members.insert(member.assessed.name().into(), fields);
        }
        plan.new_nodes.settings = Some(settings);
        Ok(Some(plan))
    }

    async fn refresh_credentials(&mut self, ctx: &Context, chassis: &OVNChassis) -> Duration {
        let interval = secrets::poll_interval(self.error.is_some());
        let age = self.read_at.map_or(interval, |time| time.elapsed());
        if age < interval {
            return interval - age;
        }

        let previous = (self.material.clone(), self.error.is_some());
        self.read_secret(ctx, chassis).await;
        if previous == (self.material.clone(), self.error.is_some()) {
            return interval;
        }
        Duration::ZERO
    }
}

impl ExternalChassis {
    /// Keeps the last certificate if the Secret has become unusable.
    async fn read_secret(&mut self, ctx: &Context, chassis: &OVNChassis) {
        self.read_at = Some(Instant::now());
        self.error = None;
        let mut expiry = None;
        if let Some(name) = &self.secret {
            let found = secrets::fetch_source(ctx, chassis, name).await;
            // An expired certificate counts too, so that its alert keeps firing.
            let time = found.as_ref().ok().and_then(TlsMaterial::expiry_timestamp);
            expiry = time.map(|time| (name.clone(), time));

            match found.and_then(|material| secrets::validate(name, material)) {
                Ok(material) => self.material = Some(material),
                Err(error) => self.error = Some(error),
            }
        } else {
            self.material = None;
        }

        ctx.update_shared_state(&ObjectKey::from_object(chassis), |shared| {
            shared.certificate_expiries = expiry.into_iter().collect();
        });
    }
}
