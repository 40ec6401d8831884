//! The schema and CEL rules of the OVNChassis CRD, as enforced by a real API server.

use serde_json::{Map, Value, json};
use test_support::central::Topology;
use test_support::kube_api::{OVN_CHASSIS, RequestError};
use test_support::world::World;

const SAMPLE: &str = include_str!("../../manifests/sample/ovnchassis.yaml");

type Response = Result<Value, RequestError>;

/// Creates an OVNChassis with `changes` merged into the default spec. A null removes a field.
fn create(world: &World, name: &str, changes: &Value) -> Response {
    let mut spec = World::operator_chassis_spec(changes);
    spec.as_object_mut()
        .unwrap()
        .retain(|_, value| !value.is_null());
    let object = json!({"metadata": {"name": name}, "spec": spec});
    world.kube.try_create(OVN_CHASSIS, &world.namespace, object)
}

fn update(world: &World, name: &str, spec: &Value) -> Response {
    let patch = json!({"spec": spec});
    world
        .kube
        .try_merge(OVN_CHASSIS, &world.namespace, name, "", &patch)
}

/// Asserts that validation failed with a message that contains `fragment`.
#[track_caller]
fn assert_invalid(case: &str, response: Response, fragment: &str) {
    let error = response.expect_err(case);
    assert_eq!(error.code, 422, "{case}: {error}");
    assert!(
        error.message.contains(fragment),
        "{case}: expected {fragment:?} in: {error}"
    );
}

fn tcp_endpoints() -> Value {
    json!({"northbound": "tcp:192.0.2.1:6641", "southbound": "tcp:192.0.2.1:6642"})
}

fn endpoints(northbound: &str, southbound: &str, secret: Option<&str>) -> Value {
    let mut central = json!({"northbound": northbound, "southbound": southbound});
    if let Some(secret) = secret {
        central["clientSecretName"] = json!(secret);
    }
    json!({"centralRef": null, "central": central})
}

fn mapping(network: &str, bridge: &str) -> Value {
    json!({"physicalNetwork": network, "bridge": bridge})
}

fn mappings(pairs: &[(&str, &str)]) -> Value {
    let mappings: Vec<_> = pairs
        .iter()
        .map(|(network, bridge)| mapping(network, bridge))
        .collect();
    json!({"bridgeMappings": mappings})
}

fn external_id(key: &str) -> Value {
    json!({"ovs": {"externalIDs": {"ovn-monitor-all": "true", key: "x"}}})
}

fn other_config(key: &str) -> Value {
    json!({"ovs": {"otherConfig": {"hw-offload": "true", key: "x"}}})
}

fn digest() -> String {
    format!("sha256:{}", "0a".repeat(32))
}

/// Returns a description, an invalid change to the default spec, and a fragment of the expected
/// message for each case.
fn invalid_specs() -> Vec<(&'static str, Value, &'static str)> {
    let too_many_labels: Map<_, _> = (0..17)
        .map(|index| (format!("l{index}"), json!("x")))
        .collect();

    vec![
        (
            "no central",
            json!({"centralRef": null}),
            "exactly one of spec.centralRef",
        ),
        (
            "both centralRef and central",
            json!({"central": tcp_endpoints()}),
            "exactly one of spec.centralRef",
        ),
        (
            "invalid OVNCentral name",
            json!({"centralRef": {"name": "Not_A_Name"}}),
            "must be the name of an OVNCentral",
        ),
        (
            "southboundForNodes without a port",
            json!({"centralRef": {"name": "central", "southboundForNodes": "ssl:192.0.2.1"}}),
            "spec.centralRef.southboundForNodes must be a comma-separated list like",
        ),
        (
            "ssl without a certificate",
            endpoints("ssl:192.0.2.1:6641", "ssl:192.0.2.1:6642", None),
            "clientSecretName is required for ssl:",
        ),
        (
            "northbound without a scheme",
            endpoints("192.0.2.1:6641", "tcp:192.0.2.1:6642", None),
            "ssl:192.0.2.1:6641",
        ),
        (
            "southbound without a port",
            endpoints("tcp:192.0.2.1:6641", "tcp:192.0.2.1", None),
            "ssl:192.0.2.1:6642",
        ),
        (
            "IPv6 without brackets",
            endpoints("tcp:2001:db8::1:6641", "tcp:192.0.2.1:6642", None),
            "ssl:[2001:db8::1]:6641",
        ),
        (
            "invalid client Secret name",
            endpoints("ssl:192.0.2.1:6641", "ssl:192.0.2.1:6642", Some("A B")),
            "must be the name of a Secret",
        ),
        (
            "zone with a colon",
            json!({"availabilityZones": ["az-1:az-2"]}),
            "spec.availabilityZones must contain names",
        ),
        (
            "zone with a comma",
            json!({"availabilityZones": ["az-1,enable-chassis-as-gw"]}),
            "without ','",
        ),
        (
            "zone with a trailing space",
            json!({"availabilityZones": ["az-1 "]}),
            "without leading or trailing spaces",
        ),
        (
            "relative database directory",
            json!({"ovs": {"databaseDirectory": "ovs"}}),
            "a directory below /var",
        ),
        (
            "database directory with ..",
            json!({"ovs": {"databaseDirectory": "/var/../usr"}}),
            "a directory below /var",
        ),
        (
            "database directory that shadows another volume",
            json!({"ovs": {"databaseDirectory": "/opt/ovn-chassis"}}),
            "must be outside",
        ),
        (
            "privileged local port",
            json!({"ovs": {"localPort": 80}}),
            "from 1024 to 65535",
        ),
        (
            "local port of the agent",
            json!({"ovs": {"localPort": 9478}}),
            "other than the agent's 9478",
        ),
        (
            "unknown pull policy",
            json!({"image": {"repository": "ovn", "tag": "1", "pullPolicy": "always"}}),
            "IfNotPresent",
        ),
        (
            "target cluster as a string",
            json!({"targetClusterRef": "edge"}),
            "must be of type object",
        ),
        (
            "zero revalidator threads",
            json!({"ovs": {"revalidatorThreads": 0}}),
            "must be a number from 1",
        ),
        (
            "reserved key ovn-encap-ip",
            external_id("ovn-encap-ip"),
            "for ovn-encap-ip spec.encapCIDRs",
        ),
        (
            "reserved key with a system-id suffix",
            external_id("ovn-bridge-mappings-id-a"),
            "spec.bridgeMappings",
        ),
        (
            "the same chassis MACs on all nodes",
            external_id("ovn-chassis-mac-mappings"),
            "set spec.generateChassisMACs",
        ),
        (
            "reserved key system-id",
            external_id("system-id"),
            "are managed automatically",
        ),
        (
            "key with a colon",
            external_id("a:b"),
            "spec.ovs.externalIDs must have keys",
        ),
        (
            "reserved key n-revalidator-threads",
            other_config("n-revalidator-threads"),
            "use spec.ovs.revalidatorThreads",
        ),
        (
            "reserved key flow-restore-wait",
            other_config("flow-restore-wait"),
            "control daemon restarts",
        ),
        (
            "empty node selector",
            json!({"nodeSelector": {}}),
            "spec.nodeSelector must contain at least one label",
        ),
        (
            "node selector of 17 labels",
            json!({"nodeSelector": too_many_labels}),
            "at most 16 labels",
        ),
        (
            "empty gateway selector",
            json!({"gateway": {"nodeSelector": {}}}),
            "spec.gateway.nodeSelector must contain at least one label",
        ),
        (
            "image with tag and digest",
            json!({"image": {"repository": "r.example/ovn", "tag": "1", "digest": digest()}}),
            "exactly one of tag and digest",
        ),
        (
            "image without tag or digest",
            json!({"image": {"repository": "r.example/ovn"}}),
            "exactly one of tag and digest",
        ),
        (
            "tag inside the repository",
            json!({"image": {"repository": "r.example/ovn:1", "tag": "1"}}),
            "put the tag into spec.image.tag",
        ),
        (
            "tag with a space",
            json!({"image": {"repository": "r.example/ovn", "tag": "a b"}}),
            "must be an image tag",
        ),
        (
            "short digest",
            json!({"image": {"repository": "r.example/ovn", "digest": "sha256:abc"}}),
            "64 lower case hexadecimal digits",
        ),
        (
            "duplicate physical network",
            mappings(&[("physnet1", "br-a"), ("physnet1", "br-b")]),
            "names a physical network twice",
        ),
        (
            "duplicate bridge",
            mappings(&[("physnet1", "br-a"), ("physnet2", "br-a")]),
            "names a bridge twice",
        ),
        (
            "mapping with a comma",
            mappings(&[("a,b", "br-a")]),
            "bridgeMappings[].physicalNetwork must be",
        ),
        (
            "mapping to the integration bridge",
            mappings(&[("physnet1", "br-int")]),
            "not be br-int",
        ),
        (
            "probe of a network",
            json!({"bridgeMappings": [
                {"physicalNetwork": "a", "bridge": "br-a", "probe": {"address": "192.0.2.1/24"}},
            ]}),
            "probe.address must be a unicast address",
        ),
        (
            "bridge of 16 characters",
            mappings(&[("physnet1", "br-3456789abcdef")]),
            "1 to 15 letters",
        ),
        (
            "bridge with a leading dash",
            mappings(&[("physnet1", "--if-exists")]),
            "not start with",
        ),
        (
            "physical network of 65 characters",
            mappings(&[(&"n".repeat(65), "br-a")]),
            "1 to 64 letters",
        ),
        (
            "port above 65535",
            endpoints("tcp:192.0.2.1:6641", "tcp:192.0.2.1:65536", None),
            "ssl:192.0.2.1:6642",
        ),
        (
            "address list with a trailing comma",
            endpoints("tcp:192.0.2.1:6641,", "tcp:192.0.2.1:6642", None),
            "ssl:192.0.2.1:6641",
        ),
        (
            "Unix socket address",
            endpoints("unix:/run/ovn/ovnnb_db.sock", "tcp:192.0.2.1:6642", None),
            "ssl:192.0.2.1:6641",
        ),
        (
            "invalid label key",
            json!({"nodeSelector": {"a b": "true"}}),
            "spec.nodeSelector must contain valid labels",
        ),
        (
            "invalid label value",
            json!({"gateway": {"nodeSelector": {"gateway": "x".repeat(64)}}}),
            "spec.gateway.nodeSelector must contain valid labels",
        ),
        (
            "unknown toleration operator",
            json!({"tolerations": [{"key": "a", "operator": "Exist"}]}),
            "operator must be Exists or Equal",
        ),
        (
            "toleration with Exists and a value",
            json!({"tolerations": [{"key": "a", "operator": "Exists", "value": "b"}]}),
            "value must be empty",
        ),
        (
            "toleration with Equal and no key",
            json!({"tolerations": [{"operator": "Equal", "value": "b"}]}),
            "key is required",
        ),
        (
            "unknown toleration effect",
            json!({"tolerations": [{"operator": "Exists", "effect": "NoExec"}]}),
            "effect must be NoSchedule",
        ),
        (
            "tolerationSeconds without NoExecute",
            json!({"tolerations": [
                {"operator": "Exists", "effect": "NoSchedule", "tolerationSeconds": 5},
            ]}),
            "requires effect: NoExecute",
        ),
        (
            "no node selector",
            json!({"nodeSelector": null}),
            "spec.nodeSelector",
        ),
        (
            "maxUnavailable 101%",
            json!({"updateStrategy": {"maxUnavailable": "101%"}}),
            "a percentage from 1% to 100%",
        ),
        (
            "negative maxUnavailable",
            json!({"updateStrategy": {"maxUnavailable": -1}}),
            "must be a number above 0",
        ),
        (
            "unknown update strategy",
            json!({"updateStrategy": {"type": "Recreate"}}),
            "\"RollingUpdate\", \"OnDelete\"",
        ),
        (
            "probe interval above one hour",
            json!({"remoteProbeIntervalMs": 3_601_000}),
            "between 1000 and 3600000",
        ),
        (
            "unknown encapType",
            json!({"encapType": "stt"}),
            "\"geneve\", \"vxlan\"",
        ),
        (
            "maxUnavailable with OnDelete",
            json!({"updateStrategy": {"type": "OnDelete", "maxUnavailable": 1}}),
            "requires type RollingUpdate",
        ),
        (
            "maxUnavailable 0",
            json!({"updateStrategy": {"type": "RollingUpdate", "maxUnavailable": 0}}),
            "with 0 no pod would ever be replaced",
        ),
        (
            "maxUnavailable 0%",
            json!({"updateStrategy": {"type": "RollingUpdate", "maxUnavailable": "0%"}}),
            "with 0 no pod would ever be replaced",
        ),
        (
            "non-numeric maxUnavailable",
            json!({"updateStrategy": {"maxUnavailable": "some"}}),
            "a percentage from 1% to 100%",
        ),
        (
            "probe interval of 5 ms",
            json!({"remoteProbeIntervalMs": 5}),
            "between 1000 and 3600000",
        ),
        (
            "negative probe interval",
            json!({"remoteProbeIntervalMs": -1}),
            "between 1000 and 3600000",
        ),
        (
            "unknown datapathType",
            json!({"datapathType": "dpdk"}),
            "\"system\", \"netdev\"",
        ),
        (
            "invalid node Secret name",
            json!({"nodeClientSecretName": "../x"}),
            "must be the name of a Secret",
        ),
        (
            "unknown lastGateway policy",
            json!({"drain": {"lastGateway": "Maybe"}}),
            "\"Proceed\", \"Block\"",
        ),
        (
            "unknown deletionPolicy",
            json!({"deletionPolicy": "Delete"}),
            "\"Orphan\", \"Drain\"",
        ),
    ]
}

/// Returns a description and a valid change to the default spec for each case.
fn valid_specs() -> Vec<(&'static str, Value)> {
    let max_mappings: Vec<_> = (0..64)
        .map(|index| mapping(&format!("physnet-{index}.example"), &format!("br-{index}")))
        .collect();

    vec![
        ("no gateways", json!({"gateway": null})),
        (
            "label with an empty value",
            json!({"nodeSelector": {"node-role.kubernetes.io/chassis": ""}}),
        ),
        (
            "IPv4, IPv6 and DNS addresses",
            json!({"centralRef": null, "central": {
                "northbound": "ssl:192.0.2.1:6641,ssl:[2001:db8::1]:65535,tcp:ovn-nb.example:1",
                "southbound": "tcp:ovn-sb:6642",
                "clientSecretName": "ovn-client.v2",
            }}),
        ),
        (
            "tcp to hosts whose names end in ssl",
            endpoints("tcp:nb-nossl:6641", "tcp:sb-nossl:6642", None),
        ),
        (
            "tcp without a certificate",
            json!({"centralRef": null, "central": tcp_endpoints()}),
        ),
        (
            "registry with a port",
            json!({"image": {"repository": "registry.example:5000/net/ovn", "tag": "24.03_1"}}),
        ),
        (
            "image by digest",
            json!({"image": {"repository": "ovn", "digest": digest()}}),
        ),
        ("64 mappings", json!({"bridgeMappings": max_mappings})),
        (
            "bridge of 15 characters",
            mappings(&[("physnet1", "br-3456789abcde")]),
        ),
        ("probes disabled", json!({"remoteProbeIntervalMs": 0})),
        (
            "maxUnavailable as a number",
            json!({"updateStrategy": {"maxUnavailable": 2}}),
        ),
        (
            "maxUnavailable 100%",
            json!({"updateStrategy": {"type": "RollingUpdate", "maxUnavailable": "100%"}}),
        ),
        ("OnDelete", json!({"updateStrategy": {"type": "OnDelete"}})),
        (
            "tolerations",
            json!({"tolerations": [
                {"operator": "Exists"},
                {"key": "a", "value": "b"},
                {"key": "a", "operator": "Equal", "value": "b", "effect": "PreferNoSchedule"},
                {"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5},
            ]}),
        ),
        (
            "zones with spaces and non-ASCII letters",
            json!({"availabilityZones": ["az-1", "Zone 2", "nova", "Zürich/3"]}),
        ),
        (
            "custom Open vSwitch settings",
            json!({"ovs": {
                "revalidatorThreads": 4,
                "externalIDs": {"ovn-openflow-probe-interval": "5", "ovn-encap-csum": "false"},
                "otherConfig": {"hw-offload": "true", "pmd-cpu-mask": "0x6"},
            }}),
        ),
        (
            "userspace datapath",
            json!({"datapathType": "netdev", "encapType": "vxlan"}),
        ),
        (
            "resources",
            json!({
                "ovs": {"resources": {"limits": {"memory": "1Gi"}}},
                "controller": {"resources": {"requests": {"cpu": 1}}},
            }),
        ),
        (
            "non-default policies",
            json!({
                "drain": {"lastGateway": "Block"},
                "deletionPolicy": "Drain",
                "nodeClientSecretName": "node-client",
            }),
        ),
    ]
}

#[test]
fn specs_are_validated() {
    let world = World::new("validation", Topology::default().without_northd());

    create(&world, "valid", &json!({})).expect("the default spec is valid");
    for (index, (case, changes)) in valid_specs().into_iter().enumerate() {
        if let Err(error) = create(&world, &format!("valid-{index}"), &changes) {
            panic!("{case}: {error}");
        }
    }

    for (case, changes, fragment) in invalid_specs() {
        assert_invalid(case, create(&world, "invalid", &changes), fragment);
    }
}

#[test]
fn name_length_is_limited() {
    let world = World::new("name-length", Topology::default().without_northd());

    create(&world, &"n".repeat(42), &json!({})).expect("42 characters are valid");

    let response = create(&world, &"n".repeat(43), &json!({}));
    assert_invalid("43 characters", response, "at most 42 characters");
}

#[test]
fn immutable_fields_are_enforced() {
    const IMMUTABLE_CENTRAL: &str = "spec.centralRef cannot be changed";
    let world = World::new("immutable", Topology::default().without_northd());
    let to_addresses = json!({"centralRef": null, "central": tcp_endpoints()});
    let to_reference = json!({"centralRef": {"name": "other"}, "central": null});

    let name = "by-reference";
    create(&world, name, &json!({})).unwrap();
    let response = update(&world, name, &to_reference);
    assert_invalid("another OVNCentral", response, IMMUTABLE_CENTRAL);
    let response = update(&world, name, &to_addresses);
    assert_invalid("reference to addresses", response, IMMUTABLE_CENTRAL);
    update(&world, name, &json!({"encapType": "vxlan"})).expect("encapType is mutable");

    let moved = json!({"ovs": {"databaseDirectory": "/etc/openvswitch"}});
    let response = update(&world, name, &moved);
    assert_invalid("another database directory", response, "is immutable");
    let default = json!({"ovs": {"databaseDirectory": "/var/lib/openvswitch"}});
    update(&world, name, &default).expect("setting the default is no change");

    let response = update(&world, name, &json!({"datapathType": "netdev"}));
    assert_invalid("another datapath", response, "is immutable");

    let name = "by-address";
    create(&world, name, &to_addresses).unwrap();
    let response = update(&world, name, &to_reference);
    assert_invalid("addresses to reference", response, IMMUTABLE_CENTRAL);
    let response = update(&world, name, &json!({"central": null}));
    assert_invalid("no central", response, "exactly one of spec.centralRef");
    let moved = json!({"central": {"southbound": "tcp:192.0.2.2:6642"}});
    update(&world, name, &moved).expect("addresses are mutable");
}

#[test]
fn sample_is_accepted_and_defaulted() {
    let world = World::new("sample", Topology::default().without_northd());
    let mut sample: Value = serde_saphyr::from_str(SAMPLE).unwrap();
    sample["metadata"]["namespace"] = json!(world.namespace);

    let created = world
        .kube
        .create(OVN_CHASSIS, &world.namespace, sample.clone());

    let spec = &created["spec"];
    for (field, value) in sample["spec"].as_object().unwrap() {
        assert_eq!(spec[field], *value, "{field} was changed or pruned");
    }
    // Defaults are stored, so that `kubectl get -o yaml` shows the effective values.
    assert_eq!(spec["encapType"], "geneve");
    assert_eq!(spec["remoteProbeIntervalMs"], 60_000);
    assert_eq!(spec["datapathType"], "system");
    assert_eq!(spec["deletionPolicy"], "Orphan");

    // A stored default for the other fields of `drain` would look like the user's choice.
    let name = sample["metadata"]["name"].as_str().unwrap();
    let patch = json!({"spec": {"drain": {}}});
    world.kube.merge(OVN_CHASSIS, &world.namespace, name, patch);
    let stored = world.kube.get(OVN_CHASSIS, &world.namespace, name).unwrap();
    assert_eq!(
        stored["spec"]["drain"],
        json!({"onFailure": "MoveGateways"})
    );
}

fn sidecar(mut changes: Value) -> Value {
    changes["externalPods"] = json!({"selector": {"matchLabels": {"app": "chassis"}}});
    changes
}

#[test]
fn sidecar_mode_rejects_fields_without_effect() {
    let world = World::new("sidecar-fields", Topology::default().without_northd());
    let mut central = tcp_endpoints();
    central["southboundForNodes"] = json!("tcp:192.0.2.2:6642");
    let mut uplink = mapping("physnet1", "br-ex");
    uplink["interface"] = json!("eth1");
    let gateway = json!({"nodeSelector": {"a": "b"}, "cmsOptions": ["x"]});
    let relay = json!({"name": "c", "southboundForNodes": "tcp:192.0.2.2:6642"});

    for (field, changes) in [
        ("image", json!({"image": {"repository": "ovn", "tag": "1"}})),
        (
            "tolerations",
            json!({"tolerations": [{"operator": "Exists"}]}),
        ),
        ("seLinuxType", json!({"seLinuxType": "spc_t"})),
        ("updateStrategy", json!({"updateStrategy": {}})),
        ("controller", json!({"controller": {}})),
        ("ovs", json!({"ovs": {}})),
        ("nodeClientSecretName", json!({"nodeClientSecretName": "s"})),
        (
            "nodeCertificates",
            json!({"nodeCertificates": {"issuerRef": {"name": "i"}}}),
        ),
        ("encapCIDRs", json!({"encapCIDRs": ["10.0.0.0/8"]})),
        ("encapType", json!({"encapType": "vxlan"})),
        ("availabilityZones", json!({"availabilityZones": ["nova"]})),
        ("cmsOptions", json!({"cmsOptions": ["x"]})),
        (
            "hostnameTemplate",
            json!({"hostnameTemplate": "{nodeName}"}),
        ),
        ("datapathType", json!({"datapathType": "netdev"})),
        ("remoteProbeIntervalMs", json!({"remoteProbeIntervalMs": 0})),
        ("generateChassisMACs", json!({"generateChassisMACs": true})),
        ("gateway.cmsOptions", json!({"gateway": gateway})),
        (
            "bridgeMappings[].interface",
            json!({"bridgeMappings": [uplink]}),
        ),
        (
            "central.southboundForNodes",
            json!({"centralRef": null, "central": central}),
        ),
        (
            "centralRef.southboundForNodes",
            json!({"centralRef": relay}),
        ),
    ] {
        let expected = format!("spec.{field} has no effect with spec.externalPods");
        assert_invalid(
            field,
            create(&world, "invalid", &sidecar(changes)),
            &expected,
        );
    }

    let requirement = |key: &str, operator: &str, values: &[&str]| json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]});
    for (selector, fragment) in [
        (json!({}), "must not be empty"),
        (json!({"matchLabels": {"a..b/c": "d"}}), "valid labels"),
        (requirement("a b", "Exists", &[]), "the key of a label"),
        (requirement("a", "In", &[]), "must be set for In"),
        (requirement("a", "In", &["b)"]), "label values"),
    ] {
        let changes = json!({"externalPods": {"selector": selector}});
        assert_invalid(fragment, create(&world, "invalid", &changes), fragment);
    }

    let draining = sidecar(json!({"deletionPolicy": "Drain"}));
    let response = create(&world, "invalid", &draining);
    assert_invalid("deletionPolicy", response, "cannot stop your pods");

    create(&world, "sidecar", &sidecar(mappings(&[("a", "br-a")]))).unwrap();
    create(&world, "operator", &json!({})).unwrap();
    for (name, change) in [
        ("sidecar", json!({"externalPods": null})),
        ("operator", sidecar(json!({}))),
    ] {
        assert_invalid(
            name,
            update(&world, name, &change),
            "cannot be added or removed",
        );
    }
}
