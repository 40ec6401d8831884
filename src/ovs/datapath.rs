//! What a warm restart asks of Open vSwitch: `flow-restore-wait`, and the flows of a bridge.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::process::Command;

use super::appctl::{AppctlError, transact};
use super::run::{RunError, run};
use super::rundir::RunDirs;
use super::vsctl::vsctl;
use crate::ovsdb::{Client, ClientError, Condition, Datum, Mutation, Operation, Outcome, Row};

/// The bridge that `ovn-controller` programs, unless `external_ids:ovn-bridge` names another one.
pub const INTEGRATION_BRIDGE: &str = "br-int";

/// The device of the kernel datapath, which every `ovs-vswitchd` in a network namespace shares.
pub const KERNEL_DATAPATH: &str = "ovs-system";

/// A local question; a daemon that needs longer is not well.
const QUESTION: Duration = Duration::from_secs(3);
/// How long a change of the flag may take to be taken up by `ovs-vswitchd`.
const TAKEN_UP_WITHIN_SECONDS: u64 = 5;
/// While it takes up many flows, `ovs-vswitchd` answers late.
const FLOW_DUMP: Duration = Duration::from_secs(5);

/// The mark that some releases of `ovn-controller` (24.03.8, 25.03.3, 25.09.3, 26.03.1) put into `external_ids` beside a
/// `flow-restore-wait` of their own. On a chassis that shares gateway ports with others they turn the flag off as soon as a
/// new `ovs-vswitchd` answers, and then leave it on for the next boot: a running `ovs-vswitchd` that has once seen it off
/// does not look at it again.
pub const SET_BY_OVN_CONTROLLER: &str = "ovn-managed-flow-restore-wait";
const FLAG: &str = "flow-restore-wait";

/// How many milliseconds a started `ovn-controller` leaves the old flows in the tables while it computes the new ones. Releases
/// from 25.09 on ignore it and wait for as long as they need.
const WAIT_BEFORE_CLEAR: (&str, &str) = ("ovn-ofctrl-wait-before-clear", "8000");

/// What `ovn-controller` writes into the integration bridge's `external_ids` once `ovs-vswitchd` has all flows for a change
/// of the Southbound's `nb_cfg`. It writes that number only when no question to the Southbound is open, and again when it finds
/// another one.
///
/// No proof by itself: while an update of the Southbound is in flight it may put off its own work and write the number one
/// round early.
const NB_CFG: &str = "ovn-nb-cfg";
/// Stands for no number, to `ovn-controller` as well.
const NONE_YET: &str = "0";

/// The host devices that are attached to the kernel datapath: taps, veths, NICs and bonds.
///
/// Internal ports and tunnel devices are not included, because `ovs-vswitchd` creates those itself.
pub fn read_kernel_ports() -> io::Result<BTreeSet<String>> {
    let mut ports = BTreeSet::new();
    let entries = match Path::new("/sys/class/net").join(KERNEL_DATAPATH).read_dir() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(ports),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        if let Some(port) = name.to_string_lossy().strip_prefix("lower_")
            && !is_tunnel_device(port)
        {
            ports.insert(port.to_owned());
        }
    }
    Ok(ports)
}

/// Tunnels of one type share a device such as `genev_sys_6081` or `gre_sys`.
fn is_tunnel_device(name: &str) -> bool {
    name.split('_').nth(1) == Some("sys")
}

fn external_id<'a>(row: &'a Row, key: &str) -> Option<&'a str> {
    row.map_entry("external_ids", key).ok().flatten()
}

/// The bridge that `ovn-controller` programs, by the `external_ids` of the `Open_vSwitch` row: a person may have given it another
/// name, also for this chassis alone.
pub fn integration_bridge(settings: &Row) -> &str {
    let own = external_id(settings, "system-id")
        .and_then(|id| external_id(settings, &format!("ovn-bridge-{id}")));
    own.or_else(|| external_id(settings, "ovn-bridge"))
        .unwrap_or(INTEGRATION_BRIDGE)
}

/// The `Open_vSwitch` row, and the integration bridge if the database has it.
async fn read(dirs: &RunDirs) -> Result<(Row, Option<Row>), AppctlError> {
    let settings = Operation::select("Open_vSwitch", vec![], &["external_ids"]);
    let bridges = Operation::select("Bridge", vec![], &["name", "datapath_type", "external_ids"]);
    let outcomes = transact(&dirs.db_socket(), &[settings, bridges], QUESTION).await?;
    let mut tables = outcomes.iter().map(Outcome::rows);
    let settings = tables
        .next()
        .and_then(<[Row]>::first)
        .cloned()
        .unwrap_or_default();
    let is_integration = |row: &&Row| {
        row.text("name")
            .is_ok_and(|name| name == integration_bridge(&settings))
    };
    let bridge = tables
        .next()
        .and_then(|bridges| bridges.iter().find(is_integration))
        .cloned();
    Ok((settings, bridge))
}

async fn change_settings(dirs: &RunDirs, mutations: Vec<Mutation>) -> Result<(), AppctlError> {
    transact(
        &dirs.db_socket(),
        &[Operation::mutate("Open_vSwitch", vec![], mutations)],
        QUESTION,
    )
    .await
    .map(drop)
}

/// Whether the database says who this node is and where its Southbound is.
pub async fn is_configured(dirs: &RunDirs) -> bool {
    let is_set = |row: &Row, key| external_id(row, key).is_some_and(|value| !value.is_empty());
    read(dirs)
        .await
        .is_ok_and(|(row, _)| is_set(&row, "system-id") && is_set(&row, "ovn-remote"))
}

/// Whether the integration bridge's flows are in the kernel, where they outlast `ovs-vswitchd`, and not in
/// `ovs-vswitchd` itself. None: there is no such bridge.
pub async fn is_in_kernel(dirs: &RunDirs) -> Result<Option<bool>, AppctlError> {
    let (_, bridge) = read(dirs).await?;
    Ok(bridge.map(|bridge| {
        !bridge
            .text("datapath_type")
            .is_ok_and(|kind| kind == "netdev")
    }))
}

/// Sets the flag, for a `ovs-vswitchd` that is not there yet. Without the mark `ovn-controller` leaves it to us.
pub async fn set_flow_restore_wait(dirs: &RunDirs) -> Result<(), AppctlError> {
    let unset = Mutation::delete("other_config", FLAG);
    let set = Mutation::insert("other_config", Datum::map([(FLAG, "true")]));
    change_settings(
        dirs,
        vec![
            unset,
            set,
            Mutation::delete("external_ids", SET_BY_OVN_CONTROLLER),
        ],
    )
    .await
}

/// Takes the flag away. With `wait`, returns when `ovs-vswitchd` has taken it up. Taking away what is not there
/// changes nothing.
pub async fn remove_flow_restore_wait(dirs: &RunDirs, wait: bool) -> Result<(), RunError> {
    let no_wait = (!wait).then_some("--no-wait");
    let remove = ["remove", "Open_vSwitch", ".", "other_config", FLAG];
    vsctl(
        dirs,
        TAKEN_UP_WITHIN_SECONDS,
        no_wait.into_iter().chain(remove),
    )
    .await
}

/// The age of the oldest flow in the first table of the bridge that `ovn-controller` programs; none when that table is empty.
///
/// `ovn-controller` always has flows there, a few for each port and tunnel, and a new one empties all tables at once: so this
/// tells the flows of one from those of the next, and costs the same however many there are in the other tables.
pub async fn find_oldest_flow(dirs: &RunDirs, bridge: &str) -> Result<Option<Duration>, RunError> {
    // The one version that ovn-controller speaks: a bridge may allow no other, and the tool's own choice is the oldest.
    let dump = ["--protocols=OpenFlow15", "dump-flows", bridge, "table=0"];
    Ok(parse_oldest(
        &run(
            Command::new("ovs-ofctl")
                .env("OVS_RUNDIR", &dirs.ovs)
                .args(dump),
            FLOW_DUMP,
        )
        .await?,
    ))
}

fn parse_oldest(text: &str) -> Option<Duration> {
    let ages = text.split("duration=").skip(1).filter_map(|rest| {
        let (seconds, _) = rest.split_once('s')?;
        Duration::try_from_secs_f64(seconds.parse().ok()?).ok()
    });
    ages.max()
}

/// Before `ovn-controller` starts: it is to leave the old flows in the tables until it has new ones. Where there are none it
/// starts without that wait. A value that a person set stays.
pub async fn keep_old_flows(dirs: &RunDirs) -> Result<(), AppctlError> {
    let (settings, _) = read(dirs).await?;
    if external_id(&settings, WAIT_BEFORE_CLEAR.0).is_some() {
        return Ok(());
    }
    // Failed: there is no such bridge yet. Any other error, for example of a busy ovs-vswitchd, says nothing about the flows.
    if let Ok(None) | Err(RunError::Failed { .. }) =
        find_oldest_flow(dirs, integration_bridge(&settings)).await
    {
        return Ok(());
    }
    change_settings(
        dirs,
        vec![Mutation::insert(
            "external_ids",
            Datum::map([WAIT_BEFORE_CLEAR]),
        )],
    )
    .await
}

/// Before `ovs-vswitchd` starts: its tables are empty, and a running `ovn-controller` is to fill them at once. Releases before
/// 23.06.4, 23.09.4 and 24.03.2 would wait again. Only our own value goes.
pub async fn forget_old_flows(dirs: &RunDirs) -> Result<(), AppctlError> {
    change_settings(
        dirs,
        vec![Mutation::delete(
            "external_ids",
            Datum::map([WAIT_BEFORE_CLEAR]),
        )],
    )
    .await
}

/// Before `ovn-controller` starts: what the one before it reported is no word of the next one. Where nothing was ever
/// reported, nobody uses `nb_cfg`, and nothing is to be expected.
pub async fn forget_nb_cfg(dirs: &RunDirs) -> Result<(), AppctlError> {
    let (_, bridge) = read(dirs).await?;
    let Some(reported) = bridge
        .as_ref()
        .and_then(|bridge| external_id(bridge, NB_CFG))
    else {
        return Ok(());
    };
    let reporting = vec![Condition::includes(
        "external_ids",
        Datum::map([(NB_CFG, reported)]),
    )];
    let none_yet = Mutation::insert("external_ids", Datum::map([(NB_CFG, NONE_YET)]));
    let forget = Operation::mutate(
        "Bridge",
        reporting,
        vec![Mutation::delete("external_ids", NB_CFG), none_yet],
    );
    transact(&dirs.db_socket(), &[forget], QUESTION)
        .await
        .map(drop)
}

/// True while a new `ovn-controller` has yet to report for the first time.
pub async fn is_nb_cfg_awaited(database: &Client, deadline: Duration) -> Result<bool, ClientError> {
    // Of all bridges only the one that ovn-controller programs has such a number.
    let outcomes = database
        .transact(
            &[Operation::select("Bridge", vec![], &["external_ids"])],
            deadline,
        )
        .await?;
    Ok(outcomes
        .iter()
        .flat_map(Outcome::rows)
        .any(|row| external_id(row, NB_CFG) == Some(NONE_YET)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_flow_is_found_in_the_list() {
        let dump = "NXST_FLOW reply (xid=0x4):\n cookie=0x1, duration=2.5s, table=0, n_packets=1 actions=drop\n \
                    cookie=0x2, duration=1234.007s, table=0, n_packets=0, priority=5 actions=resubmit(,9)\n";
        assert_eq!(parse_oldest(dump), Some(Duration::from_millis(1_234_007)));
        assert_eq!(parse_oldest("NXST_FLOW reply (xid=0x4):\n"), None);
    }
}
