//! Hostnames, CMS options, pod options, and the example manifests.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{DAEMON_SET, NODE, OVN_CHASSIS};
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, repository_root};

use super::existing_hosts::wait_external_id;
use crate::gateways::patch_spec;

/// Sets or removes the hostname annotation of a Node.
pub fn annotate_hostname(world: &World, node: &str, hostname: Option<&str>) {
    let annotations = json!({"ovn.openstack.c5c3.io/hostname": hostname});
    world.kube.merge(
        NODE,
        "",
        node,
        json!({"metadata": {"annotations": annotations}}),
    );
}

fn pod_template(world: &World, component: &str) -> Value {
    let name = format!("{}-{component}", world.chassis);
    let mut daemon_set = poll_until("the DaemonSet", DEFAULT_TIMEOUT, || {
        world
            .kube
            .get(DAEMON_SET, &world.namespace, &name)
            .ok_or("missing")
    });
    daemon_set["spec"]["template"].take()
}

#[test]
fn hostname_follows_configuration() {
    let node = "hostname-a.internal";
    let mut world = World::with_operator("hostname", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node(node, true, false);
    world.central.seed_chassis(&["old-id"]);
    world
        .central
        .sbctl(&["set", "chassis", "old-id", "hostname=compute-7"]);
    world.node(node).vsctl(&[
        "set",
        "open_vswitch",
        ".",
        "external_ids:system-id=old-id",
        "external_ids:hostname=compute-7",
        "external_ids:ovn-encap-type=geneve",
    ]);
    world.start_controller(&[], &[]);
    world.start_agent(node);

    // A node cannot prove ownership of a chassis by reporting its hostname. The annotation can.
    world.wait_condition("NodesReady", "False", "ForeignSystemID");
    annotate_hostname(&world, node, Some("compute-7"));
    world.wait_applied(node);
    assert_eq!(world.node(node).system_id(), "old-id");

    for (template, annotation, expected) in [
        (Some("{shortName}.example"), None, "hostname-a.example"),
        (Some("{nodeName}.example"), Some("special"), "special"),
        (
            Some("{nodeName}.example"),
            None,
            "hostname-a.internal.example",
        ),
        (None, None, "compute-7"),
    ] {
        patch_spec(&world, json!({"hostnameTemplate": template}));
        annotate_hostname(&world, node, annotation);
        wait_external_id(&world, node, "hostname", expected);
    }
}

#[test]
fn cms_options_are_added_and_removed() {
    const KEY: &str = "ovn-cms-options";
    let node = "cms-a";
    let world =
        World::ready_with_operator("cms", Topology::default().without_northd(), &[node], &[]);
    world.node(node).vsctl(&[
        "set",
        "open_vswitch",
        ".",
        "external_ids:ovn-cms-options=foreign",
    ]);

    patch_spec(
        &world,
        json!({"cmsOptions": ["rack=1"], "gateway": {"cmsOptions": ["extport", "rack=2"]}}),
    );
    wait_external_id(&world, node, KEY, "foreign,rack=1");

    world.label(node, &[(GATEWAY_LABEL, Some("true"))]);
    wait_external_id(
        &world,
        node,
        KEY,
        "foreign,enable-chassis-as-gw,extport,rack=2",
    );
    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_external_id(&world, node, KEY, "foreign,rack=1");

    patch_spec(&world, json!({"cmsOptions": null}));
    wait_external_id(&world, node, KEY, "foreign");
}

#[test]
fn pod_options_reach_their_daemon_set() {
    let mut world = World::with_operator("pod-options", Topology::default().without_northd());
    world.create_chassis(json!({
        "seLinuxType": "spc_t",
        "ovs": {"podAnnotations": {"example.org/note": "a b"}, "logLevel": "warn"},
        "controller": {"podLabels": {"application": "ovn"}, "logLevel": "dbg"},
    }));
    world.start_controller(&[], &[]);

    let ovs = pod_template(&world, "ovs");
    let controller = pod_template(&world, "ovn-controller");
    assert_eq!(ovs["metadata"]["annotations"]["example.org/note"], "a b");
    assert!(ovs["metadata"]["labels"]["application"].is_null());
    assert_eq!(controller["metadata"]["labels"]["application"], "ovn");
    for (template, option) in [(ovs, "-vconsole:warn"), (controller, "-vconsole:dbg")] {
        let pod = &template["spec"];
        assert_eq!(pod["securityContext"]["seLinuxOptions"]["type"], "spc_t");
        for daemon in pod["containers"].as_array().unwrap() {
            assert_eq!(daemon["args"], json!(["--", option]));
        }
    }

    patch_spec(&world, json!({"controller": {"podLabels": null}}));
    poll_until("the label to be removed", DEFAULT_TIMEOUT, || {
        let labels = pod_template(&world, "ovn-controller")["metadata"]["labels"].take();
        if labels["application"].is_null() {
            Ok(())
        } else {
            Err(labels)
        }
    });
}

/// Invalid specs, each with a part of the expected message.
fn invalid_options() -> Vec<(Value, &'static str)> {
    let mut cases = vec![(
        json!({"seLinuxType": "system_u:system_r:spc_t"}),
        "like spc_t",
    )];
    for template in ["", "fixed", "{node}.org", "{nodeName}..org", "{nodeName},b"] {
        cases.push((
            json!({"hostnameTemplate": template}),
            "like {nodeName}.example.org",
        ));
    }
    for (options, message) in [
        (json!(["a=1,b"]), "NAME or NAME=VALUE"),
        (json!(["a b"]), "NAME or NAME=VALUE"),
        (json!([""]), "NAME or NAME=VALUE"),
        (json!(["a", "a=2"]), "only once"),
        (json!(["enable-chassis-as-gw"]), "use spec.gateway"),
        (json!(["availability-zones=a"]), "spec.availabilityZones"),
    ] {
        let gateway = json!({"nodeSelector": {"a": "b"}, "cmsOptions": options});
        cases.push((json!({"gateway": gateway}), message));
        cases.push((json!({"cmsOptions": options}), message));
    }
    for (options, message) in [
        (json!({"logLevel": "debug"}), "\"dbg\""),
        (json!({"podLabels": {"a..b/c": "x"}}), "keys like"),
        (json!({"podLabels": {"a": "x y"}}), "values of at most 63"),
        (
            json!({"podLabels": {"app.kubernetes.io/name": "x"}}),
            "any label except",
        ),
        (
            json!({"podLabels": {"controller-revision-hash": "x"}}),
            "any label except",
        ),
        (json!({"podAnnotations": {"a b": "x"}}), "keys like"),
    ] {
        cases.push((json!({"ovs": options}), message));
        cases.push((json!({"controller": options}), message));
    }
    cases
}

#[test]
fn invalid_options_are_rejected() {
    let world = World::with_operator("invalid-options", Topology::default().without_northd());
    for (changes, message) in invalid_options() {
        let chassis =
            json!({"metadata": {"name": "bad"}, "spec": World::operator_chassis_spec(&changes)});
        let result = world
            .kube
            .try_create(OVN_CHASSIS, &world.namespace, chassis);
        let error = result.expect_err(&changes.to_string());
        assert!(error.message.contains(message), "{changes}: {error}");
    }
}

#[test]
fn examples_pass_strict_validation() {
    let world = World::with_operator("examples", Topology::default().without_northd());
    let collection = OVN_CHASSIS.path(&world.namespace, "");
    let url = format!("{collection}?dryRun=All&fieldValidation=Strict");
    let directory = repository_root().join("manifests/examples");
    for entry in std::fs::read_dir(directory).unwrap() {
        let file = entry.unwrap().path();
        let text = std::fs::read_to_string(&file).unwrap();
        let mut example: Value = serde_saphyr::from_str(&text).unwrap();
        example["metadata"]["namespace"] = json!(world.namespace);
        let result = world
            .kube
            .request("POST", &url, "application/json", Some(&example));
        result.unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    }
}
