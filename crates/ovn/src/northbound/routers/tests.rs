use ovn_chassis_ovsdb::{Datum, Row};
use rstest::rstest;

use super::*;
use crate::indexed::fixtures::Database;
use crate::northbound::fixtures::switch_port;
use crate::northbound::{GatewayIndex, plan_lowering, plan_restoration};

const ROUTER: u128 = 10;
const NETWORK: u128 = 20;
const GATEWAYS: [&str; 3] = ["gw1", "gw2", "gw3"];

/// One router of Neutron. Its group and those of its networks each have a row for all [`GATEWAYS`].
#[derive(Default)]
struct Northbound {
    database: Database<GatewayIndex>,
    rows: BTreeMap<u128, Candidate>,
}

fn uuids(numbers: impl IntoIterator<Item = u128>) -> Datum {
    Datum::set(numbers.into_iter().map(Uuid::from_u128))
}

impl Northbound {
    fn with_router(priorities: [i64; 3]) -> Self {
        let mut northbound = Self::default();
        northbound.write_group(ROUTER, priorities);
        let port = Row::new()
            .with("name", "lrp")
            .with("mac", "fa:16:3e:00:00:01")
            .with("peer", Datum::empty())
            .with("gateway_chassis", Datum::empty())
            .with("ha_chassis_group", uuids([ROUTER]));
        let router = Row::new()
            .with("name", "neutron-r1")
            .with("ports", uuids([1]));
        northbound
            .database
            .put("Logical_Router_Port", 1, Some(port));
        northbound.database.put("Logical_Router", 2, Some(router));
        northbound
    }

    /// Like Neutron, this leaves the markers of existing rows as they are.
    fn write_group(&mut self, group: u128, priorities: [i64; 3]) {
        for ((chassis, priority), number) in GATEWAYS.into_iter().zip(priorities).zip(group + 1..) {
            let old = self.rows.get(&number);
            self.write_row(Candidate {
                priority,
                chassis: chassis.into(),
                row: Uuid::from_u128(number),
                in_group: true,
                markers: old.map(|row| row.markers.clone()).unwrap_or_default(),
            });
        }
        self.link(group, "r1");
    }

    fn link(&mut self, group: u128, router: &str) {
        let row = Row::new()
            .with("ha_chassis", uuids(group + 1..=group + 3))
            .with("external_ids", Datum::map([("neutron:router_id", router)]));
        self.database.put("HA_Chassis_Group", group, Some(row));
    }

    fn write_row(&mut self, candidate: Candidate) {
        let row = Row::new()
            .with("chassis_name", candidate.chassis.as_str())
            .with("priority", candidate.priority)
            .with("external_ids", candidate.markers.to_datum());
        let number = candidate.row.as_u128();
        self.database.put("HA_Chassis", number, Some(row));
        self.rows.insert(number, candidate);
    }

    fn add_external_port(&mut self) {
        let row = switch_port("host", "external", ("", ""));
        let row = row.with("ha_chassis_group", uuids([NETWORK]));
        self.database.put("Logical_Switch_Port", 3, Some(row));
    }

    fn view(&self) -> GatewayView {
        self.database.index.view(&"gw1".into(), &BTreeSet::new())
    }

    /// Returns the ports of each step.
    fn commit(&mut self, steps: Vec<Step>) -> Vec<Vec<String>> {
        for change in steps.iter().flat_map(|step| &step.changes) {
            self.write_row(change.new.clone());
        }
        steps.into_iter().map(|step| step.ports).collect()
    }

    /// Sends the ports to `gw3`, which has to be raised.
    fn park(&mut self) -> Vec<Vec<String>> {
        let is_eligible = |_: &_, row: &Candidate| Some(row.chassis == "gw3".into());
        self.commit(plan_lowering(&self.view(), is_eligible, |_| true))
    }

    fn unpark(&mut self) -> Vec<Vec<String>> {
        let ports = self.commit(plan_restoration(&self.view(), |_, _| true));
        assert!(!self.is_lowered());
        ports
    }

    fn is_lowered(&self) -> bool {
        self.database.index.is_lowered(&"gw1".into())
    }

    fn priorities(&self, group: u128) -> [i64; 3] {
        [1, 2, 3].map(|offset| self.rows[&(group + offset)].priority)
    }
}

#[rstest]
#[case::with_port(true, &["lrp", "host"])]
#[case::without_port(false, &["lrp"])]
fn router_moves_and_returns_with_its_network(#[case] has_port: bool, #[case] ports: &[&str]) {
    let mut northbound = Northbound::with_router([3, 2, 1]);
    northbound.write_group(NETWORK, [3, 2, 1]);
    if has_port {
        northbound.add_external_port();
    }
    let original = northbound.rows.clone();

    assert_eq!(northbound.park(), [ports]);
    assert_eq!(northbound.priorities(ROUTER), [0, 2, 3]);
    assert_eq!(northbound.priorities(NETWORK), [0, 2, 3]);

    assert_eq!(northbound.unpark(), [ports]);
    assert_eq!(northbound.rows, original);
}

#[rstest]
fn remaining_view_has_all_of_a_router_or_nothing(#[values("lrp", "host")] bound: &str) {
    let mut northbound = Northbound::with_router([3, 2, 1]);
    northbound.write_group(NETWORK, [3, 2, 1]);
    northbound.add_external_port();
    let remaining = |northbound: &Northbound, ports: &[&str]| {
        let ports = ports.iter().map(ToString::to_string).collect();
        let index = &northbound.database.index;
        index.remaining_view(&"gw1".into(), &ports)
    };
    assert_eq!(remaining(&northbound, &[]), northbound.view());

    northbound.park();
    assert_eq!(remaining(&northbound, &[]).ports, []);
    assert_eq!(remaining(&northbound, &[bound]), northbound.view());
}

#[rstest]
fn copy_from_a_park_returns(#[values(false, true)] has_port: bool) {
    let mut northbound = Northbound::with_router([3, 2, 1]);
    northbound.park();
    northbound.write_group(NETWORK, northbound.priorities(ROUTER));
    if has_port {
        northbound.add_external_port();
    }

    assert_eq!(northbound.unpark().len(), 1);
    assert_eq!(northbound.priorities(NETWORK), [3, 2, 1]);
}

#[test]
fn group_that_joins_a_router_during_a_park_loses_its_own_priorities() {
    let mut northbound = Northbound::with_router([2, 3, 1]);
    northbound.write_group(NETWORK, [32767, 32766, 32765]);
    northbound.link(NETWORK, "");
    northbound.add_external_port();
    assert_eq!(northbound.park(), [["lrp"], ["host"]]);
    northbound.write_group(NETWORK, northbound.priorities(ROUTER));

    northbound.unpark();
    assert_eq!(northbound.priorities(NETWORK), [2, 3, 1]);
}

#[test]
fn copy_that_arrives_after_the_return_is_restored() {
    let mut northbound = Northbound::with_router([3, 2, 1]);
    northbound.write_group(NETWORK, [0, 2, 3]);
    assert!(northbound.is_lowered());

    northbound.unpark();
    assert_eq!(northbound.priorities(NETWORK), [3, 2, 1]);
}

/// Neutron adds a gateway below all others, and then renumbers only the router's group.
#[test]
fn last_member_of_a_copy_is_not_lowered() {
    let mut northbound = Northbound::with_router([3, 1, 2]);
    northbound.write_group(NETWORK, [2, 0, 1]);
    assert!(!northbound.database.index.is_lowered(&"gw2".into()));

    northbound.park();
    assert!(!northbound.database.index.is_lowered(&"gw2".into()));
}
