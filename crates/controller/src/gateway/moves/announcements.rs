//! Chooses the MAC addresses that a gateway announces after their ports have moved to it. Pure.
//!
//! Inbound traffic, and that of VLAN tenant networks, goes to the old gateway until the physical
//! switches see a frame from the new one. OVN sends its first gratuitous ARP only a second after
//! the claim (`controller/garp_rarp.c`). It sends the flows of a port to the switch before it commits
//! the claim, so there is no need to wait for `Port_Binding.up`, which can take seconds longer.
//!
//! This runs in the reconciler of the gateway that gets the ports, whoever has moved them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_api::{ANNOUNCEMENT_LIFETIME, Announcement, MAX_ANNOUNCEMENTS};

use crate::gateway::cloud::Cloud;
use crate::gateway::wait::{Requeue, time_until};

/// The gateway ports that arrive on one node.
#[derive(Clone, Debug, Default)]
pub struct Arrivals {
    /// The ports that were bound to the node at the previous update, if that is known.
    hosted: Option<BTreeSet<String>>,
    /// When each of the recent arrivals expires.
    recent: BTreeMap<String, Instant>,
}

impl Arrivals {
    /// Returns the new value of `status.lifecycle.announcements`.
    pub fn update(
        &mut self,
        cloud: &impl Cloud,
        id: &SystemId,
        now: Instant,
        requeue: &mut Requeue,
    ) -> Vec<Announcement> {
        let _ = cloud.southbound(|index| self.record(index.ports_on(id), now));
        self.recent.retain(|_, expiry| now < *expiry);

        let last_expiry = self.recent.values().max();
        requeue.within(last_expiry.and_then(|expiry| time_until(*expiry, now)));

        let ports = self.recent.keys();
        let announcements = ports.filter_map(|port| read_announcements(cloud, port));
        announcements.flatten().take(MAX_ANNOUNCEMENTS).collect()
    }

    fn record(&mut self, hosted: &BTreeSet<String>, now: Instant) {
        let previous = self.hosted.get_or_insert_with(|| hosted.clone());
        if previous == hosted {
            return;
        }
        let arrivals = hosted.difference(previous).cloned();
        self.recent
            .extend(arrivals.map(|port| (port, now + ANNOUNCEMENT_LIFETIME)));
        self.recent.retain(|port, _| hosted.contains(port));
        previous.clone_from(hosted);
    }
}

/// Returns one for each address and each segment of its network. The agent skips those that its node
/// is not connected to.
fn read_announcements(cloud: &impl Cloud, port: &str) -> Option<Vec<Announcement>> {
    let announcements = cloud.northbound(|index| {
        let addresses = index.addresses(port).map(|(mac, localnet)| Announcement {
            localnet_port: localnet.name.clone(),
            vlan: localnet.vlan.and_then(|vlan| vlan.try_into().ok()),
            mac: mac.clone(),
        });
        addresses.collect()
    });
    announcements.ok()
}
