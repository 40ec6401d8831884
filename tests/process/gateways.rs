//! How a drain reports on gateway ports, and how it copes with other database clients.
use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::kube_api::{self, EVENT, OVN_CHASSIS};
use test_support::poll_until;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};

use crate::history;

/// How long the controller waits after the last port has left, before the drain goes on.
pub const VACATED_SETTLE_PERIOD: Duration = Duration::from_secs(1);

/// Starts a world whose only node is a gateway. Returns it with the node's system ID.
pub fn single_gateway(test: &str, node: &str) -> (World, String) {
    let world = World::ready(test, Topology::default().without_northd(), &[node], &[node]);
    let id = world.recorded_system_id(node);
    (world, id)
}

/// Merges `spec` into the spec of the OVNChassis.
pub fn patch_spec(world: &World, spec: Value) {
    let patch = json!({"spec": spec});
    world
        .kube
        .merge(OVN_CHASSIS, &world.namespace, &world.chassis, patch);
}

/// Returns whether the node's `ovn-cms-options` contain `enable-chassis-as-gw`.
pub fn has_gateway_flag(world: &World, node: &str) -> bool {
    let options = world.node(node).external_id("ovn-cms-options");
    options.contains("enable-chassis-as-gw")
}

/// Waits for an event or a drain status of `node` that contains all `fragments`, and returns it.
#[track_caller]
pub fn wait_for_message(world: &World, node: &str, fragments: &[&str]) -> String {
    poll_until(
        &format!("a message with {fragments:?}"),
        DEFAULT_TIMEOUT,
        || {
            let events = world.kube.list(EVENT, &world.namespace, "");
            let mut messages: Vec<String> = events
                .iter()
                .filter_map(|event| event["message"].as_str())
                .map(str::to_owned)
                .collect();
            messages.push(world.node_status(node).unwrap_or_default()["message"].to_string());
            messages.push(
                world.chassis_node(node).unwrap_or_default()["status"]["lifecycle"].to_string(),
            );

            messages
                .iter()
                .find(|message| fragments.iter().all(|fragment| message.contains(fragment)))
                .cloned()
                .ok_or_else(|| messages.join(" | "))
        },
    )
}

/// Waits until the drain status of `node` reports `count` remaining bindings.
#[track_caller]
pub fn wait_for_bindings(world: &World, node: &str, count: i64) {
    poll_until(
        &format!("{count} remaining bindings"),
        DEFAULT_TIMEOUT,
        || {
            let record = world.node_status(node).unwrap_or_default();
            if record["remainingBindings"] == count {
                Ok(())
            } else {
                Err(record)
            }
        },
    );
}

/// Returns the UUID of the Southbound row that matches `condition`, if there is one.
pub fn find_southbound_row(world: &World, table: &str, condition: &str) -> Option<String> {
    let output = world.central.sbctl(&[
        "--bare",
        "--no-headings",
        "--columns=_uuid",
        "find",
        table,
        condition,
    ]);
    output.split_whitespace().next().map(str::to_owned)
}

/// Binds the `chassisredirect` port of `port` to `chassis`, as ovn-controller would.
///
/// Creates the Port_Binding row if necessary, as ovn-northd would.
pub fn bind_port(world: &World, port: &str, chassis: &str) {
    let chassis_uuid = find_southbound_row(world, "chassis", &format!("name={chassis}"));
    let chassis_column = format!("chassis={}", chassis_uuid.unwrap_or_default());
    let port_column = format!("logical_port=cr-{port}");

    if let Some(binding) = find_southbound_row(world, "port_binding", &port_column) {
        world
            .central
            .sbctl(&["set", "port_binding", &binding, &chassis_column, "up=true"]);
        return;
    }

    let bindings = world
        .central
        .sbctl(&["--bare", "--columns=_uuid", "list", "port_binding"]);
    let tunnel_key = format!("tunnel_key={}", 10 + bindings.lines().count());
    world.central.sbctl(&[
        "--id=@dp",
        "create",
        "datapath_binding",
        &tunnel_key,
        &format!("external_ids:name=dp-{port}"),
        "--",
        "create",
        "port_binding",
        &port_column,
        "type=chassisredirect",
        &tunnel_key,
        "datapath=@dp",
        &chassis_column,
    ]);
}

/// Unbinds the `chassisredirect` port of `port`, as the ovn-controller that loses it would.
pub fn release_port(world: &World, port: &str) {
    let binding = format!("cr-{port}");
    world
        .central
        .sbctl(&["clear", "port_binding", &binding, "chassis"]);
}

/// Registers a chassis that has a bridge mapping for one physical network.
pub fn register_with_network(world: &World, chassis: &str, network: &str) {
    world.central.seed_chassis(&[chassis]);
    let mappings = format!("other_config:ovn-bridge-mappings=\"{network}:br-ex\"");
    world.central.sbctl(&["set", "chassis", chassis, &mappings]);
}

/// Connects the router port `lr0-p0` to a switch with a localnet port on `physnet1`.
pub fn connect_to_physnet1(world: &World) {
    let commands = [
        "ls-add outside",
        "lsp-add outside to-lr0",
        "lsp-set-type to-lr0 router",
        "lsp-set-options to-lr0 router-port=lr0-p0",
        "lsp-add outside wire",
        "lsp-set-type wire localnet",
        "lsp-set-options wire network_name=physnet1",
        "lsp-set-addresses wire unknown",
    ];
    let transaction = commands.join(" -- ");
    world
        .central
        .nbctl(&transaction.split(' ').collect::<Vec<_>>());
}

#[test]
fn last_gateway_names_its_ports() {
    let node = "last-a";
    let (world, id) = single_gateway("last", node);
    world.central.seed_chassis(&[&id, "foreign"]);
    world.seed_gateway_ports("lr0", 3, &[(&id, 2)]);
    world.seed_gateway_ports("lr1", 1, &[(&id, 2), ("foreign", 1)]);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);

    let message = wait_for_message(&world, node, &["lr0-p0"]);
    assert!(
        !message.contains("lr1-p0"),
        "lr1-p0 has another gateway: {message}"
    );
    history::assert_invariants(&world);
}

#[test]
fn blocked_drain_waits_for_another_gateway() {
    let node = "hold-a";
    let (world, id) = single_gateway("hold", node);
    patch_spec(&world, json!({"drain": {"lastGateway": "Block"}}));
    world.central.seed_chassis(&[&id, "foreign"]);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2)]);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");
    wait_for_message(&world, node, &["lr0-p0"]);

    let record = world.node_status(node).unwrap();
    assert_eq!(record["reason"], "LastGateway", "{record}");
    assert_eq!(record["gateway"], true, "{record}");
    assert_eq!(world.central.gateway_rows().len(), 2);
    assert!(has_gateway_flag(&world, node));
    let job = world.job("evacuate", node).unwrap_or_default();
    assert!(
        job["status"]["startTime"].is_null(),
        "the deadline must not run while the drain is blocked"
    );

    for port in ["lr0-p0", "lr0-p1"] {
        world
            .central
            .nbctl(&["lrp-set-gateway-chassis", port, "foreign", "1"]);
    }
    world.wait_evacuated(node);
    assert_eq!(world.central.gateway_rows(), ["foreign", "foreign"]);
    history::assert_invariants(&world);
}

#[test]
fn relabeling_cancels_blocked_drain() {
    let node = "cancel-hold-a";
    let (world, id) = single_gateway("cancel-hold", node);
    patch_spec(&world, json!({"drain": {"lastGateway": "Block"}}));
    world.seed_gateway_ports("lr0", 1, &[(&id, 2)]);
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");

    world.label(node, &[(GATEWAY_LABEL, Some("true"))]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceIdle");
    world.wait_gateway(node);

    assert_eq!(world.central.gateway_rows(), [id]);
    history::assert_invariants(&world);
}

#[test]
fn failed_job_names_stuck_binding() {
    let node = "stuck-a";
    let mut world = World::new("stuck", Topology::default().without_northd());
    world.create_chassis(json!({}));
    world.add_node(node, true, true);
    world.start_controller(&["--job-deadline-seconds", "3"], &[]);
    world.start_agent(node);
    world.wait_applied(node);
    let id = world.recorded_system_id(node);
    world.central.seed_chassis(&[&id, "foreign"]);
    world.seed_gateway_ports("lr0", 1, &[(&id, 2), ("foreign", 1)]);
    bind_port(&world, "lr0-p0", &id);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    let job = world.wait_job("evacuate", node, "Failed");

    let message = kube_api::condition(&job, "Failed").unwrap()["message"].to_string();
    assert!(message.contains("lr0-p0"), "{message}");
    wait_for_message(&world, node, &["lr0-p0"]);
}

#[test]
fn gateway_without_physnet_does_not_count() {
    let node = "physnet-a";
    let mut world = World::new("physnet", Topology::default().without_northd());
    world.create_chassis(json!({
        "bridgeMappings": [{"physicalNetwork": "physnet1", "bridge": "br-ex"}],
        "drain": {"lastGateway": "Block"},
    }));
    world.add_node(node, true, true);
    world.start_controller(&[], &[]);
    world.start_agent(node);
    world.wait_applied(node);
    let id = world.recorded_system_id(node);
    register_with_network(&world, &id, "physnet1");
    register_with_network(&world, "unmapped", "physnet2");
    world.seed_gateway_ports("lr0", 1, &[(&id, 2), ("unmapped", 1)]);
    connect_to_physnet1(&world);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_for_message(&world, node, &["lr0-p0"]);
    world.wait_condition("MaintenanceReady", "True", "MaintenanceDeferred");
    assert_eq!(world.central.gateway_rows().len(), 2);

    // The port is still reported after the drain, although it has a row left.
    world.let_last_gateway_leave();
    world.wait_evacuated(node);
    assert_eq!(world.central.gateway_rows(), ["unmapped"]);
    let message = world.node_status(node).unwrap()["message"].to_string();
    assert!(
        message.contains("1 port without a working gateway now: lr0-p0"),
        "{message}"
    );
    poll_until("the drain status to list the port", DEFAULT_TIMEOUT, || {
        let drain = world.chassis_node(node).unwrap_or_default()["status"]["lifecycle"].take();
        if drain["phase"] == "Evacuated" && drain["ports"] == json!(["lr0-p0"]) {
            Ok(())
        } else {
            Err(drain)
        }
    });
}

#[test]
fn status_counts_remaining_bindings() {
    let node = "count-a";
    let (world, id) = single_gateway("count", node);
    world.central.seed_chassis(&[&id, "foreign"]);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2), ("foreign", 1)]);
    bind_port(&world, "lr0-p0", &id);
    bind_port(&world, "lr0-p1", &id);

    world.label(node, &[(GATEWAY_LABEL, None)]);
    wait_for_bindings(&world, node, 2);
    bind_port(&world, "lr0-p0", "foreign");
    wait_for_bindings(&world, node, 1);
    bind_port(&world, "lr0-p1", "foreign");
    wait_for_bindings(&world, node, 0);
    world.wait_evacuated(node);
}

#[test]
fn recreated_rows_are_removed() {
    let node = "recreated-a";
    let (world, id) = single_gateway("recreated", node);
    world.seed_gateway_ports("lr0", 3, &[(&id, 2), ("foreign", 1)]);
    world.label(node, &[(GATEWAY_LABEL, None)]);
    world.wait_evacuated(node);

    for group in ["group0", "group1"] {
        world
            .central
            .nbctl(&["lrp-set-gateway-chassis", "lr0-p1", &id, "2"]);
        world.central.nbctl(&[
            "ha-chassis-group-add",
            group,
            "--",
            "ha-chassis-group-add-chassis",
            group,
            &id,
            "3",
        ]);
        poll_until("the rows to be removed again", DEFAULT_TIMEOUT, || {
            let rows = world.central.gateway_rows();
            if rows.contains(&id) {
                Err(format!("{rows:?}"))
            } else {
                Ok(())
            }
        });
    }
    assert_eq!(world.central.gateway_rows(), ["foreign"; 3]);
    assert_eq!(world.node_status(node).unwrap()["gatewayEvacuated"], true);

    // Once the node is a gateway again, its rows are kept.
    world.label(node, &[(GATEWAY_LABEL, Some("true"))]);
    world.wait_gateway(node);
    world.reconcile_rows_of(&id, || {
        world
            .central
            .nbctl(&["lrp-set-gateway-chassis", "lr0-p1", &id, "2"]);
    });
    assert!(world.central.gateway_rows().contains(&id));
    history::assert_invariants(&world);
}

#[test]
fn repeated_drains_get_new_jobs() {
    let node = "repeat-a";
    let (world, id) = single_gateway("repeat", node);

    let mut job_uids = BTreeSet::new();
    for round in 0..4 {
        world.seed_gateway_ports(&format!("lr{round}"), 2, &[(&id, 2), ("foreign", 1)]);
        world.label(node, &[(GATEWAY_LABEL, None)]);
        world.wait_evacuated(node);

        let job = world.wait_job("evacuate", node, "Complete");
        let is_new = job_uids.insert(job["metadata"]["uid"].to_string());
        assert!(is_new, "round {round} reused the Job of an earlier drain");
        assert!(!world.central.gateway_rows().contains(&id));

        world.label(node, &[(GATEWAY_LABEL, Some("true"))]);
        world.wait_gateway(node);
    }
    history::assert_invariants(&world);
}
