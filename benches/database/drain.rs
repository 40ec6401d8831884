//! A complete drain of one gateway chassis in a deployment with 20,000 gateway ports.
//!
//! Both implementations list the ports that are active on the chassis, lower its priorities, list
//! the ports again, remove its rows and verify the result. The time that other chassis need to take
//! over the ports depends on neither and is excluded.

use std::process::Command;
use std::time::{Duration, Instant};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovn::northbound::{self, GatewayIndex};
use ovn_chassis_ovn::southbound::ChassisIndex;
use test_support::ovsdb::{NORTHBOUND, SOUTHBOUND, Server, Transport};
use test_support::pki::CertificateAuthority;

use crate::baseline::{parse_references, query_command, remove_command};
use crate::measure::{Job, Measurement, Target, connect};
use crate::report::{CaseResult, Goal};
use crate::{REPETITIONS, TIMEOUT, assert_job_done, median, restore_snapshot, save_snapshot, seed};

const NAME: &str = "drain-20000";
const PORTS: usize = 20_000;

pub async fn run() -> CaseResult {
    eprintln!("{NAME}: seeding");
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new("bench");
    let transport = Transport::Tls(&ca);
    let mut nb_server = Server::standalone(&dir.path().join("nb"), NORTHBOUND, transport);
    let sb_server = Server::standalone(&dir.path().join("sb"), SOUTHBOUND, transport);
    seed::fill(&nb_server, NORTHBOUND, PORTS).await;
    seed::fill_gateway_bindings(&sb_server, PORTS).await;
    nb_server.kill();
    save_snapshot(&nb_server);

    let tls = ca.write(dir.path(), "client", &ca.identity_for("client.example"));
    let nb = Target {
        remote: nb_server.remote(),
        tls: tls.clone(),
    };
    let sb = Target {
        remote: sb_server.remote(),
        tls,
    };

    let mut ours = Vec::new();
    let mut baseline = Vec::new();
    for repetition in 1..=REPETITIONS {
        eprintln!("{NAME}: run {repetition} of {REPETITIONS}");
        restore_snapshot(&mut nb_server);
        ours.push(Measurement {
            job: drain_with_client(&nb, &sb).await,
            ..Measurement::default()
        });
        assert_job_done(Job::Evacuate, &nb_server);

        restore_snapshot(&mut nb_server);
        baseline.push(Measurement {
            job: drain_with_tools(&nb, &sb),
            ..Measurement::default()
        });
        assert_job_done(Job::Evacuate, &nb_server);
    }

    CaseResult {
        name: NAME,
        goal: Goal {
            speedup: 10.0,
            byte_reduction: 0,
        },
        ours: median(ours),
        baseline: median(baseline),
    }
}

/// Drains like the controller, which already monitors both databases when a drain starts.
async fn drain_with_client(nb: &Target, sb: &Target) -> Duration {
    let (client, gateways) = connect::<GatewayIndex>(nb, NORTHBOUND).await;
    let (_sb_client, bindings) = connect::<ChassisIndex>(sb, SOUTHBOUND).await;
    let chassis = SystemId::new(seed::leaving_chassis());

    let start = Instant::now();
    let active_ports = bindings
        .read(|index| index.ports_on(&chassis).clone())
        .unwrap();
    assert!(!active_ports.is_empty());

    let view = gateways
        .read(|index| index.view(&chassis, &Default::default()))
        .unwrap();
    let lowering = northbound::plan_lowering(
        &view,
        |_, _| Some(true),
        |port| active_ports.contains(&port.name),
    );
    northbound::commit_steps(&client, &chassis, &lowering, TIMEOUT)
        .await
        .unwrap();
    gateways
        .wait_for(TIMEOUT, |index| index.is_lowered(&chassis))
        .await;
    bindings
        .read(|index| index.ports_on(&chassis).clone())
        .unwrap();

    let view = gateways
        .read(|index| index.view(&chassis, &Default::default()))
        .unwrap();
    northbound::commit_evacuation(&client, &view, &[], TIMEOUT)
        .await
        .unwrap();
    assert!(
        gateways
            .wait_for(TIMEOUT, |index| index.count(&chassis) == 0)
            .await
    );
    start.elapsed()
}

fn drain_with_tools(nb: &Target, sb: &Target) -> Duration {
    let chassis = seed::leaving_chassis();

    let start = Instant::now();
    let find_chassis = format!("--bare --columns=_uuid find chassis name={chassis}");
    let uuid = run_tool("ovn-sbctl", sb, &find_chassis);
    let find_active_ports = format!(
        "--bare --columns=logical_port find port_binding chassis={} type=chassisredirect",
        uuid.trim()
    );
    assert!(!run_tool("ovn-sbctl", sb, &find_active_ports).is_empty());

    let query = format!("--format=json {}", query_command(&chassis));
    let references = parse_references(&run_tool("ovn-nbctl", nb, &query));
    let lower: Vec<String> = references
        .iter()
        .map(|reference| format!("set Gateway_Chassis {} priority=0", reference.row))
        .collect();
    run_tool("ovn-nbctl", nb, &lower.join(" -- "));
    run_tool("ovn-sbctl", sb, &find_active_ports);

    run_tool("ovn-nbctl", nb, &remove_command(&references));
    let verify = format!("--bare --columns=_uuid find Gateway_Chassis chassis_name={chassis}");
    run_tool("ovn-nbctl", nb, &verify);
    start.elapsed()
}

fn run_tool(tool: &str, target: &Target, command_line: &str) -> String {
    let output = Command::new(tool)
        .args(target.tool_arguments())
        .args(command_line.split_whitespace())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{tool}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}
