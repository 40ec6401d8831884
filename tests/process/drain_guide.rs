//! Runs the kubectl commands of the drain guide against the controller, a real agent and its hooks.

use std::process::Command;
use std::time::Duration;

use rstest::rstest;
use serde_json::json;
use test_support::central::Topology;
use test_support::daemon::run;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World, hash8};
use test_support::{binaries, poll_until, poll_until_true};

use crate::gateways::has_gateway_flag;
use crate::sidecar::{Cloud, NODE};

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(90);

const FIND_NODE: &str = r#"
unset NODE HASH
NODE="$(kubectl get nodes -l openstack.c5c3.io/chassis=true \
  -o jsonpath='{.items[0].metadata.name}')"
HASH="$(printf '%s' "$NODE" | sha256sum | cut -c1-8)"
echo "$NODE -> $HASH"
"#;

const EVACUATE: &str = r#"
kubectl label node "$NODE" openstack.c5c3.io/gateway-
kubectl wait --for=create -n openstack "job/controlplane-chassis-evacuate-${HASH}" --timeout=30s
kubectl wait --for=condition=complete -n openstack \
  "job/controlplane-chassis-apply-${HASH}" --timeout=5m
kubectl wait --for=condition=complete -n openstack \
  "job/controlplane-chassis-evacuate-${HASH}" --timeout=5m
"#;

const SHOW_GATEWAY_STATUS: &str = r#"
echo "[$(kubectl get ovnchassis controlplane-chassis -n openstack \
  -o jsonpath='{.status.nodes[0].gatewayEvacuated} {.status.nodes[0].gateway}')]"
"#;

const REMOVE_CHASSIS_LABEL: &str = r#"
kubectl label node "$NODE" openstack.c5c3.io/chassis-
kubectl wait --for=jsonpath='{.spec.role}'=None -n openstack ovnchassisnode/"$NODE" --timeout=30s
"#;

const SHOW_CONFIG_MAP_ENTRY: &str = r#"
echo "[$(kubectl get configmap controlplane-chassis-nodes -n openstack \
  -o jsonpath="{.data['$NODE']}")]"
"#;

const WAIT_FOR_DEREGISTRATION: &str = r#"
kubectl wait --for=condition=complete -n openstack \
  "job/controlplane-chassis-chassis-del-${HASH}" --timeout=5m
echo "[$(kubectl get ovnchassis controlplane-chassis -n openstack \
  -o jsonpath='{.status.nodes} {.status.desiredNumberScheduled}')]"
"#;

const WAIT_FOR_IDLE: &str = r#"
REASON='{.status.conditions[?(@.type=="MaintenanceReady")].reason}'
kubectl wait --for=jsonpath="$REASON"=MaintenanceIdle -n openstack \
  ovnchassis/controlplane-chassis --timeout=30s
echo "[$(kubectl get ovnchassis controlplane-chassis -n openstack -o jsonpath="$REASON")]"
"#;

const WAIT_FOR_FAILURE: &str = r#"
kubectl label node "$NODE" openstack.c5c3.io/gateway-
kubectl wait --for=create -n openstack "job/controlplane-chassis-evacuate-${HASH}" --timeout=30s
kubectl wait --for=condition=failed -n openstack \
  "job/controlplane-chassis-evacuate-${HASH}" --timeout=1m
"#;

const SHOW_EVENTS: &str =
    "kubectl get events -n openstack --field-selector reason=ChassisMaintenanceJobFailed";

const RETRY: &str = r#"
kubectl delete job -n openstack "controlplane-chassis-evacuate-${HASH}"
kubectl wait --for=create -n openstack "job/controlplane-chassis-evacuate-${HASH}" --timeout=30s
kubectl wait --for=condition=complete -n openstack \
  "job/controlplane-chassis-evacuate-${HASH}" --timeout=1m
"#;

/// Runs `script` with `$NODE` and `$HASH` set, and returns its output. Panics if a command fails.
#[track_caller]
fn run_step(world: &World, script: &str) -> String {
    let inherited_path = std::env::var("PATH").unwrap_or_default();
    let path = format!("{}:{inherited_path}", binaries::tools_dir().display());
    let mut command = Command::new("bash");
    command
        .args(["-e", "-o", "pipefail", "-c", script])
        .env("PATH", path)
        .env("HOME", world.dir.path())
        .env("KUBECONFIG", &world.control_plane.admin_kubeconfig)
        .env("NODE", NODE)
        .env("HASH", hash8(NODE));
    run(&mut command, SCRIPT_TIMEOUT).unwrap_or_else(|error| panic!("{error}"))
}

#[track_caller]
fn assert_last_line(world: &World, script: &str, expected: &str) {
    let output = run_step(world, script);
    assert_eq!(output.lines().last(), Some(expected), "{output}");
}

/// Follows the guide up to the removal of the chassis label. The gateway shares its three ports
/// with `other_gateways`.
pub fn start_drain(world: &World, other_gateways: &[(&str, u32)]) {
    let id = world.recorded_system_id(NODE);
    let mut gateways = vec![(id.as_str(), 5)];
    gateways.extend(other_gateways);
    world.seed_gateway_ports("lr0", 2, &gateways);
    world.seed_ha_group("lr0", "group0", &gateways);
    poll_until_true("the chassis to register", DEFAULT_TIMEOUT, || {
        world.central.chassis_names() == [id.as_str()]
    });

    let output = run_step(world, FIND_NODE);
    assert_eq!(output.trim(), format!("{NODE} -> {}", hash8(NODE)));

    run_step(world, EVACUATE);
    assert_last_line(world, SHOW_GATEWAY_STATUS, "[true ]");
    let rows = world.central.gateway_rows();
    assert!(!rows.contains(&id), "{rows:?}");
    assert_eq!(rows.len(), 3 * other_gateways.len());
    assert!(!has_gateway_flag(world, NODE));

    run_step(world, REMOVE_CHASSIS_LABEL);
    let entry = poll_until(
        "the ConfigMap to mark the node as leaving",
        DEFAULT_TIMEOUT,
        || {
            let entry = run_step(world, SHOW_CONFIG_MAP_ENTRY);
            if entry.trim_end().ends_with("LEAVING=true]") {
                Ok(entry)
            } else {
                Err(entry)
            }
        },
    );
    assert!(entry.contains(&format!("SYSTEM_ID={id}")), "{entry}");
    assert_eq!(
        world.central.chassis_names(),
        [id.as_str()],
        "the chassis must stay registered while its pods run"
    );
}

/// Follows the rest of the guide, once the node's pods are gone.
pub fn finish_drain(world: &World) {
    assert_last_line(world, WAIT_FOR_DEREGISTRATION, "[ 0]");
    assert_last_line(world, SHOW_CONFIG_MAP_ENTRY, "[]");
    assert_last_line(world, WAIT_FOR_IDLE, "[MaintenanceIdle]");
    for table in ["chassis", "chassis_private", "encap"] {
        assert!(world.central.southbound_names(table).is_empty(), "{table}");
    }
}

#[rstest]
#[case::one_of_two_gateways(&[("foreign", 1)])]
#[case::only_gateway(&[])]
fn drains(#[case] other_gateways: &[(&str, u32)]) {
    let mut cloud = Cloud::new();
    cloud.install("chassis");
    cloud.start_agent();
    cloud.world.wait_gateway(NODE);

    start_drain(&cloud.world, other_gateways);
    cloud.delete_pod();
    finish_drain(&cloud.world);
}

#[test]
fn retries_a_failed_job() {
    let mut world = World::with_guide_names(Topology::default());
    world.create_chassis(json!({}));
    world.add_node(NODE, true, true);
    world.start_controller(&["--job-deadline-seconds", "8"], &[]);
    world.start_agent(NODE);
    world.wait_applied(NODE);
    let id = world.recorded_system_id(NODE);
    world.seed_gateway_ports("lr0", 1, &[(&id, 1)]);
    let job = world.job_name("evacuate", NODE);

    world.central.northbound.members[0].daemon.pause();
    run_step(&world, WAIT_FOR_FAILURE);
    poll_until("an event that names the Job", DEFAULT_TIMEOUT, || {
        let events = run_step(&world, SHOW_EVENTS);
        if events.contains(&job) {
            Ok(())
        } else {
            Err(events)
        }
    });
    let condition = world.wait_condition("MaintenanceReady", "False", "MaintenanceJobFailed");
    let message = condition["message"].as_str().unwrap();
    assert!(message.contains(&job), "{message}");
    assert!(message.contains(NODE), "{message}");

    world.central.northbound.members[0].daemon.resume();
    run_step(&world, RETRY);
    assert_last_line(&world, SHOW_GATEWAY_STATUS, "[true ]");
    assert!(world.central.gateway_rows().is_empty());
}

/// The commands with which CobaltCore's users follow a promotion.
const FOLLOW_PROMOTION: &str = r#"
kubectl label node "$NODE" openstack.c5c3.io/gateway=true --overwrite
kubectl wait --for=create -n openstack "job/controlplane-chassis-apply-${HASH}" --timeout=30s
kubectl wait --for=condition=Complete -n openstack \
  "job/controlplane-chassis-apply-${HASH}" --timeout=1m
kubectl get jobs -n openstack \
  -l app.kubernetes.io/instance=controlplane-chassis,app.kubernetes.io/component=maintenance \
  -o custom-columns=NODE:.spec.template.spec.nodeName
"#;

#[test]
fn promotion_has_an_apply_job() {
    let mut cloud = Cloud::new();
    cloud.world.label(NODE, &[(GATEWAY_LABEL, None)]);
    let options = ("ovn-cms-options", "availability-zones=nova");
    cloud.world.node(NODE).set_external_ids(&[options]);
    cloud.install("chassis");
    cloud.start_agent();
    let world = &cloud.world;
    world.wait_applied(NODE);

    assert_last_line(world, FOLLOW_PROMOTION, NODE);
    assert!(has_gateway_flag(world, NODE));

    // The drain has an `apply` Job of its own.
    let promotion = world.job("apply", NODE).unwrap();
    run_step(world, EVACUATE);
    let drain = world.wait_job("apply", NODE, "Complete");
    assert_ne!(drain["metadata"]["uid"], promotion["metadata"]["uid"]);
}
