//! Restarts, drains, restores and removes gateways while Neutron schedules routers onto them.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true};

use crate::scenario::{NODES, ROUTERS, Scenario, wait_for_value};
use crate::{fake_chassis, transactions};

/// Three times as long as Neutron takes to react to a Southbound event.
const SETTLE_PERIOD: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The steps share one test because Neutron is slow to start.
#[test]
#[ignore = "needs Neutron; run by `make test-neutron`"]
fn gateway_lifecycle() {
    let mut scenario = Scenario::start();
    let baseline = scenario.neutron.inconsistencies();

    scenario.rollout_during_neutron_restart();
    assert_eq!(scenario.neutron.inconsistencies(), baseline);
    scenario.rollout_while_gateway_joins();
    scenario.drain_during_neutron_restart();
    scenario.recreated_rows_are_removed();
    scenario.restore_gateway();
    scenario.remove_node();

    let inconsistencies = &scenario.neutron.inconsistencies() - &baseline;
    assert!(inconsistencies.is_empty(), "{inconsistencies:#?}");

    let managed_chassis = scenario.system_ids.iter().cloned().collect();
    let audit = transactions::audit(&scenario.world.dir.join("nb0.db"), &managed_chassis);
    assert!(audit.transactions > 0, "no transaction has our comment");
    assert!(audit.violations.is_empty(), "{:#?}", audit.violations);
}

impl Scenario {
    /// Neutron schedules new routers while the gateway's ports are moving away.
    fn rollout_during_neutron_restart(&mut self) {
        let rows_before = self.gateway_rows();
        let ports_before = self.bound_ports(2);

        let router = self.roll_out(2, |scenario| {
            scenario.neutron.restart_api();
            let router = scenario.create_router("during-rollout");
            let temporary = scenario.create_router("temporary");
            scenario.neutron.delete_router(&temporary);
            router
        });
        poll_until("the ports to move back", DEFAULT_TIMEOUT, || {
            let ports = self.bound_ports(2);
            if ports_before.is_subset(&ports) {
                Ok(())
            } else {
                Err(format!("{ports:?}, previously {ports_before:?}"))
            }
        });

        self.neutron.delete_router(&router);
        wait_for_value(
            "the original priorities",
            DEFAULT_TIMEOUT,
            &rows_before,
            || self.gateway_rows(),
        );
    }

    /// Neutron renumbers all priorities when a gateway joins. The controller must not undo that.
    fn rollout_while_gateway_joins(&mut self) {
        let renumbered = self.roll_out(0, |scenario| {
            let central = &scenario.world.central;
            central.seed_chassis(&["joined"]);
            central.sbctl(&[
                "set",
                "chassis",
                "joined",
                "other_config:ovn-cms-options=enable-chassis-as-gw",
                "other_config:ovn-bridge-mappings=\"physnet1:br-ex\"",
            ]);
            poll_until_true("the new gateway to be scheduled", DEFAULT_TIMEOUT, || {
                scenario.row_counts().get("joined") == Some(&ROUTERS)
            });
            scenario.gateway_rows_except(0)
        });
        assert_eq!(self.gateway_rows_except(0), renumbered);

        self.world.central.sbctl(&["chassis-del", "joined"]);
        self.wait_for_row_counts([ROUTERS; 3]);
    }

    fn drain_during_neutron_restart(&mut self) {
        self.world.label(NODES[0], &[(GATEWAY_LABEL, None)]);
        self.neutron.restart_api();
        self.neutron.delete_router(&self.routers.remove(0));
        self.routers.push(self.create_router("during-drain"));

        self.world.wait_evacuated(NODES[0]);
        self.world.wait_job("evacuate", NODES[0], "Complete");
        self.wait_for_row_counts([0, ROUTERS, ROUTERS]);

        self.routers.push(self.create_router("after-drain"));
        self.wait_for_row_counts([0, ROUTERS + 1, ROUTERS + 1]);
        self.assert_stays_unscheduled(0);
    }

    fn recreated_rows_are_removed(&self) {
        let central = &self.world.central;
        let system_id = &self.system_ids[0];
        let groups = central.nbctl(&["--bare", "--columns=name", "list", "ha_chassis_group"]);
        let group = groups
            .split_whitespace()
            .find(|name| name.contains("neutron"))
            .expect("Neutron created no HA chassis group");

        for _ in 0..3 {
            central.nbctl(&["ha-chassis-group-add-chassis", group, system_id, "1"]);
            poll_until_true("the row to be removed", DEFAULT_TIMEOUT, || {
                !self.row_counts().contains_key(system_id)
            });
        }

        poll_until("the node to report the removals", DEFAULT_TIMEOUT, || {
            let message =
                self.world.node_status(NODES[0]).unwrap_or_default()["message"].to_string();
            if message.contains("recreated gateway rows were removed") {
                Ok(())
            } else {
                Err(message)
            }
        });
    }

    /// Neutron schedules the gateway again, and the controller must leave the new rows alone.
    fn restore_gateway(&self) {
        self.world.label(NODES[0], &[(GATEWAY_LABEL, Some("true"))]);
        self.world.wait_gateway(NODES[0]);

        let counts = [self.routers.len(); 3];
        self.wait_for_row_counts(counts);
        thread::sleep(SETTLE_PERIOD);
        assert_eq!(self.row_counts(), self.counts_by_chassis(counts));
    }

    fn remove_node(&mut self) {
        let node = NODES[1];
        self.world
            .label_confirmed(node, &[(GATEWAY_LABEL, None), (CHASSIS_LABEL, None)]);
        self.neutron.delete_router(&self.routers.remove(0));
        wait_for_value(
            "the owner label to be removed",
            DEFAULT_TIMEOUT,
            &None,
            || self.world.owner_label(node),
        );

        // ovn-controller exits with its pod, before the chassis is deleted.
        self.registrations[1] = None;
        self.world.wait_job("chassis-del", node, "Complete");
        self.world.wait_removed(node);

        self.wait_for_row_counts([self.routers.len(), 0, self.routers.len()]);
        self.assert_stays_unscheduled(1);
        let chassis = self.world.central.chassis_names();
        assert!(!chassis.contains(&self.system_ids[1]), "{chassis:?}");
    }

    /// Stops the switch of an active gateway, and calls `during_restart` while the priority of its
    /// first port is lowered but the port has not moved yet.
    ///
    /// No switch runs here, so the test reports on behalf of the agent and its preStop hook.
    fn roll_out<T>(&mut self, index: usize, during_restart: impl FnOnce(&mut Self) -> T) -> T {
        let node = NODES[index];
        assert!(!self.bound_ports(index).is_empty(), "{node} is not active");
        let may_stop = |world: &World| {
            let status = world.chassis_node(node).unwrap()["status"].take();
            status["lifecycle"]["stopResponse"]["allowed"] == true
        };

        // The restart cannot complete while nothing rebinds the ports.
        self.port_binder = None;
        self.world.make_healthy(node);
        let request = json!({"stopRequest": {"id": 1, "generation": 1}});
        self.world.merge_node_status(node, request);

        self.wait_for_lowered_priorities(index);
        let result = during_restart(self);
        self.wait_for_lowered_priorities(index);
        assert!(!may_stop(&self.world));

        self.port_binder = Some(fake_chassis::bind_gateway_ports(&self.world));
        poll_until_true("the hook to end", DEFAULT_TIMEOUT, || may_stop(&self.world));
        assert_eq!(self.bound_ports(index), BTreeSet::new());

        self.world
            .merge_node_status(node, json!({"stopRequest": null}));
        poll_until("the ports to return", DEFAULT_TIMEOUT, || {
            let mut rows = self.gateway_rows().into_iter();
            rows.find(|row| row.contains("ovn-chassis"))
                .map_or(Ok(()), Err)
        });

        self.world.start_agent(node);
        result
    }

    fn create_router(&self, name: &str) -> String {
        self.neutron.create_router(name, &self.external_network)
    }

    /// Returns every `Gateway_Chassis` and `HA_Chassis` row as a line of CSV.
    fn gateway_rows(&self) -> BTreeSet<String> {
        let mut rows = BTreeSet::new();
        for table in ["gateway_chassis", "ha_chassis"] {
            let csv = self.world.central.nbctl(&[
                "--format=csv",
                "--data=bare",
                "--no-headings",
                "--columns=_uuid,chassis_name,priority,external_ids",
                "list",
                table,
            ]);
            rows.extend(csv.lines().map(str::to_owned));
        }
        rows
    }

    fn gateway_rows_except(&self, index: usize) -> BTreeSet<String> {
        let mut rows = self.gateway_rows();
        rows.retain(|row| !row.contains(&self.system_ids[index]));
        rows
    }

    /// Returns the gateway ports that are bound to a node.
    fn bound_ports(&self, index: usize) -> BTreeSet<String> {
        let chassis = fake_chassis::chassis_uuid(&self.world, &self.system_ids[index]);
        let ports = self.world.central.sbctl(&[
            "--bare",
            "--columns=logical_port",
            "find",
            "port_binding",
            "type=chassisredirect",
            &format!("chassis={chassis}"),
        ]);
        ports.split_whitespace().map(str::to_owned).collect()
    }

    #[track_caller]
    fn wait_for_lowered_priorities(&self, index: usize) {
        let system_id = &self.system_ids[index];
        let lowered = format!("{system_id},0,");
        poll_until_true("the first batch", DEFAULT_TIMEOUT, || {
            let rows = self.gateway_rows();
            rows.iter()
                .any(|row| row.contains(&lowered) && row.contains("ovn-chassis-priority"))
        });
    }

    /// Asserts that no gateway row refers to the node for [`SETTLE_PERIOD`].
    #[track_caller]
    fn assert_stays_unscheduled(&self, index: usize) {
        let start = Instant::now();
        while start.elapsed() < SETTLE_PERIOD {
            let counts = self.row_counts();
            assert!(
                !counts.contains_key(&self.system_ids[index]),
                "a row of {} was recreated: {counts:?}",
                NODES[index]
            );
            thread::sleep(POLL_INTERVAL);
        }
    }
}
