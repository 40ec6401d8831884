//! Applying the spec to the local database and reporting the result.

use std::process::Command;

use serde_json::{Value, json};

use super::fixture::{applied_node, empty_node};
use crate::fixture::{Fixture, NODE, lock_host_addresses};
use test_support::daemon::run;
use test_support::monitor::RowMonitor;
use test_support::poll_until;
use test_support::world::DEFAULT_TIMEOUT;

#[test]
fn waits_for_system_id() {
    let mut fixture = empty_node("agent-brown");

    fixture.set_external_ids(&[
        "system-id=brownfield",
        "ovn-cms-options=\"enable-chassis-as-gw,az=1\"",
    ]);
    let before = fixture.external_ids();

    fixture.patch_spec(json!({}));
    fixture.world.start_agent(NODE);
    fixture.wait_condition("Applied", "False/WaitingForSystemID");
    let observed = fixture.chassis_node()["status"]["observed"].clone();
    assert_eq!(
        observed,
        json!({
            "systemID": "brownfield",
            "gatewayFlag": true,
            "cmsOptions": "enable-chassis-as-gw,az=1",
        })
    );
    assert_eq!(fixture.external_ids(), before);

    // The existing gateway flag is kept until the node has had the gateway label.
    fixture.patch_spec(json!({"systemID": "brownfield"}));
    fixture.wait_applied();
    assert_eq!(
        fixture.external_ids()["ovn-cms-options"],
        "enable-chassis-as-gw,az=1"
    );
    fixture.wait_condition("Applied", "True/GatewayFlagKept");

    fixture.patch_spec(json!({"gatewayFlag": true}));
    fixture.wait_applied();

    fixture.patch_spec(json!({"gatewayFlag": false}));
    fixture.wait_applied();
    assert_eq!(fixture.external_ids()["ovn-cms-options"], "az=1");
}

fn count_writes(monitor: &RowMonitor) -> usize {
    monitor
        .changes()
        .iter()
        .filter(|change| change.action == "new")
        .count()
}

#[test]
fn writes_only_managed_keys() {
    let mut fixture = empty_node("agent-keys");
    let foreign = [
        "ovn-bridge=br-int",
        "note=\"two words, and a \\\"quote\\\"\"",
        "ovn-cms-options=\"b=2, a=1\"",
    ];

    fixture.set_external_ids(&foreign);
    let before = fixture.external_ids();
    let socket = fixture.world.node(NODE).ovs_rundir.join("db.sock");
    let monitor = RowMonitor::start(&socket, "Open_vSwitch", "Open_vSwitch", "external_ids");
    let mapping = json!([{"physicalNetwork": "physnet1", "bridge": "br-ex"}]);

    fixture.patch_spec(json!({"systemID": "id-a", "gatewayFlag": true, "bridgeMappings": mapping}));
    fixture.world.start_agent(NODE);
    fixture.wait_applied();
    let after = fixture.external_ids();
    let ours: Vec<&String> = after
        .keys()
        .filter(|key| !before.contains_key(*key))
        .collect();
    let expected = [
        "hostname",
        "ovn-bridge-mappings",
        "ovn-encap-ip",
        "ovn-encap-type",
        "ovn-remote",
        "ovn-remote-probe-interval",
        "system-id",
    ];
    assert_eq!(ours, expected);
    assert_eq!(after["ovn-cms-options"], "b=2, a=1,enable-chassis-as-gw");
    assert_eq!(&after["note"], &before["note"]);
    assert_eq!(&after["ovn-bridge"], &before["ovn-bridge"]);
    assert_eq!(fixture.world.node(NODE).vsctl(&["list-br"]).trim(), "br-ex");
    poll_until("the write to be seen", DEFAULT_TIMEOUT, || {
        if count_writes(&monitor) == 1 {
            Ok(())
        } else {
            Err(count_writes(&monitor))
        }
    });

    // Neither `spec.currentUpdate` nor a restart of the agent causes a write.
    let time = "2026-01-01T00:00:00Z";
    let update = json!({"change": "Pods", "revision": "r", "step": "Staging", "stepTime": time});
    fixture.patch_spec(json!({"currentUpdate": update}));
    fixture.wait_applied();
    let agent = fixture.world.node_mut(NODE).agent.as_mut().unwrap();
    agent.kill();
    agent.respawn();

    fixture.patch_spec(json!({"gatewayFlag": false}));
    fixture.wait_applied();
    assert_eq!(fixture.external_ids()["ovn-cms-options"], "b=2, a=1");
    assert_eq!(count_writes(&monitor), 2);
}

fn transition_time(fixture: &Fixture, type_: &str) -> Value {
    let chassis_node = fixture.chassis_node();
    let conditions = chassis_node["status"]["conditions"].as_array().unwrap();
    let condition = conditions.iter().find(|c| c["type"] == type_).unwrap();
    condition["lastTransitionTime"].clone()
}

#[test]
fn repairs_drift_with_backoff() {
    let fixture = applied_node("agent-drift");
    let applied_since = transition_time(&fixture, "Applied");

    fixture.set_external_ids(&["ovn-remote=tcp:198.51.100.1:6642", "theirs=kept"]);
    let condition = fixture.wait_condition("Applied", "True/DriftRepaired");
    assert!(condition.contains("ovn-remote"), "{condition}");
    assert_eq!(
        fixture.external_ids()["ovn-remote"],
        fixture.world.central.southbound.addresses().as_str()
    );
    assert_eq!(fixture.external_ids()["theirs"], "kept");
    assert_eq!(transition_time(&fixture, "Applied"), applied_since);

    // Another client keeps reverting the repairs.
    let encap_ip = fixture.world.node(NODE).encap_ip.clone();
    for conflict in 0..100 {
        fixture.set_external_ids(&[&format!("ovn-encap-ip=198.51.100.{conflict}")]);
    }

    // The agent reports a pending write only while it is backing off. The delay doubles with each
    // conflict, so it soon lasts long enough to be seen.
    poll_until("a repair to be delayed", DEFAULT_TIMEOUT, || {
        let condition = fixture.condition("Applied");
        if condition.starts_with("Applied=False/Applying") && condition.contains("ovn-encap-ip") {
            return Ok(());
        }
        fixture.set_external_ids(&["ovn-encap-ip=198.51.100.100"]);
        Err(condition)
    });

    poll_until("the final repair", DEFAULT_TIMEOUT, || {
        let found = fixture.external_ids()["ovn-encap-ip"].clone();
        if found == encap_ip.as_str() {
            Ok(())
        } else {
            Err(found.to_string())
        }
    });
}

#[test]
fn rejects_invalid_settings() {
    let fixture = applied_node("agent-invalid");
    let before = fixture.external_ids();

    fixture.patch_spec(json!({"ovnRemote": "pssl:6642"}));
    let condition = fixture.wait_condition("Applied", "False/InvalidSettings");
    assert!(
        condition.contains("spec.ovnRemote: found \"pssl:6642\", expected ssl:IP:PORT"),
        "{condition}"
    );
    assert_eq!(fixture.external_ids(), before);

    fixture.patch_spec(json!({"ovnRemote": "ssl:192.0.2.1:6642"}));
    fixture.wait_applied();
}

fn other_config(fixture: &Fixture) -> String {
    fixture
        .vsctl("get open_vswitch . other_config")
        .trim()
        .to_owned()
}

#[test]
fn manages_extra_settings() {
    let fixture = applied_node("agent-named");
    assert_eq!(other_config(&fixture), "{n-revalidator-threads=\"2\"}");

    fixture.vsctl("set open_vswitch . other_config:hw-offload=true other_config:max-idle=5000");

    fixture.set_external_ids(&["ovn-cms-options=\"card-serial-number=7\""]);

    fixture.patch_spec(json!({
        "revalidatorThreads": 3,
        "externalIDs": {"ovn-monitor-all": "true", "note": "two words, and a \"quote\""},
        "otherConfig": {"hw-offload": "true", "max-revalidator": "700"},
        "availabilityZones": ["az-1", "az-2"],
    }));
    fixture.wait_applied();
    let ids = fixture.external_ids();
    assert_eq!(&ids["ovn-monitor-all"], &json!("true"));
    assert_eq!(&ids["note"], &json!("two words, and a \"quote\""));
    assert_eq!(
        ids["ovn-cms-options"],
        "card-serial-number=7,availability-zones=az-1:az-2"
    );
    let expected = "{hw-offload=\"true\", max-idle=\"5000\", max-revalidator=\"700\", \
        n-revalidator-threads=\"3\"}";
    assert_eq!(other_config(&fixture), expected);

    // Ownership is persisted across restarts of the agent.
    let record = fixture.world.node(NODE).run_dir.join("ovn-chassis.json");
    assert!(
        std::fs::read_to_string(record)
            .unwrap()
            .contains("max-revalidator")
    );

    fixture.patch_spec(json!({
        "revalidatorThreads": null,
        "externalIDs": null,
        "otherConfig": null,
        "availabilityZones": null,
    }));
    fixture.wait_applied();
    assert_eq!(
        other_config(&fixture),
        "{max-idle=\"5000\", n-revalidator-threads=\"2\"}"
    );
    let ids = fixture.external_ids();
    assert_eq!(ids["ovn-cms-options"], "card-serial-number=7");
    assert!(
        !ids.contains_key("ovn-monitor-all") && !ids.contains_key("note"),
        "{ids:?}"
    );

    // A value set by another client is kept until the administrator allows overwriting it.
    fixture.patch_spec(json!({"otherConfig": {"max-idle": "10000"}, "gatewayFlag": true}));
    let condition = fixture.wait_condition("Applied", "False/SettingsDiffer");
    assert!(
        condition.contains("other_config:max-idle is 5000, would become 10000"),
        "{condition}"
    );
    assert!(
        fixture.external_ids()["ovn-cms-options"]
            .to_string()
            .contains("enable-chassis-as-gw")
    );

    fixture.patch_spec(json!({"overwriteSettings": true}));
    fixture.wait_applied();
    assert!(other_config(&fixture).contains("max-idle=\"10000\""));
}

/// An address on the loopback device, removed on drop.
struct Address(&'static str);

impl Address {
    fn add(address: &'static str) -> Self {
        run(
            Command::new("ip").args(["address", "add", address, "dev", "lo"]),
            DEFAULT_TIMEOUT,
        )
        .unwrap();
        Self(address)
    }
}

impl Drop for Address {
    fn drop(&mut self) {
        let _ = run(
            Command::new("ip").args(["address", "del", self.0, "dev", "lo"]),
            DEFAULT_TIMEOUT,
        );
    }
}

#[track_caller]
fn wait_encap_ip(fixture: &Fixture, expected: &str) {
    poll_until(&format!("encap IP {expected}"), DEFAULT_TIMEOUT, || {
        let found = fixture.external_ids()["ovn-encap-ip"].clone();
        if found == expected {
            Ok(())
        } else {
            Err(found)
        }
    });
}

#[test]
fn encap_ip_tracks_node_addresses() {
    let _lock = lock_host_addresses();
    let first = Address::add("198.18.34.11/24");
    let _second = Address::add("198.18.34.12/24");
    let fixture = applied_node("agent-encap");

    fixture.patch_spec(json!({"encapCIDRs": ["198.18.34.0/24"]}));
    wait_encap_ip(&fixture, "198.18.34.11");

    // Unless promote_secondaries is set, the kernel removes secondary addresses with the primary.
    drop(first);
    let condition = poll_until("another address, or none", DEFAULT_TIMEOUT, || {
        let condition = fixture.condition("Applied");
        let found = fixture.external_ids()["ovn-encap-ip"].clone();
        if condition.contains("False/InvalidSettings") || found == "198.18.34.12" {
            Ok(condition)
        } else {
            Err(condition)
        }
    });
    if condition.contains("InvalidSettings") {
        assert_eq!(
            fixture.external_ids()["ovn-encap-ip"],
            "198.18.34.11",
            "the old one stays"
        );
    }
    let _restored = Address::add("198.18.34.11/24");
    fixture.wait_condition("Applied", "True");
    let _ipv6 = Address::add("2001:db8:34::11/64");

    fixture.patch_spec(json!({"encapCIDRs": ["2001:db8:34::/64"]}));
    wait_encap_ip(&fixture, "2001:db8:34::11");
}

#[test]
fn restores_lost_system_id() {
    let mut fixture = applied_node("agent-lost");
    let before = fixture.external_ids();
    fixture.world.node_mut(NODE).wipe_database();
    poll_until("all keys are back", DEFAULT_TIMEOUT, || {
        if fixture.external_ids() == before {
            Ok(())
        } else {
            Err("not yet")
        }
    });
}
