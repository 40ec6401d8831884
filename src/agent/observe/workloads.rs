//! Finds the virtual machines and host services among the node's interfaces.

use std::collections::BTreeSet;

use ovn_chassis_ovsdb::{Row, ValueError};

use crate::ovs::datapath::INTEGRATION_BRIDGE;

/// The CRD's limit for a list in the status.
const MAX_REPORTED_PORTS: usize = 64;

/// What the CMS has plugged into this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Workloads {
    /// Number of virtual machines.
    pub count: i32,
    /// Ports of virtual machines, sorted by name and truncated.
    pub ports: Vec<String>,
    /// Ports of services on the host, sorted by name and truncated.
    pub internal_ports: Vec<String>,
    /// The largest MTU of a port of either kind.
    pub mtu: Option<i64>,
    /// The largest MTU of a device through which a physical network may be reached.
    pub physical_mtu: Option<i64>,
}

impl Workloads {
    /// Reads rows of the `Interface` table. Ports without `attached-mac`, such as those of the
    /// metadata agent, are not workloads.
    pub fn parse<'a>(interfaces: impl Iterator<Item = &'a Row>) -> Result<Self, ValueError> {
        let mut workloads = Self::default();
        let mut machines = BTreeSet::new();
        for row in interfaces {
            let name = row.text("name")?;
            let kind = row.text("type")?;
            let mtu = row.optional_integer("mtu")?;

            if row.map_entry("external_ids", "iface-id")?.is_none() {
                // `ovs-vswitchd` gives the integration bridge itself the smallest MTU of its ports.
                if name != INTEGRATION_BRIDGE && !matches!(kind, "patch" | "geneve" | "vxlan") {
                    workloads.physical_mtu = workloads.physical_mtu.max(mtu);
                }
                continue;
            }
            if row.map_entry("external_ids", "attached-mac")?.is_none() {
                continue;
            }

            workloads.mtu = workloads.mtu.max(mtu);
            if kind == "internal" {
                workloads.internal_ports.push(name.to_owned());
            } else {
                workloads.ports.push(name.to_owned());
                machines.insert(machine_id(row)?.unwrap_or(name));
            }
        }

        workloads.count = machines.len().try_into().unwrap_or(i32::MAX);
        for names in [&mut workloads.ports, &mut workloads.internal_ports] {
            names.sort();
            names.truncate(MAX_REPORTED_PORTS);
        }
        Ok(workloads)
    }
}

/// The virtual machine of an interface: os-vif sets `vm-uuid`, libvirt `vm-id`.
fn machine_id(interface: &Row) -> Result<Option<&str>, ValueError> {
    let from_os_vif = interface.map_entry("external_ids", "vm-uuid")?;
    Ok(from_os_vif.or(interface.map_entry("external_ids", "vm-id")?))
}
