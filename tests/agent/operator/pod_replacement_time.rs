//! Measures how long a node handles no new flow while its `ovs` pod is replaced.
//!
//! `make bench-pod-replacement` runs this benchmark. It reports times and asserts none. They count
//! from the moment when the old `ovs-vswitchd` closes the integration bridge.
//!
//! `FLOWS` lists the sizes of the flow table. `TUNNELS` adds that many ports with BFD sessions, as
//! on a gateway of a cloud with that many nodes.

use std::io::{Write, copy, sink};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use test_support::central::Topology;
use test_support::daemon::{Daemon, run};
use test_support::{poll_steadily_until, poll_until_true};

use super::fixture::applied_node_with;
use crate::fixture::{Fixture, NODE};

const DEFAULT_FLOWS: &str = "1000 20000 100000";
const REPETITIONS: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(120);
/// An `OFPT_HELLO` of OpenFlow 1.5. The switch closes a connection that sends none.
const HELLO: [u8; 8] = [6, 0, 0, 8, 0, 0, 0, 0];

/// Who fills the tables of the new `ovs-vswitchd` and clears `flow-restore-wait`.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Method {
    OvnChassis,
    /// The baseline: `ovs-save` dumps the flows and replays them, as in `ovs-ctl restart`.
    OvsSave,
}

/// The containers of an `ovs` pod.
struct Pod {
    uid: String,
    _daemons: Vec<Daemon>,
    agent: Daemon,
}

struct Times {
    bridge_created: Duration,
    flows_installed: Duration,
    released: Duration,
}

#[test]
#[ignore = "benchmark: run `make bench-pod-replacement`"]
fn time_without_new_flows() {
    let sizes = std::env::var("FLOWS").unwrap_or_else(|_| DEFAULT_FLOWS.to_owned());
    println!("seconds, as the median and the range of {REPETITIONS} replacements");
    println!("  FLOWS  METHOD      BRIDGE EXISTS     FLOWS INSTALLED   FLAG CLEARED");
    for size in sizes.split_whitespace() {
        measure_size(size.parse().expect("FLOWS must be a list of numbers"));
    }
}

fn measure_size(size: usize) {
    let mut fixture = applied_node_with(&format!("replace-{size}"), Topology::default());
    let mut pod = Pod {
        uid: fixture.pod_uid(),
        _daemons: vec![fixture.pod(&fixture.pod_uid()).start_vswitchd()],
        agent: fixture.world.node_mut(NODE).agent.take().unwrap(),
    };
    let controller = fixture.pod("pod-ovn").start_ovn_controller();
    fixture.wait_condition("ControllerReady", "True/Connected");
    fixture.create_workloads(size);
    let tunnels = std::env::var("TUNNELS").map_or(Ok(0), |number| number.parse());
    create_sessions(&fixture, tunnels.expect("TUNNELS must be a number"));
    let flows = fixture.count_flows().unwrap();

    for method in [Method::OvnChassis, Method::OvsSave] {
        let mut results = Vec::new();
        for number in 0..REPETITIONS {
            let replacement = start_replacement(&mut fixture, format!("{method:?}-{number}"));
            wait_until_idle(&fixture, flows);
            results.push(replace_pod(
                &fixture,
                &pod,
                &replacement,
                &controller,
                method,
            ));
            pod = replacement;
        }

        println!(
            "{flows:7}  {:<10}  {}  {}  {}",
            format!("{method:?}"),
            summarize(&results, |times| times.bridge_created),
            summarize(&results, |times| times.flows_installed),
            summarize(&results, |times| times.released),
        );
    }
}

/// Patch ports stand in for tunnels, because their sessions come up without another node.
fn create_sessions(fixture: &Fixture, number: usize) {
    let mut command = "add-br near -- add-br far".to_owned();
    for n in 0..number / 2 {
        for (bridge, peer) in [("near", "far"), ("far", "near")] {
            command += &format!(
                " -- add-port {bridge} {bridge}{n} -- set interface {bridge}{n} type=patch \
                 options:peer={peer}{n} bfd:enable=true bfd:min_tx=1000"
            );
        }
    }
    fixture.vsctl(&command);

    poll_until_true("the BFD sessions", TIMEOUT, || {
        let up = fixture.vsctl("--bare --columns=name find interface bfd_status:state=up");
        up.split_whitespace().count() == number / 2 * 2
    });
}

fn start_replacement(fixture: &mut Fixture, uid: String) -> Pod {
    fixture.world.node_mut(NODE).pod_uid.clone_from(&uid);
    let database = fixture.pod(&uid).start_database();
    let vswitchd = fixture.pod(&uid).start_vswitchd();
    fixture.world.start_agent(NODE);
    Pod {
        uid,
        _daemons: vec![database, vswitchd],
        agent: fixture.world.node_mut(NODE).agent.take().unwrap(),
    }
}

fn stop_daemons(fixture: &Fixture, uid: &str) {
    let hooks =
        ["ovsdb-server", "ovs-vswitchd"].map(|daemon| fixture.pod(uid).start_pre_stop(daemon));
    for mut hook in hooks {
        assert!(hook.wait(TIMEOUT).success(), "{}", hook.log());
    }
}

/// Waits until the last pod replacement has left nothing to do.
fn wait_until_idle(fixture: &Fixture, flows: usize) {
    fixture.world.central.nbctl(&["--wait=hv", "sync"]);
    fixture.wait_condition("OVSReady", "True/Running");
    assert_eq!(fixture.count_flows().unwrap(), flows);
    // ovn-controller backs off further if it loses a connection that is only seconds old
    // (lib/rconn.c of Open vSwitch), and shows no sign of when that ends.
    thread::sleep(Duration::from_secs(3));
}

fn replace_pod(
    fixture: &Fixture,
    pod: &Pod,
    replacement: &Pod,
    controller: &Daemon,
    method: Method,
) -> Times {
    let node = fixture.world.node(NODE);
    let socket = node.ovs_rundir.join("br-int.mgmt");
    let mut old_bridge = UnixStream::connect(&socket).unwrap();
    old_bridge.write_all(&HELLO).unwrap();

    let flows = fixture.count_flows().unwrap();
    let bystanders = [controller, &replacement.agent];
    let replay = (method == Method::OvsSave).then(|| {
        bystanders.into_iter().for_each(Daemon::pause);
        run_script(
            fixture,
            "\"$OVS_PKGDATADIR/scripts/ovs-save\" save-flows br-int",
        )
    });

    let times = thread::scope(|scope| {
        scope.spawn(|| stop_daemons(fixture, &pod.uid));
        let _ = copy(&mut old_bridge, &mut sink());
        let closed_at = Instant::now();

        poll_steadily_until("the bridge", TIMEOUT, || fixture.count_flows());
        let bridge_created = closed_at.elapsed();

        if let Some(script) = &replay {
            run_script(fixture, script);
        }
        let first_count = fixture.wait_for_first_flows();
        let flows_installed = closed_at.elapsed();
        assert_eq!(first_count, flows, "the flows must arrive all at once");

        let flag = "open_vswitch . other_config";
        if replay.is_some() {
            fixture.vsctl(&format!("remove {flag} flow-restore-wait"));
        }
        poll_steadily_until("the release", TIMEOUT, || {
            let value = fixture.vsctl(&format!("--if-exists get {flag}:flow-restore-wait"));
            value.trim().is_empty().then_some(()).ok_or(value)
        });
        Times {
            bridge_created,
            flows_installed,
            released: closed_at.elapsed(),
        }
    });

    bystanders.into_iter().for_each(Daemon::resume);
    times
}

fn run_script(fixture: &Fixture, script: &str) -> String {
    let mut command = Command::new("sh");
    command.env("OVS_RUNDIR", &fixture.world.node(NODE).ovs_rundir);
    run(command.args(["-ec", script]), TIMEOUT).unwrap()
}

fn summarize(results: &[Times], time: fn(&Times) -> Duration) -> String {
    let mut seconds = Vec::from_iter(results.iter().map(|times| time(times).as_secs_f64()));
    seconds.sort_by(f64::total_cmp);
    let median = seconds[seconds.len() / 2];
    format!(
        "{median:.2} ({:.2}-{:.2})",
        seconds[0],
        seconds[seconds.len() - 1]
    )
}
