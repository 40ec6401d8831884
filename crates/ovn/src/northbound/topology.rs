//! Which router each port belongs to, and which physical networks it is connected to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ovn_chassis_api::links::{Links, linked, set_entry, set_link};
use ovn_chassis_ovsdb::{Change, Row, Uuid, ValueError};

/// The tables whose rows own ports.
pub(super) const DATAPATH_TABLES: [&str; 2] = ["Logical_Router", "Logical_Switch"];

/// The option of a router port that only the chassis of the router's gateway port serves. Neutron
/// sets it on VLAN and flat tenant networks, unless floating IPs are distributed.
pub(super) const FOLLOWS_GATEWAY: &str = "reside-on-redirect-chassis";
const IS_SILENT: &str = "disable_garp_rarp";

/// A logical switch port of type `localnet`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Localnet {
    pub name: String,
    /// `options:network_name`.
    pub network: String,
    /// The VLAN ID, or `None` for a flat network.
    pub vlan: Option<i64>,
}

/// The MAC address of a router port on one segment of its network.
#[derive(Debug)]
pub struct Address<'a> {
    pub mac: &'a str,
    pub localnet: &'a Localnet,
    /// Otherwise the port only follows the router's gateway port.
    pub is_gateway: bool,
}

/// A logical switch port of type `router`.
#[derive(Debug, Clone)]
struct Attachment {
    port: Uuid,
    /// It has `options:disable_garp_rarp`.
    is_silent: bool,
}

#[derive(Debug, Clone)]
struct Router {
    /// Its ID in Neutron.
    id: Option<String>,
    ports: Vec<Uuid>,
    /// It has `options:disable_garp_rarp`.
    is_silent: bool,
}

#[derive(Debug, Clone)]
struct RouterPort {
    name: String,
    mac: String,
    /// Otherwise it has [`FOLLOWS_GATEWAY`].
    is_gateway: bool,
}

#[derive(Debug, Default)]
pub struct Topology {
    /// The switch or router of each port.
    owners: BTreeMap<Uuid, Uuid>,
    localnets: BTreeMap<Uuid, Arc<Localnet>>,
    localnets_by_switch: Links<Uuid, Uuid>,
    /// By the name of the connected router port.
    attachments: BTreeMap<String, Attachment>,
    routers: BTreeMap<Uuid, Router>,
    routers_by_id: Links<String, Uuid>,
    router_ports: BTreeMap<Uuid, RouterPort>,
}

impl Topology {
    /// Applies the change of a switch or router. Only the ports that have come or gone are updated,
    /// because a provider network can have thousands.
    pub(super) fn update_datapath(&mut self, change: &Change) {
        let [old, new] = [&change.old, &change.new].map(|row| {
            let ports = row.as_ref().and_then(|row| row.uuids("ports").ok());
            BTreeSet::from_iter(ports.unwrap_or_default())
        });
        for port in old.symmetric_difference(&new) {
            self.set_owner(*port, change.uuid, new.contains(port));
        }

        if &*change.table == "Logical_Router" {
            self.update_router(change, new);
        }
    }

    fn update_router(&mut self, change: &Change, ports: BTreeSet<Uuid>) {
        if let Some(id) = self.routers.remove(&change.uuid).and_then(|old| old.id) {
            set_link(&mut self.routers_by_id, id, change.uuid, false);
        }
        let Some(row) = &change.new else {
            return;
        };
        let name = row.text("name").unwrap_or_default();
        let router = Router {
            id: name.strip_prefix("neutron-").map(str::to_owned),
            ports: ports.into_iter().collect(),
            is_silent: has_option(row, IS_SILENT),
        };
        if let Some(id) = &router.id {
            set_link(&mut self.routers_by_id, id.clone(), change.uuid, true);
        }
        self.routers.insert(change.uuid, router);
    }

    fn set_owner(&mut self, port: Uuid, owner: Uuid, present: bool) {
        if self.localnets.contains_key(&port) {
            set_link(&mut self.localnets_by_switch, owner, port, present);
        }
        // A port that moves may have been added to its new owner already.
        if present || self.owner_of(port) == Some(owner) {
            set_entry(&mut self.owners, port, owner, present);
        }
    }

    /// Adds or removes a port of type `localnet`.
    pub(super) fn set_localnet(
        &mut self,
        uuid: Uuid,
        row: &Row,
        present: bool,
    ) -> Result<(), ValueError> {
        let Some(network) = row.map_entry("options", "network_name")? else {
            return Ok(());
        };
        let localnet = Localnet {
            name: row.text("name")?.to_owned(),
            network: network.to_owned(),
            vlan: row.optional_integer("tag")?,
        };
        set_entry(&mut self.localnets, uuid, Arc::new(localnet), present);
        if let Some(switch) = self.owner_of(uuid) {
            set_link(&mut self.localnets_by_switch, switch, uuid, present);
        }
        Ok(())
    }

    /// Adds or removes a port of type `router`. Returns the name of the connected router port.
    pub(super) fn set_attachment<'a>(
        &mut self,
        port: Uuid,
        row: &'a Row,
        present: bool,
    ) -> Result<Option<&'a str>, ValueError> {
        let Some(name) = row.map_entry("options", "router-port")? else {
            return Ok(None);
        };
        // The port that replaces this one may have been added already.
        let is_current = |known: &Attachment| known.port == port;
        if present || self.attachments.get(name).is_some_and(is_current) {
            let is_silent = has_option(row, IS_SILENT);
            let attachment = Attachment { port, is_silent };
            set_entry(&mut self.attachments, name.to_owned(), attachment, present);
        }
        Ok(Some(name))
    }

    /// Adds or removes a gateway port, or one that follows it. Returns whether it is the former.
    pub(super) fn set_router_port(
        &mut self,
        uuid: Uuid,
        row: &Row,
        present: bool,
    ) -> Result<bool, ValueError> {
        let is_gateway = !row.uuids("gateway_chassis")?.is_empty()
            || row.optional_uuid("ha_chassis_group")?.is_some();
        let port = RouterPort {
            name: row.text("name")?.to_owned(),
            mac: row.text("mac")?.to_owned(),
            is_gateway,
        };
        set_entry(&mut self.router_ports, uuid, port, present);
        Ok(is_gateway)
    }

    /// The switch or router of a port.
    pub(super) fn owner_of(&self, port: Uuid) -> Option<Uuid> {
        self.owners.get(&port).copied()
    }

    /// The router that has this ID in Neutron.
    pub(super) fn find_router(&self, id: &str) -> Option<Uuid> {
        linked(&self.routers_by_id, id).next().copied()
    }

    /// Neutron's ID of a router.
    pub(super) fn router_id(&self, router: Uuid) -> Option<&String> {
        self.routers.get(&router)?.id.as_ref()
    }

    /// The ports of a router.
    pub(super) fn ports_of_router(&self, router: Uuid) -> &[Uuid] {
        self.routers.get(&router).map_or(&[], |known| &known.ports)
    }

    /// The `localnet` ports on the switch of a switch port. A routed provider network has one for
    /// each segment.
    pub(super) fn switched(&self, port: Uuid) -> impl Iterator<Item = &Arc<Localnet>> {
        let switch = self.owners.get(&port).into_iter();
        let ports = switch.flat_map(|switch| linked(&self.localnets_by_switch, switch));
        ports.filter_map(|port| self.localnets.get(port))
    }

    /// The `localnet` ports on the switch that the named router port is connected to.
    pub fn routed(&self, port: &str) -> impl Iterator<Item = &Arc<Localnet>> {
        let attachment = self.attachments.get(port).into_iter();
        attachment.flat_map(|attachment| self.switched(attachment.port))
    }

    /// The names of the router ports that are connected to a switch.
    pub fn router_ports(&self) -> impl Iterator<Item = &String> {
        self.attachments.keys()
    }

    /// The MAC addresses that move with a router's gateway port, on each segment of their networks.
    /// A router and a switch port can each decline to have them announced.
    pub(super) fn addresses(&self, gateway_port: Uuid) -> impl Iterator<Item = Address<'_>> {
        let router = self.owner_of(gateway_port);
        let router = router.and_then(|router| self.routers.get(&router));
        let is_silent = router.is_some_and(|router| router.is_silent);
        let others = (router.into_iter().flat_map(|router| &router.ports))
            .filter(move |port| **port != gateway_port)
            .filter_map(|port| self.router_ports.get(port));
        // OVN ignores the option on a router with several gateway ports.
        let is_followed = !others.clone().any(|port| port.is_gateway);
        let followers = others.filter(move |_| is_followed);

        let ports = self.router_ports.get(&gateway_port).into_iter();
        ports.chain(followers).flat_map(move |port| {
            let peer = self.attachments.get(&port.name);
            let peer = peer.filter(|peer| !is_silent && !peer.is_silent);
            let localnets = peer.into_iter().flat_map(|peer| self.switched(peer.port));
            localnets.map(|localnet| Address {
                mac: &port.mac,
                localnet,
                is_gateway: port.is_gateway,
            })
        })
    }
}

fn has_option(row: &Row, name: &str) -> bool {
    matches!(row.map_entry("options", name), Ok(Some("true")))
}
