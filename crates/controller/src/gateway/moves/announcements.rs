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
use ovn_chassis_ovn::northbound::{Address, GatewayIndex};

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

        let own = cloud.southbound(|index| Some(index.registered(id)?.networks_with_mac.clone()));
        let announcements = own.ok().flatten().and_then(|own| {
            let read = |index: &GatewayIndex| {
                select(
                    self.recent.keys().flat_map(|port| index.addresses(port)),
                    &own,
                )
            };
            cloud.northbound(read).ok()
        });
        announcements.unwrap_or_default()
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
///
/// Where the gateway sends from a MAC address of its own, the switches never learn that of a tenant
/// network's router port. If they did, OVN could not correct it after the next move.
fn select<'a>(
    addresses: impl Iterator<Item = Address<'a>>,
    networks_with_mac: &BTreeSet<String>,
) -> Vec<Announcement> {
    let (gateways, mut others): (Vec<_>, Vec<_>) = addresses.partition(|a| a.is_gateway);
    others.retain(|address| !networks_with_mac.contains(&address.localnet.network));

    let addresses = gateways.into_iter().chain(others).take(MAX_ANNOUNCEMENTS);
    let announcements = addresses.map(|Address { mac, localnet, .. }| Announcement {
        localnet_port: localnet.name.clone(),
        vlan: localnet.vlan.and_then(|vlan| vlan.try_into().ok()),
        mac: mac.to_owned(),
    });
    announcements.collect()
}

#[cfg(test)]
mod tests {
    use ovn_chassis_ovn::northbound::Localnet;

    use super::*;

    /// Returns the announced addresses of routers that have one VLAN tenant network each.
    fn announce(routers: usize, network_with_mac: &str) -> Vec<String> {
        let localnet = Localnet {
            network: "physnet1".to_owned(),
            ..Localnet::default()
        };
        let ports = std::iter::repeat_n([("external", true), ("tenant", false)], routers);
        let addresses = ports.flatten().map(|(mac, is_gateway)| Address {
            mac,
            localnet: &localnet,
            is_gateway,
        });
        let selected = select(addresses, &[network_with_mac.to_owned()].into());
        Vec::from_iter(selected.into_iter().map(|announcement| announcement.mac))
    }

    #[test]
    fn address_that_a_chassis_mac_replaces_is_not_announced() {
        assert_eq!(announce(1, "physnet1"), ["external"]);
        assert_eq!(announce(1, "physnet2"), ["external", "tenant"]);
    }

    #[test]
    fn tenant_networks_displace_no_gateway_port() {
        let announced = announce(MAX_ANNOUNCEMENTS, "physnet2");
        assert_eq!(announced, ["external"; MAX_ANNOUNCEMENTS]);
    }
}
