//! Populates the OVN databases with test data.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::central::Central;
use crate::world::World;

impl Central {
    /// Creates the `Chassis`, `Encap` and `Chassis_Private` rows that ovn-controller would.
    pub fn seed_chassis(&self, names: &[&str]) {
        // The Southbound schema requires unique tunnel addresses.
        static NEXT_ADDRESS: AtomicUsize = AtomicUsize::new(0);

        for name in names {
            let number = NEXT_ADDRESS.fetch_add(1, Ordering::Relaxed);
            let address = format!("198.18.{}.{}", number / 250, number % 250 + 1);
            let add_chassis = ["chassis-add", name, "geneve", &address];
            let add_private = ["--", "create", "chassis_private", &format!("name={name}")];
            self.sbctl(&[add_chassis, add_private].concat());
        }
    }

    /// Creates the gateway ports `ROUTER-p0` and so on, each with one `Gateway_Chassis` row per
    /// `(chassis, priority)`. The first belongs to `router`, and each other to a router of its own.
    pub fn seed_gateway_ports(&self, router: &str, ports: usize, gateways: &[(&str, u32)]) {
        let mut commands = Vec::new();
        for index in 0..ports {
            let port = format!("{router}-p{index}");
            let router = match index {
                0 => router.to_owned(),
                _ => format!("{router}-r{index}"),
            };
            commands.push(format!("--may-exist lr-add {router}"));
            let high = index / 250;
            let low = index % 250;
            commands.push(format!(
                "lrp-add {router} {port} 02:00:00:00:{high:02x}:{low:02x} 10.{high}.{low}.1/24"
            ));
            for (chassis, priority) in gateways {
                commands.push(format!(
                    "lrp-set-gateway-chassis {port} {chassis} {priority}"
                ));
            }
        }
        self.nbctl_transaction(&commands);
    }

    /// Creates an HA chassis group of `(chassis, priority)` members, and a port of `router` that
    /// uses it.
    pub fn seed_ha_group(&self, router: &str, group: &str, members: &[(&str, u32)]) {
        let mut commands = vec![format!("ha-chassis-group-add {group}")];
        for (chassis, priority) in members {
            commands.push(format!(
                "ha-chassis-group-add-chassis {group} {chassis} {priority}"
            ));
        }
        self.nbctl_transaction(&commands);

        let uuid = self.nbctl_transaction(&[format!(
            "--bare --no-headings --columns=_uuid find ha_chassis_group name={group}"
        )]);
        self.nbctl_transaction(&[
            format!("--may-exist lr-add {router}"),
            format!("lrp-add {router} {group}-port 02:00:00:01:00:01 172.16.0.1/24"),
            format!("set logical_router_port {group}-port ha_chassis_group={uuid}"),
        ]);
    }

    /// Runs `ovn-nbctl` commands in one transaction. Arguments are split at whitespace.
    fn nbctl_transaction(&self, commands: &[String]) -> String {
        let command_line = commands.join(" -- ");
        self.nbctl(&Vec::from_iter(command_line.split_whitespace()))
    }
}

impl World {
    /// See [`Central::seed_gateway_ports`].
    pub fn seed_gateway_ports(&self, router: &str, ports: usize, gateways: &[(&str, u32)]) {
        self.central.seed_gateway_ports(router, ports, gateways);
    }

    /// See [`Central::seed_ha_group`].
    pub fn seed_ha_group(&self, router: &str, group: &str, members: &[(&str, u32)]) {
        self.central.seed_ha_group(router, group, members);
    }
}
