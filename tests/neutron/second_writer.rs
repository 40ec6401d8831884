//! Field case 24: hand-over, drain, return and leaving while a real Neutron schedules gateways of its own, its API restarted in the middle.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::chassis_side::{Played, bind_gateway_ports, register};
use crate::server::Neutron;
use crate::transactions::trespasses;
use test_support::central::Shape;
use test_support::world::{CHASSIS_LABEL, GATEWAY_LABEL, SOON, World};
use test_support::{until, until_true};

const ROUTERS: usize = 4;
/// Neutron answers an event of the Southbound within a second; three times that is quiet.
const QUIET: Duration = Duration::from_secs(3);

/// How many rows of the Northbound name each chassis.
fn rows(world: &World) -> BTreeMap<String, usize> {
    let mut count = BTreeMap::new();
    for name in world.central.gateway_rows() {
        *count.entry(name).or_insert(0) += 1;
    }
    count
}

#[track_caller]
fn wait_rows(world: &World, wanted: &BTreeMap<String, usize>) {
    until(&format!("the rows {wanted:?}"), SOON * 2, || {
        let now = rows(world);
        if now == *wanted {
            Ok(())
        } else {
            Err(format!("{now:?}"))
        }
    });
}

/// For a while no row names the chassis, at any look.
#[track_caller]
fn assert_stays_without(world: &World, id: &str, during: Duration) {
    let begun = Instant::now();
    while begun.elapsed() < during {
        assert!(
            !rows(world).contains_key(id),
            "a row is back after {:?}: {:?}",
            begun.elapsed(),
            rows(world)
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// What the Northbound says of every candidate of every gateway port, a line each.
fn candidates(world: &World) -> BTreeSet<String> {
    let columns = "--columns=_uuid,chassis_name,priority,external_ids";
    let list = |table| {
        world.central.nbctl(&[
            "--format=csv",
            "--data=bare",
            "--no-headings",
            columns,
            "list",
            table,
        ])
    };
    (list("gateway_chassis") + &list("ha_chassis"))
        .lines()
        .map(str::to_owned)
        .collect()
}

/// Gateway ports that the Southbound shows on a chassis.
fn bound(world: &World, id: &str) -> BTreeSet<String> {
    let find = |column: &str, table, conditions: &[&str]| {
        let column = format!("--columns={column}");
        world.central.sbctl(
            &[
                &["--bare", "--no-headings", &column, "find", table][..],
                conditions,
            ]
            .concat(),
        )
    };
    let row = find("_uuid", "chassis", &[&format!("name={id}")]);
    let ports = find(
        "logical_port",
        "port_binding",
        &["type=chassisredirect", &format!("chassis={}", row.trim())],
    );
    ports.split_whitespace().map(str::to_owned).collect()
}

/// The pod of an active gateway's datapath is replaced, and something happens while its role is on the way.
fn roll(world: &mut World, node: &str, bindings: Played, meanwhile: impl FnOnce(&World)) -> Played {
    let id = world.recorded_system_id(node);
    assert!(!bound(world, &id).is_empty(), "an active gateway");
    let old = world.add_daemon_pod(node, "ovs");
    // Kubernetes counts a pod's age in seconds, and the younger one is the standby.
    std::thread::sleep(Duration::from_millis(1100));
    // As long as nobody takes the ports over, the role is on its way.
    drop(bindings);
    let new = world.add_standby_pod(node, "ovs");
    let wait_lowered = |world: &World| {
        until("the priority to be lowered on every router", SOON, || {
            let all = candidates(world);
            let high = all
                .iter()
                .find(|line| line.contains(&id) && !line.contains(&format!("{id},0,")));
            high.map_or(Ok(()), |line| Err(line.clone()))
        });
    };
    wait_lowered(world);
    meanwhile(world);
    wait_lowered(world);
    assert!(!world.is_granted(node), "its ports are still here");

    let bindings = bind_gateway_ports(world);
    until_true("the grant", SOON, || world.is_granted(node));
    assert_eq!(bound(world, &id), BTreeSet::new());
    world.kubelet_says(&new, "True", json!({"running": {}}));
    world.end_pod(&old);
    world.agent_is_well(node, &new);
    until_true("the turn to end", SOON, || !world.is_granted(node));
    let noted: Vec<_> = candidates(world)
        .into_iter()
        .filter(|line| line.contains("ovn-chassis"))
        .collect();
    assert!(noted.is_empty(), "{noted:#?}");
    world.start_agent(node);
    bindings
}

fn said<'a>(chapter: &'a str, begun: &mut Instant) -> &'a str {
    println!("{chapter}: {:.1} s", begun.elapsed().as_secs_f64());
    *begun = Instant::now();
    chapter
}

#[test]
#[ignore = "needs a real Neutron: make test-neutron"]
fn field24_a_gateway_drains_returns_and_leaves_beside_a_real_neutron() {
    let names = ["neutron-a", "neutron-b", "neutron-c"];
    let mut begun = Instant::now();
    let mut world = World::new("neutron", Shape::default());
    world.create_chassis(
        json!({"bridgeMappings": [{"physicalNetwork": "physnet1", "bridge": "br-ex"}]}),
    );
    for name in names {
        world.add_node(name, true, true);
    }
    world.start_controller(&[], &[]);
    for name in names {
        world.start_agent(name);
    }
    for name in names {
        world.wait_applied(name);
    }
    let ids: Vec<String> = names
        .iter()
        .map(|name| world.recorded_system_id(name))
        .collect();
    let ours: BTreeSet<String> = ids.iter().cloned().collect();
    let all = |rows: [usize; 3]| {
        ids.iter()
            .cloned()
            .zip(rows)
            .filter(|(_, n)| *n > 0)
            .collect::<BTreeMap<_, _>>()
    };
    let mut registered: Vec<_> = names
        .iter()
        .map(|name| Some(register(&world, world.node(name))))
        .collect();
    let bindings = bind_gateway_ports(&world);
    let mut neutron = Neutron::start(world.folder.join("neutron"), &world.central);
    let outside = neutron.create_outside();
    let mut routers: Vec<String> = (0..ROUTERS)
        .map(|n| neutron.create_router(&format!("router{n}"), &outside))
        .collect();
    wait_rows(&world, &all([ROUTERS, ROUTERS, ROUTERS]));
    let complaints = neutron.differences();
    said("Neutron runs and schedules routers", &mut begun);

    // The hand-over. Neutron is restarted and gives the gateway the first place on a new router: it holds none by now.
    let (before, here) = (candidates(&world), bound(&world, &ids[2]));
    let mut router = String::new();
    let bindings = roll(&mut world, names[2], bindings, |_| {
        neutron.restart_api();
        router = neutron.create_router("while-rolled", &outside);
        neutron.delete_router(&neutron.create_router("for-a-moment", &outside));
    });
    until("the role to be back", SOON, || {
        let now = bound(&world, &ids[2]);
        if here.is_subset(&now) && now.len() == here.len() + 1 {
            Ok(())
        } else {
            Err(format!("{now:?} of {here:?}"))
        }
    });
    neutron.delete_router(&router);
    until("every priority to be what it was", SOON, || {
        let now = candidates(&world);
        if now == before {
            Ok(())
        } else {
            Err(format!("{now:#?}, not {before:#?}"))
        }
    });
    assert_eq!(neutron.differences(), complaints);
    said("rolled", &mut begun);

    // A gateway that joins meanwhile has Neutron number all candidates anew, in the order that it finds. That stands.
    let others = |world: &World| -> BTreeSet<String> {
        candidates(world)
            .into_iter()
            .filter(|line| !line.contains(&ids[0]))
            .collect()
    };
    let mut chosen = BTreeSet::new();
    let _bindings = roll(&mut world, names[0], bindings, |world| {
        let config = [
            "ovn-cms-options=enable-chassis-as-gw",
            "ovn-bridge-mappings=\"physnet1:br-ex\"",
        ];
        let config = config.map(|pair| format!("other_config:{pair}"));
        world.central.seed_chassis(&["joined"]);
        world
            .central
            .sbctl(&["set", "chassis", "joined", &config[0], &config[1]]);
        until_true("it to be a candidate everywhere", SOON, || {
            rows(world).get("joined") == Some(&ROUTERS)
        });
        chosen = others(world);
    });
    assert_eq!(others(&world), chosen, "nothing of the others has changed");
    world.central.sbctl(&["chassis-del", "joined"]);
    wait_rows(&world, &all([ROUTERS, ROUTERS, ROUTERS]));
    said("rolled while another one joined", &mut begun);

    // The drain: Neutron is restarted in the middle of it, and routers come and go meanwhile.
    world.label(names[0], &[(GATEWAY_LABEL, None)]);
    neutron.restart_api();
    neutron.delete_router(&routers.remove(0));
    routers.push(neutron.create_router("while-drained", &outside));
    world.wait_evacuated(names[0]);
    world.wait_job("evacuate", names[0], "Complete");
    wait_rows(&world, &all([0, ROUTERS, ROUTERS]));
    routers.push(neutron.create_router("after-the-drain", &outside));
    wait_rows(&world, &all([0, ROUTERS + 1, ROUTERS + 1]));
    assert_stays_without(&world, &ids[0], QUIET);
    said("drained", &mut begun);

    // Somebody puts a row back: it is found and removed, later each time, and said.
    let groups = world.central.nbctl(&[
        "--bare",
        "--no-headings",
        "--columns=name",
        "list",
        "ha_chassis_group",
    ]);
    let group = groups
        .split_whitespace()
        .find(|name| name.contains("neutron"))
        .expect("a group of Neutron's")
        .to_owned();
    for _ in 0..3 {
        world
            .central
            .nbctl(&["ha-chassis-group-add-chassis", &group, &ids[0], "1"]);
        until("the row to be removed", SOON, || {
            match rows(&world).get(&ids[0]) {
                None => Ok(()),
                Some(number) => Err(format!("{number} rows")),
            }
        });
    }
    until("the node's message to say so", SOON, || {
        let message = world.record(names[0]).unwrap_or_default()["message"].to_string();
        if message.contains("recreated gateway rows were removed") {
            Ok(())
        } else {
            Err(message)
        }
    });
    said("rows put back", &mut begun);

    // The return: the rows are Neutron's to give, and ours to leave alone.
    world.label(names[0], &[(GATEWAY_LABEL, Some("true"))]);
    world.wait_gateway(names[0]);
    let number = routers.len();
    wait_rows(&world, &all([number, number, number]));
    std::thread::sleep(QUIET);
    assert_eq!(rows(&world), all([number, number, number]), "left alone");
    said("returned", &mut begun);

    // Leaving with both labels at once; its ovn-controller ends with its pods, before the registration goes.
    world.label(names[1], &[(GATEWAY_LABEL, None), (CHASSIS_LABEL, None)]);
    neutron.delete_router(&routers.remove(0));
    until("its pods to be let go", SOON, || {
        match world.owner_label(names[1]) {
            None => Ok(()),
            Some(label) => Err(label),
        }
    });
    registered[1] = None;
    world.wait_job("chassis-del", names[1], "Complete");
    world.wait_forgotten(names[1]);
    let number = routers.len();
    wait_rows(&world, &all([number, 0, number]));
    assert_stays_without(&world, &ids[1], QUIET);
    assert!(
        !world.central.chassis_names().contains(&ids[1]),
        "{:?}",
        world.central.chassis_names()
    );
    said("left", &mut begun);

    let more: Vec<_> = neutron
        .differences()
        .difference(&complaints)
        .cloned()
        .collect();
    assert!(
        more.is_empty(),
        "Neutron finds what is not its own: {more:#?}"
    );
    let log = world.folder.join("nb0.db");
    let (transactions, found) = trespasses(&log, &ours);
    assert!(transactions > 0, "our transactions carry a comment");
    assert!(
        found.is_empty(),
        "{transactions} transactions of ours changed what is not ours: {found:#?}"
    );
    println!("{transactions} transactions of ours, none on anything of others");
    said("checked", &mut begun);
}
