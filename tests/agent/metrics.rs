//! The metrics of the uplinks, scraped from an agent next to a real `ovs-vswitchd`.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use rstest::rstest;
use serde_json::json;

use crate::fixture::{Fixture, NODE};
use test_support::daemon::run;
use test_support::kube_api::OVN_CHASSIS_NODE;
use test_support::poll_until;
use test_support::world::DEFAULT_TIMEOUT;

/// The default of Prometheus.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

/// The samples of a scrape. The keys are the series, with labels but without the prefix.
type Samples = BTreeMap<String, u64>;

fn scrape(fixture: &Fixture) -> Samples {
    let agent = fixture.world.node(NODE).agent.as_ref().unwrap();
    let cmdline = std::fs::read_to_string(format!("/proc/{}/cmdline", agent.pid().unwrap()));
    let cmdline = cmdline.unwrap();
    let mut args = cmdline.split('\0');
    args.find(|arg| *arg == "--metrics-addr");

    let url = format!("http://{}/metrics", args.next().unwrap());
    let text = run(Command::new("curl").args(["-fsS", &url]), SCRAPE_TIMEOUT).unwrap();
    text.lines()
        .filter_map(|line| line.strip_prefix("ovn_chassis_agent_")?.rsplit_once(' '))
        .map(|(series, value)| (series.replace("{}", ""), value.parse().unwrap()))
        .collect()
}

/// A gateway has addresses on external networks too.
#[rstest]
#[case::variable(Some("127.67.0.1"), "127.67.0.2", "127.67.0.1")]
#[case::node(None, "127.67.1.2", "127.67.1.2")]
fn listens_on_the_address_of_the_node_only(
    #[case] host_ip: Option<&str>,
    #[case] node_ip: &str,
    #[case] expected: &str,
) {
    let world = Fixture::new("agent-address").world;
    let spec = json!({"chassisName": "c", "nodeName": NODE, "external": true, "nodeIP": node_ip});
    let object = json!({"metadata": {"name": NODE}, "spec": spec});
    world
        .kube
        .create(OVN_CHASSIS_NODE, &world.namespace, object);

    let mut command = world.agent_command(&world.ensure_pod(NODE));
    let flag = command.arguments.iter().position(|a| a == "--metrics-addr");
    command.arguments.drain(flag.unwrap()..=flag.unwrap() + 1);
    let agent = command.env("HOST_IP", host_ip.unwrap_or_default()).start();

    let process = format!("pid={},", agent.pid().unwrap());
    poll_until("the listener", DEFAULT_TIMEOUT, || {
        let sockets = run(Command::new("ss").arg("-Hltnp"), DEFAULT_TIMEOUT).unwrap();
        let own = sockets.lines().filter(|line| line.contains(&process));
        let own = Vec::from_iter(own.filter_map(|line| line.split_whitespace().nth(3)));
        let is_expected = own == [format!("{expected}:9478")];
        is_expected.then_some(()).ok_or(format!("{own:?}"))
    });
}

#[track_caller]
pub fn wait_for(fixture: &Fixture, what: &str, is_done: impl Fn(&Samples) -> bool) -> Samples {
    poll_until(what, DEFAULT_TIMEOUT, || {
        let samples = scrape(fixture);
        if is_done(&samples) {
            Ok(samples)
        } else {
            Err(format!("{samples:#?}"))
        }
    })
}

#[test]
fn metrics_follow_the_uplink() {
    let fixture = Fixture::applied("agent-metrics");
    fixture.map_network("Gateway");
    fixture.vsctl("add-port br-ex eth1 -- set interface eth1 type=dummy");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    fixture.wait_condition("UplinksReady", "True/UplinksUp");

    let samples = scrape(&fixture);
    let uplink_up = r#"uplink_up{network="ext"}"#;
    assert_eq!(samples[uplink_up], 1);
    assert_eq!(samples[r#"uplink_needed{network="ext"}"#], 1);

    let args = ["netdev-dummy/set-admin-state", "eth1", "down"];
    fixture.appctl(&args).unwrap();
    wait_for(&fixture, "the uplink to be down", |samples| {
        samples.get(uplink_up) == Some(&0)
    });

    fixture.vsctl("remove open_vswitch . external_ids ovn-bridge-mappings");
    fixture.patch_spec(json!({"bridgeMappings": []}));
    wait_for(&fixture, "the network to disappear", |samples| {
        !samples.keys().any(|series| series.contains("network="))
    });
}
