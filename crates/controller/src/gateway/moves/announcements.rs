//! Chooses the MAC addresses that a gateway announces after their ports have moved to it. Pure.
//!
//! Inbound traffic goes to the old gateway until the physical switches see a frame from the new
//! one. OVN sends its first gratuitous ARP only a second after the claim
//! (`controller/garp_rarp.c`).
//!
//! This step of a move runs in the reconciler of the gateway that gets the ports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{ANNOUNCEMENT_LIFETIME, Announcement, MAX_ANNOUNCEMENTS, NodePhase};

use crate::gateway::cloud::{AssessedNode, Cloud};
use crate::gateway::wait::{Requeue, time_until};

/// The gateway ports that arrive on one node.
#[derive(Clone, Debug, Default)]
pub struct Arrivals {
    /// The ports that had their flows on the node at the previous update, if that is known.
    hosted: Option<BTreeSet<String>>,
    /// When each of the recent arrivals expires.
    recent: BTreeMap<String, Instant>,
}

impl Arrivals {
    /// Returns the new value of `status.lifecycle.announcements`.
    pub fn update(
        &mut self,
        cloud: &impl Cloud,
        node: &AssessedNode,
        id: &SystemId,
        now: Instant,
        requeue: &mut Requeue,
    ) -> Vec<Announcement> {
        let hosted = cloud.southbound(|index| index.ports_on(id) - index.installing_ports());
        let Ok(hosted) = hosted else {
            *self = Self::default();
            return Vec::new();
        };
        let previous = self.hosted.take().unwrap_or_else(|| hosted.clone());

        for port in hosted.difference(&previous) {
            if is_moved(cloud, node, id, port) {
                self.recent
                    .insert(port.clone(), now + ANNOUNCEMENT_LIFETIME);
            }
        }
        self.recent
            .retain(|port, expiry| now < *expiry && hosted.contains(port));
        self.hosted = Some(hosted);

        let last_expiry = self.recent.values().max();
        requeue.within(last_expiry.and_then(|expiry| time_until(*expiry, now)));

        let ports = self.recent.keys();
        let announcements = ports.filter_map(|port| read_announcements(cloud, port));
        announcements.flatten().take(MAX_ANNOUNCEMENTS).collect()
    }
}

/// Returns one for each segment of the port's network. The agent skips those that its node is not
/// connected to.
fn read_announcements(cloud: &impl Cloud, port: &str) -> Option<Vec<Announcement>> {
    let mac = cloud.southbound(|index| index.mac_of(port).cloned());
    let mac = mac.ok()??;
    let announcements = cloud.northbound(|index| {
        let topology = index.topology();
        let localnets = topology.routed(port).map(|localnet| Announcement {
            localnet_port: localnet.name.clone(),
            vlan: localnet.vlan.and_then(|vlan| vlan.try_into().ok()),
            mac: mac.clone(),
        });
        topology.is_announced(port).then(|| localnets.collect())
    });
    announcements.ok()?
}

/// Whether one of our moves has brought the port to the node. A new router needs no announcement,
/// and would cause a query for its network.
fn is_moved(cloud: &impl Cloud, node: &AssessedNode, id: &SystemId, port: &str) -> bool {
    let rows = cloud.northbound(|index| index.effective_rows(port));
    let rows = rows.unwrap_or_default();
    let is_returning = node.chassis_node.phase() == NodePhase::Returning;
    let is_candidate = rows.iter().any(|row| row.chassis == *id);
    is_candidate && (is_returning || rows.iter().any(|row| row.is_lowered()))
}
