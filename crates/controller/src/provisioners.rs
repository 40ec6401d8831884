//! Chooses the provisioner of an OVNChassis, and with it the mode.

use ovn_chassis_api::OVNChassis;
use ovn_chassis_runtime::k8s::cache::UnreadableObject;

use super::context::Context;
use super::external::External;
use super::provisioner::Provisioner;
use super::status::acceptance::{self, Suspension};

/// The provisioners of this process.
pub struct Provisioners {
    operator: Option<Box<dyn Provisioner>>,
}

impl Provisioners {
    pub fn new(operator: Option<Box<dyn Provisioner>>) -> Self {
        Self { operator }
    }

    /// Returns the provisioner of an OVNChassis.
    ///
    /// # Errors
    ///
    /// Fails if the OVNChassis must not be acted on.
    pub fn select(&self, chassis: &OVNChassis) -> Result<&dyn Provisioner, Suspension> {
        if let Some(suspension) = acceptance::suspension(chassis) {
            return Err(suspension);
        }
        match chassis.spec.external_pods {
            Some(_) => Ok(&External),
            None => self.operator.as_deref().ok_or(Suspension::OperatorDisabled),
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &dyn Provisioner> {
        let external: &dyn Provisioner = &External;
        self.operator.as_deref().into_iter().chain([external])
    }

    /// Returns the objects with unreadable fields in their caches and in those of `ctx`.
    pub fn unreadable_objects(&self, ctx: &Context) -> Vec<UnreadableObject> {
        let mut objects = ctx.unreadable_objects();
        objects.extend(self.all().flat_map(Provisioner::unreadable_objects));
        objects
    }
}
