//! The whole drain of one gateway of a cloud with 20,000 gateway ports, reads included.
//!
//! Both ways look which ports sit on the chassis, put it below the others, see whether the ports have left, take its rows
//! out and look again. What the other chassis need to take the ports over is nobody's merit and left out.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use ovn_chassis::model::ids::SystemId;
use ovn_chassis::ovn::indexed::{Index, Indexed};
use ovn_chassis::ovn::northbound::{self, GatewayIndex};
use ovn_chassis::ovn::southbound::ChassisIndex;
use ovn_chassis::ovsdb::{Client, ServerNames, Settings, TlsMaterial};
use tokio::sync::watch;

use crate::certificates::Authority;
use crate::launch::{NORTHBOUND, SOUTHBOUND, Server, Transport};
use crate::measure::{Measured, removals};
use crate::report::Figures;
use crate::{PATIENCE, REPETITIONS, median, seed};

const PORTS: usize = 20_000;

struct Databases {
    northbound: Server,
    southbound: Server,
    material: TlsMaterial,
    /// The same in files: CA, certificate, key.
    files: [PathBuf; 3],
}

pub async fn run() -> Figures {
    eprintln!("drain-20000: seeding");
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("bench");
    let material = authority.client();
    let write = |name: &str, bytes: &[u8]| {
        let path = folder.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path
    };
    let files = [
        write("client-ca.pem", &material.ca),
        write("client-cert.pem", &material.certificate),
        write("client-key.pem", &material.key),
    ];
    let start = |name: &str, database| {
        Server::standalone(
            &folder.path().join(name),
            database,
            Transport::Tls(&authority),
        )
    };
    let (northbound, southbound) = (start("nb", NORTHBOUND), start("sb", SOUTHBOUND));
    let mut all = Databases {
        northbound,
        southbound,
        material,
        files,
    };
    seed::fill(&all.northbound, NORTHBOUND.0, PORTS).await;
    seed::fill_gateway_bindings(&all.southbound, PORTS).await;
    let database = folder.path().join("nb/db");
    let kept = folder.path().join("db.seeded");
    all.northbound.kill();
    std::fs::copy(&database, &kept).unwrap();
    let (mut ours, mut baseline) = (Vec::new(), Vec::new());
    for repetition in 1..=REPETITIONS {
        eprintln!("drain-20000: run {repetition} of {REPETITIONS}");
        for (way, times) in [(true, &mut ours), (false, &mut baseline)] {
            all.northbound.kill();
            std::fs::copy(&kept, &database).unwrap();
            all.northbound.start();
            let job = if way {
                by_us(&all).await
            } else {
                by_tools(&all)
            };
            times.push(Measured {
                job,
                ..Measured::default()
            });
            let chassis = format!("chassis_name={}", seed::leaving());
            let left = all.northbound.ctl(&[
                "--bare",
                "--columns=_uuid",
                "find",
                "Gateway_Chassis",
                &chassis,
            ]);
            assert_eq!(left, "", "the Northbound still names the chassis");
        }
    }
    Figures {
        name: "drain-20000",
        goal: (10.0, 0),
        ours: median(ours),
        baseline: median(baseline),
    }
}

async fn follow<I: Index>(
    server: &Server,
    name: &str,
    material: &TlsMaterial,
) -> (Client, Indexed<I>) {
    let tls = watch::channel(Some(material.clone())).1;
    let client = Client::spawn(
        Settings::new(server.remote().parse().unwrap(), name).with_tls(tls, ServerNames::ChainOnly),
    );
    let index = Indexed::follow(&client, |_| {}).unwrap();
    assert!(index.until(PATIENCE, |_| true).await);
    (client, index)
}

/// As the controller does it: its clients are connected and follow both databases when the drain begins.
async fn by_us(all: &Databases) -> Duration {
    let (client, gateways) =
        follow::<GatewayIndex>(&all.northbound, "OVN_Northbound", &all.material).await;
    let (_southbound, bindings) =
        follow::<ChassisIndex>(&all.southbound, "OVN_Southbound", &all.material).await;
    let chassis = SystemId::new(seed::leaving());
    let begin = Instant::now();
    let here = bindings.read(|index| index.ports_on(&chassis)).unwrap();
    assert!(!here.is_empty());
    let view = gateways
        .read(|index| index.view(&chassis, &Default::default()))
        .unwrap();
    let lowering =
        northbound::plan_lowering(&view, |_, _| Some(true), |port| here.contains(&port.name))
            .unwrap();
    northbound::commit_lowering(&client, &lowering, PATIENCE)
        .await
        .unwrap();
    gateways
        .until(PATIENCE, |index| index.is_lowered(&chassis))
        .await;
    bindings.read(|index| index.ports_on(&chassis)).unwrap();
    let view = gateways
        .read(|index| index.view(&chassis, &Default::default()))
        .unwrap();
    northbound::commit_evacuation(&client, &view, &[], PATIENCE)
        .await
        .unwrap();
    assert!(
        gateways
            .until(PATIENCE, |index| index.count(&chassis) == 0)
            .await
    );
    begin.elapsed()
}

fn by_tools(all: &Databases) -> Duration {
    let [ca, certificate, key] = all.files.each_ref().map(|path| path.display().to_string());
    let tool = |program: &str, server: &Server, arguments: &[&str]| {
        let mut command = std::process::Command::new(program);
        command
            .arg(format!("--db={}", server.remote()))
            .arg(format!("--private-key={key}"));
        command
            .arg(format!("--certificate={certificate}"))
            .arg(format!("--ca-cert={ca}"))
            .arg("--timeout=60");
        let output = command.args(arguments).output().unwrap();
        assert!(
            output.status.success(),
            "{program}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    };
    let northbound = |arguments: &[&str]| tool("ovn-nbctl", &all.northbound, arguments);
    let southbound = |arguments: &[&str]| tool("ovn-sbctl", &all.southbound, arguments);
    let chassis = seed::leaving();
    let (name, named) = (format!("name={chassis}"), format!("chassis_name={chassis}"));
    let begin = Instant::now();
    let registered = southbound(&["--bare", "--columns=_uuid", "find", "chassis", &name]);
    let on = format!("chassis={}", registered.trim());
    let bound = [
        "--bare",
        "--columns=logical_port",
        "find",
        "port_binding",
        &on,
        "type=chassisredirect",
    ];
    assert!(!southbound(&bound).is_empty());
    let look = ["--format=json", "--columns=_uuid", "find"];
    let found = northbound(
        &[
            &look[..],
            &["Gateway_Chassis", &named, "--"],
            &look[1..],
            &[
                "HA_Chassis",
                &named,
                "--",
                "--columns=_uuid,gateway_chassis",
                "list",
                "Logical_Router_Port",
            ],
            &[
                "--",
                "--columns=_uuid,ha_chassis",
                "list",
                "HA_Chassis_Group",
            ],
        ]
        .concat(),
    );
    let removals = removals(&found);
    // Of each `remove TABLE HOLDER COLUMN ROW` the row.
    let rows = removals
        .split(|argument| argument == "--")
        .filter_map(|removal| removal.last());
    let lower = rows
        .flat_map(|row| ["--", "set", "Gateway_Chassis", row, "priority=0"])
        .skip(1);
    northbound(&lower.collect::<Vec<_>>());
    southbound(&bound);
    northbound(&removals.iter().map(String::as_str).collect::<Vec<_>>());
    northbound(&[
        "--bare",
        "--columns=_uuid",
        "find",
        "Gateway_Chassis",
        &named,
    ]);
    begin.elapsed()
}
