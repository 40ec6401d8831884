//! What Prometheus reads from the controller.
use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use test_support::central::Shape;
use test_support::daemon::run;
use test_support::until;
use test_support::world::{GATEWAY_LABEL, SOON, World};

/// The samples of the first controller, by name and labels.
fn samples(world: &World) -> BTreeMap<String, f64> {
    let address = format!("http://127.0.0.1:{}/metrics", world.metrics_ports[0]);
    let text = run(
        Command::new("curl").args(["-fsS", &address]),
        Duration::from_secs(10),
    )
    .expect("metrics");
    let sample = |line: &str| {
        line.rsplit_once(' ')
            .map(|(name, value)| (name.to_owned(), value.parse().unwrap()))
    };
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(sample)
        .collect()
}

#[test]
fn the_metrics_tell_of_a_drain_the_databases_and_the_certificate() {
    const NODE: &str = "metrics-a";
    let world = World::ready(
        "metrics",
        Shape::default().without_northd(),
        &[NODE],
        &[NODE],
    );
    let id = world.recorded_system_id(NODE);
    world.seed_gateway_ports("lr0", 2, &[(&id, 5), ("other", 1)]);
    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    let of_chassis = format!(
        "namespace=\"{}\",chassis=\"{}\"",
        world.namespace, world.chassis
    );
    let expected = [
        "ovn_chassis_controller_is_leader".to_owned(),
        "ovn_chassis_controller_nodes{phase=\"Evacuated\",reason=\"NorthboundConfirmed\"}"
            .to_owned(),
        "ovn_chassis_controller_drain_duration_seconds_count".to_owned(),
        format!(
            "ovn_chassis_controller_database_connected{{{of_chassis},database=\"OVN_Northbound\"}}"
        ),
        format!(
            "ovn_chassis_controller_database_connected{{{of_chassis},database=\"OVN_Southbound\"}}"
        ),
    ];
    until("the drain in the metrics", SOON, || {
        let samples = samples(&world);
        match expected
            .iter()
            .find(|name| samples.get(*name) != Some(&1.0))
        {
            Some(missing) => Err(format!("{missing} is not 1 in {samples:#?}")),
            None => Ok(()),
        }
    });
    let samples = samples(&world);
    let of = |prefix: &str| {
        samples
            .iter()
            .find(|(name, _)| name.starts_with(prefix))
            .expect("a sample")
            .1
    };
    assert!(*of("ovn_chassis_controller_certificate_expiry_timestamp_seconds{") > 1.0e9);
    assert!(*of("ovn_chassis_controller_api_requests_total{result=\"ok\"}") > 0.0);
}
