//! From the OVNChassisNode into the database, and back into the status.
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::fixture::{NODE, Stage};
use test_support::daemon::run;
use test_support::monitor::RowMonitor;
use test_support::until;
use test_support::world::SOON;

#[test]
fn the_first_report_names_the_id_of_the_node_and_nothing_is_written_before_it_is_decided() {
    let mut stage = Stage::new("agent-brown");
    stage.set(&[
        "system-id=brownfield",
        "ovn-cms-options=\"enable-chassis-as-gw,az=1\"",
    ]);
    let before = stage.external_ids();
    stage.specify(json!({}));
    stage.world.start_agent(NODE);
    stage.wait_condition("Applied", "False/WaitingForSystemID");
    let observed = stage.object()["status"]["observed"].clone();
    assert_eq!(
        observed,
        json!({"systemID": "brownfield", "gateway": true, "cmsOptions": "enable-chassis-as-gw,az=1"})
    );
    assert_eq!(stage.external_ids(), before);
    // Whoever made this node a gateway still needs it, until it has been one of ours.
    stage.specify(json!({"systemID": "brownfield"}));
    stage.wait_applied();
    assert_eq!(
        stage.external_ids()["ovn-cms-options"],
        "enable-chassis-as-gw,az=1"
    );
    stage.wait_condition("Applied", "True/GatewayFlagKept");
    stage.specify(json!({"gateway": true}));
    stage.wait_applied();
    stage.specify(json!({"gateway": false}));
    stage.wait_applied();
    assert_eq!(stage.external_ids()["ovn-cms-options"], "az=1");
}

#[test]
fn row_14_an_apply_writes_our_keys_once_and_no_other() {
    let mut stage = Stage::new("agent-keys");
    let foreign = [
        "ovn-bridge=br-int",
        "note=\"two words, and a \\\"quote\\\"\"",
        "ovn-cms-options=\"b=2, a=1\"",
    ];
    stage.set(&foreign);
    let before = stage.external_ids();
    let socket = stage.world.node(NODE).ovs_rundir.join("db.sock");
    let monitor = RowMonitor::start(&socket, "Open_vSwitch", "Open_vSwitch", "external_ids");
    let writes = || {
        monitor
            .changes()
            .iter()
            .filter(|change| change.action == "new")
            .count()
    };
    let mapping = json!([{"physicalNetwork": "physnet1", "bridge": "br-ex"}]);
    stage.specify(json!({"systemID": "id-a", "gateway": true, "bridgeMappings": mapping}));
    stage.world.start_agent(NODE);
    stage.wait_applied();
    let after = stage.external_ids();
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
    assert_eq!(
        (&after["note"], &after["ovn-bridge"]),
        (&before["note"], &before["ovn-bridge"])
    );
    assert_eq!(stage.world.node(NODE).vsctl(&["list-br"]).trim(), "br-ex");
    until("the write to be seen", SOON, || {
        if writes() == 1 { Ok(()) } else { Err(writes()) }
    });

    // Grants are no setting; a restart of the agent is none either.
    stage.specify(json!({"handover": {"grants": ["0b1c"]}}));
    stage.wait_applied();
    let agent = stage.world.node_mut(NODE).agent.as_mut().unwrap();
    agent.kill();
    agent.start_again();
    stage.specify(json!({"gateway": false}));
    stage.wait_applied();
    assert_eq!(stage.external_ids()["ovn-cms-options"], "b=2, a=1");
    assert_eq!(writes(), 2);
    let grants = std::fs::read_to_string(stage.world.node(NODE).run_dir.join("grants")).unwrap();
    assert_eq!(grants, "0b1c\n");
}

#[test]
fn a_change_is_applied_and_reported_within_a_second_and_then_all_is_quiet() {
    let stage = Stage::applied("agent-quick");
    let mut slowest = Duration::ZERO;
    for gateway in [true, false, true] {
        let begun = Instant::now();
        stage.specify(json!({"gateway": gateway}));
        stage.wait_applied();
        slowest = slowest.max(begun.elapsed());
        assert_eq!(
            stage.object()["status"]["observed"]["gateway"]
                .as_bool()
                .unwrap_or_default(),
            gateway
        );
    }
    assert!(slowest < Duration::from_secs(1), "{slowest:?}");
    eprintln!("slowest change to report: {slowest:?}");
    stage.assert_quiet(Duration::from_secs(2));
}

#[test]
fn drift_is_repaired_and_said_and_a_fight_is_not_a_storm() {
    let stage = Stage::applied("agent-drift");
    let since = |kind: &str| {
        let conditions = stage.object()["status"]["conditions"]
            .as_array()
            .cloned()
            .unwrap();
        conditions
            .iter()
            .find(|condition| condition["type"] == kind)
            .unwrap()["lastTransitionTime"]
            .clone()
    };
    let applied_since = since("Applied");
    stage.set(&["ovn-remote=tcp:198.51.100.1:6642", "theirs=kept"]);
    let shown = stage.wait_condition("Applied", "True/DriftRepaired");
    assert!(shown.contains("ovn-remote"), "{shown}");
    assert_eq!(
        stage.external_ids()["ovn-remote"],
        stage.world.central.southbound.addresses().as_str()
    );
    assert_eq!(stage.external_ids()["theirs"], "kept");
    assert_eq!(since("Applied"), applied_since);

    // Somebody who writes against the agent as fast as it repairs.
    let own = stage.world.node(NODE).encap_ip.clone();
    let socket = stage.world.node(NODE).ovs_rundir.join("db.sock");
    let monitor = RowMonitor::start(&socket, "Open_vSwitch", "Open_vSwitch", "external_ids");
    let begun = Instant::now();
    let mut against = 0;
    // Four seconds at least, and on a busy machine until there was enough to fight about.
    while begun.elapsed() < Duration::from_secs(4)
        || (against <= 20 && begun.elapsed() < Duration::from_secs(60))
    {
        stage.set(&[&format!("ovn-encap-ip=198.51.100.{against}")]);
        against = (against + 1) % 200;
    }
    let quoted = format!("\"{own}\"");
    let repairs = monitor
        .changes()
        .iter()
        .filter(|c| c.action == "new" && c.value.to_string().contains(&quoted))
        .count();
    assert!(against > 20, "{against} changes by hand");
    let seconds = begun.elapsed().as_secs_f64();
    assert!(
        (repairs as f64) < 3.0 * seconds,
        "{repairs} repairs within {seconds:.1} s"
    );
    until("peace", Duration::from_secs(60), || {
        let found = stage.external_ids()["ovn-encap-ip"].clone();
        if found == own.as_str() {
            Ok(())
        } else {
            Err(found.to_string())
        }
    });
}

#[test]
fn an_override_for_this_chassis_is_named_and_never_claimed() {
    let stage = Stage::applied("agent-override");
    stage.set(&["ovn-encap-type-id-a=vxlan"]);
    let shown = stage.wait_condition("Applied", "False/Overridden");
    assert!(shown.contains("ovn-encap-type-id-a=vxlan"), "{shown}");
    assert_eq!(stage.object()["status"]["appliedHash"], Value::Null);
    assert_eq!(stage.external_ids()["ovn-encap-type-id-a"], "vxlan");
    stage.world.node(NODE).vsctl(&[
        "remove",
        "open_vswitch",
        ".",
        "external_ids",
        "ovn-encap-type-id-a",
    ]);
    stage.wait_applied();
}

#[test]
fn settings_that_cannot_work_are_refused_with_the_reason_and_the_old_ones_stay() {
    let stage = Stage::applied("agent-invalid");
    let before = stage.external_ids();
    stage.specify(json!({"ovnRemote": "pssl:6642", "gateway": true}));
    let shown = stage.wait_condition("Applied", "False/InvalidSettings");
    assert!(
        shown.contains("spec.ovnRemote: found \"pssl:6642\", expected ssl:IP:PORT"),
        "{shown}"
    );
    assert_eq!(stage.external_ids(), before);
    stage.specify(json!({"ovnRemote": "ssl:192.0.2.1:6642"}));
    stage.wait_applied();
}

#[test]
fn settings_that_are_named_one_by_one_come_and_go_and_others_stay() {
    let stage = Stage::applied("agent-named");
    let node = stage.world.node(NODE);
    let other_config = || {
        node.vsctl(&["get", "open_vswitch", ".", "other_config"])
            .trim()
            .to_owned()
    };
    assert_eq!(other_config(), "{n-revalidator-threads=\"2\"}");
    node.vsctl(&[
        "set",
        "open_vswitch",
        ".",
        "other_config:hw-offload=true",
        "other_config:max-idle=5000",
    ]);
    stage.set(&["ovn-cms-options=\"card-serial-number=7\""]);
    stage.specify(json!({
        "revalidatorThreads": 3,
        "externalIDs": {"ovn-monitor-all": "true", "note": "two words, and a \"quote\""},
        "otherConfig": {"hw-offload": "true", "max-revalidator": "700"},
        "availabilityZones": ["az-1", "az-2"],
    }));
    stage.wait_applied();
    let ids = stage.external_ids();
    assert_eq!(
        (&ids["ovn-monitor-all"], &ids["note"]),
        (&json!("true"), &json!("two words, and a \"quote\""))
    );
    assert_eq!(
        ids["ovn-cms-options"],
        "card-serial-number=7,availability-zones=az-1:az-2"
    );
    let with = "{hw-offload=\"true\", max-idle=\"5000\", max-revalidator=\"700\", n-revalidator-threads=\"3\"}";
    assert_eq!(other_config(), with);

    // A restarted agent knows which ones are its own.
    let agent = stage.world.node(NODE).run_dir.join("ovn-chassis.json");
    assert!(
        std::fs::read_to_string(agent)
            .unwrap()
            .contains("max-revalidator")
    );
    let none = json!({"revalidatorThreads": null, "externalIDs": null, "otherConfig": null, "availabilityZones": null});
    stage.specify(none);
    stage.wait_applied();
    assert_eq!(
        other_config(),
        "{max-idle=\"5000\", n-revalidator-threads=\"2\"}"
    );
    let ids = stage.external_ids();
    assert_eq!(ids["ovn-cms-options"], "card-serial-number=7");
    assert!(
        !ids.contains_key("ovn-monitor-all") && !ids.contains_key("note"),
        "{ids:?}"
    );

    // What somebody else set to another value stays until the administrator agrees.
    stage.specify(json!({"otherConfig": {"max-idle": "10000"}, "gateway": true}));
    let shown = stage.wait_condition("Applied", "False/SettingsDiffer");
    assert!(
        shown.contains("other_config:max-idle is 5000, would become 10000"),
        "{shown}"
    );
    assert!(
        stage.external_ids()["ovn-cms-options"]
            .to_string()
            .contains("enable-chassis-as-gw")
    );
    stage.specify(json!({"overwriteSettings": true}));
    stage.wait_applied();
    assert!(other_config().contains("max-idle=\"10000\""));
}

/// An address on the loopback device, as long as this lives.
struct Address(&'static str);

impl Address {
    fn add(address: &'static str) -> Self {
        run(
            Command::new("ip").args(["address", "add", address, "dev", "lo"]),
            SOON,
        )
        .unwrap();
        Self(address)
    }
}

impl Drop for Address {
    fn drop(&mut self) {
        let _ = run(
            Command::new("ip").args(["address", "del", self.0, "dev", "lo"]),
            SOON,
        );
    }
}

#[test]
fn field34_the_tunnel_address_follows_those_of_the_node_inside_the_networks() {
    let first = Address::add("198.18.34.11/24");
    let _second = Address::add("198.18.34.12/24");
    let stage = Stage::applied("agent-encap");
    let wait_address = |wanted: &str| {
        until(&format!("the tunnel address {wanted}"), SOON, || {
            let found = stage.external_ids()["ovn-encap-ip"].clone();
            if found == wanted { Ok(()) } else { Err(found) }
        });
    };
    stage.specify(json!({"encapCIDRs": ["198.18.34.0/24"]}));
    wait_address("198.18.34.11");
    // The kernel takes the further addresses of a network away with the first one, unless it is told to keep them.
    drop(first);
    let shown = until("another address, or none", SOON, || {
        let (shown, found) = (
            stage.condition("Applied"),
            stage.external_ids()["ovn-encap-ip"].clone(),
        );
        if shown.contains("False/InvalidSettings") || found == "198.18.34.12" {
            Ok(shown)
        } else {
            Err(shown)
        }
    });
    if shown.contains("InvalidSettings") {
        assert_eq!(
            stage.external_ids()["ovn-encap-ip"],
            "198.18.34.11",
            "the old one stays"
        );
    }
    let _back = Address::add("198.18.34.11/24");
    stage.wait_condition("Applied", "True");
    let _six = Address::add("2001:db8:34::11/64");
    stage.specify(json!({"encapCIDRs": ["2001:db8:34::/64"]}));
    wait_address("2001:db8:34::11");
}
