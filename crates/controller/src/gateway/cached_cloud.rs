//! The [`Cloud`] of an OVNChassis, as the caches and the database connections show it.

use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{OVNChassis, OVNChassisNode};
use ovn_chassis_ovn::indexed::NotSynced;
use ovn_chassis_ovn::northbound::GatewayIndex;
use ovn_chassis_ovn::southbound::ChassisIndex;
use ovn_chassis_runtime::k8s::ObjectKey;
use ovn_chassis_runtime::k8s::pods::PodView;

use super::cloud::{AssessedNode, Cloud};
use super::plan::Source;
use super::plan::successors::MovePlan;
use crate::context::Context;
use crate::databases::DatabaseClients;
use crate::health::{Evidence, assess};

/// Why the databases cannot be read before the controller has connected to them.
pub const ADDRESSES_UNKNOWN: &str = "the database addresses are not known";

/// Reads the caches and the databases during one reconcile.
pub struct CachedCloud<'a> {
    ctx: &'a Context,
    key: ObjectKey,
    databases: Option<Arc<DatabaseClients>>,
    southbound_since: Option<Timestamp>,
    now: Timestamp,
}

impl<'a> CachedCloud<'a> {
    /// Creates the cloud that the OVNChassis `key` is part of.
    pub fn new(ctx: &'a Context, key: ObjectKey, now: Timestamp) -> Self {
        let shared = ctx.shared_state(&key);
        Self {
            ctx,
            key,
            databases: shared.databases.clone(),
            southbound_since: shared.southbound_since,
            now,
        }
    }

    /// Assesses a node of `chassis`.
    pub fn assess(
        &self,
        chassis: Arc<OVNChassis>,
        chassis_node: Arc<OVNChassisNode>,
    ) -> AssessedNode {
        let pods = self.ctx.pods_on(&chassis, &chassis_node.spec.node_name);
        let pods = pods.map(|pods| Vec::from_iter(pods.iter().map(|pod| PodView::from_pod(pod))));
        self.assess_with_pods(chassis, chassis_node, pods.as_deref())
    }

    /// Like [`Self::assess`], for a caller that has read the node's pods.
    pub fn assess_with_pods(
        &self,
        chassis: Arc<OVNChassis>,
        chassis_node: Arc<OVNChassisNode>,
        pods: Option<&[PodView]>,
    ) -> AssessedNode {
        let node = self.ctx.node_of(&chassis_node);
        let health = assess(Evidence {
            chassis_node: &chassis_node,
            is_node_deleted: node.is_none(),
            pods,
            southbound_since: self.southbound_since,
            now: self.now,
        });
        AssessedNode {
            chassis,
            chassis_node,
            node,
            health,
        }
    }

    /// Returns the nodes of the other OVNChassis that use the same databases.
    pub fn other_nodes(&self) -> Vec<AssessedNode> {
        let is_other = |chassis: &Arc<OVNChassis>| {
            let key = ObjectKey::from_object(&**chassis);
            let both = self.ctx.databases(&key).zip(self.databases.clone());
            key != self.key && both.is_some_and(|(other, own)| Arc::ptr_eq(&other, &own))
        };
        let others = self.ctx.chassis.all().into_iter().filter(is_other);
        others.flat_map(|chassis| self.nodes_of(chassis)).collect()
    }

    /// Returns where a drain would move the ports of a chassis, or `None` if that is unknown.
    pub fn predict_drain(&self, id: &SystemId) -> Option<MovePlan> {
        let node = self.node(id)?;
        Source::new(self, &node, id, self.now).predict_drain().ok()
    }

    fn nodes_of(&self, chassis: Arc<OVNChassis>) -> impl Iterator<Item = AssessedNode> {
        let key = ObjectKey::from_object(&*chassis);
        let nodes = self.ctx.chassis_nodes_of(&key).into_iter();
        nodes.map(move |node| self.assess(chassis.clone(), node))
    }

    fn databases(&self) -> Result<&DatabaseClients, NotSynced> {
        let databases = self.databases.as_deref();
        databases.ok_or_else(|| NotSynced::Disconnected(ADDRESSES_UNKNOWN.to_owned()))
    }
}

impl Cloud for CachedCloud<'_> {
    fn node(&self, id: &SystemId) -> Option<AssessedNode> {
        // There are two while a renamed machine takes over its previous system-id.
        let candidates = self.ctx.chassis_nodes_with_id(id).into_iter();
        let chassis_node = candidates.min_by_key(|node| self.ctx.node_of(node).is_none())?;
        let chassis = self.ctx.chassis.get(&chassis_node.owner())?;
        Some(self.assess(chassis, chassis_node))
    }

    fn nodes(&self) -> Vec<AssessedNode> {
        let own = self.ctx.chassis.get(&self.key).into_iter();
        let own = own.flat_map(|chassis| self.nodes_of(chassis));
        own.chain(self.other_nodes()).collect()
    }

    fn has_gateway_besides(&self, name: &str) -> bool {
        let mut nodes = self.ctx.chassis_nodes_of(&self.key).into_iter();
        nodes.any(|node| node.spec.is_gateway() && node.spec.node_name != name)
    }

    fn northbound<T>(&self, read: impl FnOnce(&GatewayIndex) -> T) -> Result<T, NotSynced> {
        self.databases()?.northbound.try_read(read)
    }

    fn southbound<T>(&self, read: impl FnOnce(&ChassisIndex) -> T) -> Result<T, NotSynced> {
        self.databases()?.southbound.try_read(read)
    }

    fn display_name(&self, id: &SystemId) -> String {
        match self.ctx.chassis_nodes_with_id(id).first() {
            Some(chassis_node) => chassis_node.name_any(),
            None => id.to_string(),
        }
    }
}
