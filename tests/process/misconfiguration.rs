//! Field cases 43, 45, 46 and 48: one wrong command or file does not take the network down, and the status names it.
use std::time::Duration;

use serde_json::{Value, json};

use test_support::central::Shape;
use test_support::control_plane::ControlPlane;
use test_support::kube_api::{
    self, CONFIG_MAP, DAEMON_SET, EVENT, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE, SECRET,
};
use test_support::until;
use test_support::world::{CHASSIS_LABEL, GATEWAY_LABEL, SOON, World};

const ALLOW: &str = "ovn.openstack.c5c3.io/allow-leaving";

#[test]
fn field46_a_typo_in_the_selector_takes_a_quarter_of_the_nodes_at_most() {
    let mut world = World::new("field46", Shape::default().without_northd());
    world.create_chassis(json!({}));
    let nodes: Vec<String> = (0..12)
        .map(|number| format!("field46-{number:02}"))
        .collect();
    for node in &nodes {
        world.create_node_object(node, true, false);
        // A node that was here before; there are too many for an agent each.
        let annotations = json!({"ovn.openstack.c5c3.io/system-id": format!("id-{node}")});
        world.kube.merge(
            kube_api::NODE,
            "",
            node,
            json!({"metadata": {"annotations": annotations}}),
        );
    }
    world.start_controller(&["--dead-agent-wait-seconds", "1"], &[]);
    until("all nodes to have their ids", SOON, || {
        let known = nodes
            .iter()
            .filter(|node| {
                world
                    .record(node)
                    .is_some_and(|r| r["systemID"].is_string())
            })
            .count();
        if known == nodes.len() {
            Ok(())
        } else {
            Err(known)
        }
    });
    let ids: Vec<String> = nodes.iter().map(|node| format!("id-{node}")).collect();
    world
        .central
        .seed_chassis(&ids.iter().map(String::as_str).collect::<Vec<_>>());
    let select = |value: &str| {
        let patch = json!({"spec": {"nodeSelector": {CHASSIS_LABEL: value}}});
        world
            .kube
            .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
    };
    select("ture");
    // Nine stay: eight are named.
    world.wait_said(
        "MaintenanceReady",
        "True",
        "MaintenanceDeferred",
        &[ALLOW, "and 1 more"],
    );
    until("three to be gone", SOON, || {
        let left = world.central.chassis_names().len();
        if left == 9 { Ok(()) } else { Err(left) }
    });
    // Nobody notices for days.
    let long_ago =
        k8s_openapi::jiff::Timestamp::now() - k8s_openapi::jiff::SignedDuration::from_hours(48);
    until("the status to take the time", SOON, || {
        let mut departed = world.chassis_object()["status"]["departed"].clone();
        let Some(all) = departed.as_array_mut().filter(|all| all.len() == 3) else {
            return Err(departed);
        };
        all.iter_mut()
            .for_each(|node| node["time"] = json!(long_ago.to_string()));
        world.kube.merge_status(
            OVN_CHASSIS,
            &world.namespace,
            &world.chassis,
            json!({ "departed": departed }),
        );
        Ok(())
    });
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(world.central.chassis_names().len(), 9, "the others stay");
    let labelled = nodes
        .iter()
        .filter(|node| world.owner_label(node).is_some())
        .count();
    assert_eq!(labelled, 9, "and keep their pods");

    // It was meant: some more.
    let allow = json!({"metadata": {"annotations": {ALLOW: "5"}}});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, allow);
    until("five to be gone", SOON, || {
        let left = world.central.chassis_names().len();
        if left == 7 { Ok(()) } else { Err(left) }
    });
    // And mended.
    select("true");
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
}

#[test]
fn field43_a_roll_whose_pods_are_refused_says_why() {
    let world = World::ready(
        "field43",
        Shape::default().without_northd(),
        &["field43-a"],
        &[],
    );
    let name = format!("{}-ovs", world.chassis);
    let set = until("the DaemonSet", SOON, || {
        world
            .kube
            .get(DAEMON_SET, &world.namespace, &name)
            .ok_or("none")
    });
    let why = "Error creating: pods \"drain-ovs-\" is forbidden: exceeded quota: compute, requested: pods=1";
    let about = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "name": name, "namespace": world.namespace, "uid": set["metadata"]["uid"]});
    let now = k8s_openapi::jiff::Timestamp::now().to_string();
    let event = |reason: &str, message: &str| {
        json!({"metadata": {"generateName": "drain-ovs."}, "involvedObject": about, "reason": reason, "message": message,
            "type": "Warning", "source": {"component": "daemonset-controller"}, "firstTimestamp": now, "lastTimestamp": now, "count": 1})
    };
    world
        .kube
        .create(EVENT, &world.namespace, event("FailedCreate", why));
    let pods = |updated: i32| {
        let status = json!({"desiredNumberScheduled": 1, "updatedNumberScheduled": updated, "currentNumberScheduled": 1,
            "numberMisscheduled": 0, "numberReady": 1});
        world
            .kube
            .merge_status(DAEMON_SET, &world.namespace, &name, status);
    };
    pods(0);
    let condition = world.wait_condition("MaintenanceReady", "False", "MaintenanceError");
    assert!(
        condition["message"]
            .to_string()
            .contains("exceeded quota: compute"),
        "{condition}"
    );
    // The quota is raised, and the pod comes.
    pods(1);
    world.wait_condition("MaintenanceReady", "True", "");
}

#[test]
fn crds_of_an_older_version_are_named() {
    let world = World::ready(
        "old-crds",
        Shape::default().without_northd(),
        &["old-crds-a"],
        &["old-crds-a"],
    );
    let crds = ControlPlane::crds();
    let (before, rest) = crds
        .split_once("              park:\n")
        .expect("a field of OVNChassisNodes");
    let (_, after) = rest
        .split_once("                type: boolean\n")
        .expect("its type");
    let is_kept = || {
        let object = [
            "patch",
            "ovnchassisnode",
            "old-crds-a",
            "-n",
            &world.namespace,
            "--type=merge",
        ];
        let tried = [
            "-p",
            r#"{"spec":{"park":true}}"#,
            "--dry-run=server",
            "-o",
            "jsonpath={.spec.park}",
        ];
        world
            .lane
            .kubectl(&[&object[..], &tried].concat())
            .expect("kubectl tries a change")
            .contains("true")
    };
    world.lane.apply_crds(&format!("{before}{after}"));
    until("the API server to forget a field", SOON, || {
        if is_kept() { Err("kept") } else { Ok(()) }
    });
    let park = json!({"metadata": {"annotations": {"ovn.openstack.c5c3.io/park": "true"}}});
    world.kube.merge(NODE, "", "old-crds-a", park);
    world.wait_said(
        "NodesReady",
        "False",
        "NodesError",
        &["OVNChassisNode", "apply the CRDs of this version"],
    );
    world.lane.apply_crds(&crds);
    world.wait_condition("NodesReady", "True", "NodesRendered");
}

#[test]
fn a_config_map_of_somebody_else_is_left_alone_and_named() {
    let mut world = World::new("map-taken", Shape::default().without_northd());
    world.create_chassis(json!({}));
    let name = format!("{}-nodes", world.chassis);
    let theirs = json!({"metadata": {"name": name}, "data": {"inventory": "keep me"}});
    let theirs = world.kube.create(CONFIG_MAP, &world.namespace, theirs);
    world.add_node("map-taken-a", true, false);
    world.start_controller(&[], &[]);
    world.start_agent("map-taken-a");
    world.wait_applied("map-taken-a");
    world.wait_said(
        "NodesReady",
        "False",
        "NodesError",
        &[&name, "rename or delete it"],
    );
    let now = world.kube.get(CONFIG_MAP, &world.namespace, &name).unwrap();
    assert_eq!(
        now["metadata"]["resourceVersion"], theirs["metadata"]["resourceVersion"],
        "left alone"
    );
    world.kube.delete(CONFIG_MAP, &world.namespace, &name);
    world.wait_condition("NodesReady", "True", "NodesRendered");
}

#[test]
fn last_gateways_stay_while_a_new_leader_cannot_reach_the_central() {
    let nodes = ["blind-a", "blind-b"];
    let mut world = World::ready("blind", Shape::default().without_northd(), &nodes, &nodes);
    let ids = nodes.map(|node| world.recorded_system_id(node));
    world.central.seed_chassis(&[&ids[0], &ids[1]]);
    world.seed_gateway_ports("lr0", 1, &[(&ids[0], 2), (&ids[1], 1)]);
    world.controllers[0].terminate(Duration::from_secs(30));
    world.write_central_status(false);
    nodes
        .iter()
        .for_each(|node| world.label(node, &[(GATEWAY_LABEL, None)]));
    world.start_controller(&[], &[]);
    world.wait_said(
        "MaintenanceReady",
        "True",
        "MaintenanceDeferred",
        &["both databases can be read"],
    );
    let roles = nodes.map(|node| world.chassis_node(node).unwrap()["spec"]["role"].clone());
    assert_eq!(roles, ["Gateway", "Gateway"]);
    // One goes once it is known that the other one stays.
    world.write_central_status(true);
    until("one gateway to be left", SOON, || {
        let rows = world.central.gateway_rows();
        if rows.len() == 1 {
            Ok(())
        } else {
            Err(rows.join("\n"))
        }
    });
}

#[test]
fn a_node_that_is_deleted_together_with_its_object_is_deregistered() {
    let mut world = World::ready(
        "both-gone",
        Shape::default().without_northd(),
        &["both-gone-a"],
        &[],
    );
    let id = world.recorded_system_id("both-gone-a");
    world.central.seed_chassis(&[&id]);
    world.controllers[0].terminate(Duration::from_secs(30));
    world
        .kube
        .delete(OVN_CHASSIS_NODE, &world.namespace, "both-gone-a");
    world.kube.delete(NODE, "", "both-gone-a");
    world.start_controller(&["--dead-agent-wait-seconds", "1"], &[]);
    until("its registration to go", SOON, || {
        let left = world.central.chassis_names();
        if left.is_empty() {
            Ok(())
        } else {
            Err(left.join(" "))
        }
    });
}

#[test]
fn field45_an_address_that_leads_nowhere_is_named() {
    let world = World::ready(
        "field45",
        Shape::default().without_northd(),
        &["field45-a"],
        &[],
    );
    // Nobody listens there, and nobody says so.
    let nowhere = "ssl:192.0.2.1:6641";
    let status = json!({"northbound": {"internalDbAddress": nowhere}});
    world.kube.merge_status(
        kube_api::OVN_CENTRAL,
        &world.namespace,
        &world.central_name,
        status,
    );
    let condition = until(
        "CentralReady to name the address",
        Duration::from_secs(15),
        || {
            let chassis = world.chassis_object();
            let condition = kube_api::condition(&chassis, "CentralReady")
                .cloned()
                .unwrap_or_default();
            if condition["status"] == "False" {
                Ok(condition)
            } else {
                Err(condition)
            }
        },
    );
    assert!(
        condition["message"].to_string().contains(nowhere),
        "{condition}"
    );
    // The same typo in the Southbound's address reaches no node that works.
    let remote = || world.chassis_node("field45-a").unwrap()["spec"]["ovnRemote"].clone();
    let before = remote();
    let status = json!({"southbound": {"internalDbAddress": nowhere}});
    world.kube.merge_status(
        kube_api::OVN_CENTRAL,
        &world.namespace,
        &world.central_name,
        status,
    );
    world.wait_said("CentralReady", "False", "DatabaseNotReachable", &[]);
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(remote(), before);
    world.write_central_status(true);
    world.wait_condition("CentralReady", "True", "");
}

#[test]
fn field48_a_broken_certificate_is_named_and_the_last_good_one_stays_in_use() {
    let mut world = World::ready(
        "field48",
        Shape::default().without_northd(),
        &["field48-a"],
        &["field48-a"],
    );
    let id = world.recorded_system_id("field48-a");
    world.central.seed_chassis(&[&id]);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2)]);
    let good = world.client_secret_data();
    let half = |text: &Value| {
        json!(
            text.as_str()
                .unwrap_or_default()
                .chars()
                .take(400)
                .collect::<String>()
        )
    };
    let data = json!({"data": {"tls.crt": half(&good["tls.crt"])}});
    world
        .kube
        .merge(SECRET, &world.namespace, "central-client", data);
    let condition = world.wait_condition("CentralReady", "False", "");
    let message = condition["message"].to_string();
    for word in ["central-client", "tls.crt"] {
        assert!(message.contains(word), "{word}: {message}");
    }
    // A drain goes on with the connections that there are, and with new ones.
    world
        .central
        .northbound
        .set_lines(test_support::proxy::ProxyMode::Cut);
    world
        .central
        .northbound
        .set_lines(test_support::proxy::ProxyMode::Open);
    world.label("field48-a", &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated("field48-a");
    assert_eq!(world.central.gateway_rows(), [] as [String; 0]);
    world.kube.merge(
        SECRET,
        &world.namespace,
        "central-client",
        json!({"data": good}),
    );
    world.wait_condition("CentralReady", "True", "");
    let _ = &mut world;
}
