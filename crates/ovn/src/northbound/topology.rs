//! Which router each port belongs to, and which physical networks it is connected to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ovn_chassis_api::links::{Links, linked, set_entry, set_link};
use ovn_chassis_ovsdb::{Change, Row, Uuid, ValueError};

/// The tables whose rows own ports.
pub(super) const DATAPATH_TABLES: [&str; 2] = ["Logical_Router", "Logical_Switch"];

/// A logical switch port of type `localnet`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Localnet {
    pub name: String,
    /// `options:network_name`.
    pub network: String,
    /// The VLAN ID, or `None` for a flat network.
    pub vlan: Option<i64>,
}

/// A logical switch port of type `router`.
#[derive(Debug, Clone)]
struct Attachment {
    port: Uuid,
    /// It has `options:disable_garp_rarp`.
    is_silent: bool,
}

/// A router of Neutron.
#[derive(Debug, Clone)]
struct Router {
    id: String,
    ports: Vec<Uuid>,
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
    /// The routers that have `options:disable_garp_rarp`.
    silent_routers: BTreeSet<Uuid>,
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
        match change.new.as_deref().is_some_and(is_silent) {
            true => self.silent_routers.insert(change.uuid),
            false => self.silent_routers.remove(&change.uuid),
        };

        if let Some(old) = self.routers.remove(&change.uuid) {
            set_link(&mut self.routers_by_id, old.id, change.uuid, false);
        }
        let name = change.new.as_ref().and_then(|row| row.text("name").ok());
        if let Some(id) = name.and_then(|name| name.strip_prefix("neutron-")) {
            set_link(&mut self.routers_by_id, id.to_owned(), change.uuid, true);
            let router = Router {
                id: id.to_owned(),
                ports: ports.into_iter().collect(),
            };
            self.routers.insert(change.uuid, router);
        }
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
            let is_silent = is_silent(row);
            let attachment = Attachment { port, is_silent };
            set_entry(&mut self.attachments, name.to_owned(), attachment, present);
        }
        Ok(Some(name))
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
        Some(&self.routers.get(&router)?.id)
    }

    /// The ports of a router of Neutron.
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

    /// Whether the addresses of a router port may be announced.
    pub(super) fn is_announced(&self, port: Uuid, name: &str) -> bool {
        let router = self.owner_of(port);
        self.attachments
            .get(name)
            .is_some_and(|peer| !peer.is_silent)
            && router.is_none_or(|router| !self.silent_routers.contains(&router))
    }
}

fn is_silent(row: &Row) -> bool {
    matches!(
        row.map_entry("options", "disable_garp_rarp"),
        Ok(Some("true"))
    )
}
