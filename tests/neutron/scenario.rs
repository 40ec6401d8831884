//! Three gateways, the controller, and a Neutron that has scheduled some routers onto them.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use serde_json::json;
use test_support::central::Topology;
use test_support::poll_until;
use test_support::world::{DEFAULT_TIMEOUT, World};

use crate::fake_chassis::{self, TaskGuard};
use crate::server::Neutron;

pub const NODES: [&str; 3] = ["neutron-a", "neutron-b", "neutron-c"];
pub const ROUTERS: usize = 4;

// `world` is declared last, so that it is dropped after everything that uses its databases.
pub struct Scenario {
    pub neutron: Neutron,
    pub external_network: String,
    pub routers: Vec<String>,
    /// The system-id of each of [`NODES`].
    pub system_ids: [String; 3],
    pub registrations: [Option<TaskGuard>; 3],
    pub port_binder: Option<TaskGuard>,
    pub world: World,
}

impl Scenario {
    pub fn start() -> Self {
        let mut world = World::new("neutron", Topology::default());
        world.create_chassis(json!({
            "bridgeMappings": [{"physicalNetwork": "physnet1", "bridge": "br-ex"}],
        }));
        for node in NODES {
            world.add_node(node, true, true);
            let mappings = ("ovn-bridge-mappings", "physnet1:br-ex");
            world.node(node).set_external_ids(&[mappings]);
        }
        world.start_controller(&[], &[]);
        for node in NODES {
            world.start_agent(node);
        }
        for node in NODES {
            world.wait_applied(node);
        }

        let system_ids = NODES.map(|node| world.recorded_system_id(node));
        let registrations =
            NODES.map(|node| Some(fake_chassis::register(&world, world.node(node))));
        let port_binder = Some(fake_chassis::bind_gateway_ports(&world));

        let neutron = Neutron::start(world.dir.join("neutron"), &world.central);
        let external_network = neutron.create_external_network();
        let routers = (0..ROUTERS)
            .map(|index| neutron.create_router(&format!("router{index}"), &external_network))
            .collect();

        let scenario = Self {
            neutron,
            external_network,
            routers,
            system_ids,
            registrations,
            port_binder,
            world,
        };
        scenario.wait_for_row_counts([ROUTERS; 3]);
        scenario
    }

    /// Returns the number of gateway rows per chassis name.
    pub fn row_counts(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for name in self.world.central.gateway_rows() {
            *counts.entry(name).or_default() += 1;
        }
        counts
    }

    /// Converts one count per node to the format of [`Self::row_counts`].
    pub fn counts_by_chassis(&self, counts: [usize; 3]) -> BTreeMap<String, usize> {
        let system_ids = self.system_ids.iter().cloned();
        system_ids
            .zip(counts)
            .filter(|(_, count)| *count > 0)
            .collect()
    }

    #[track_caller]
    pub fn wait_for_row_counts(&self, counts: [usize; 3]) {
        let expected = self.counts_by_chassis(counts);
        wait_for_value("the row counts", DEFAULT_TIMEOUT * 2, &expected, || {
            self.row_counts()
        });
    }
}

#[track_caller]
pub fn wait_for_value<T: PartialEq + Debug>(
    description: &str,
    timeout: Duration,
    expected: &T,
    read: impl Fn() -> T,
) {
    poll_until(description, timeout, || {
        let actual = read();
        if actual == *expected {
            Ok(())
        } else {
            Err(format!("expected {expected:#?}, found {actual:#?}"))
        }
    });
}
