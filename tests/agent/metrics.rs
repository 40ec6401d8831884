//! The metrics of the uplinks, scraped from an agent next to a real `ovs-vswitchd`.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use serde_json::json;

use crate::fixture::{Fixture, NODE};
use test_support::daemon::run;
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
