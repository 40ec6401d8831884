//! Open vSwitch operations for warm restarts: `flow-restore-wait` and a bridge's flows.

use std::collections::BTreeMap;
use std::time::Duration;

use ovn_chassis_ovsdb::{Condition, Datum, Mutation, Operation, Outcome, Row};
use tokio::process::Command;

use super::appctl::{AppctlError, transact};
use super::run::{RunError, run};
use super::rundir::RunDirs;
use super::vsctl::vsctl;

/// The bridge that `ovn-controller` programs, unless `external_ids:ovn-bridge` names another one.
pub const INTEGRATION_BRIDGE: &str = "br-int";

/// The device of the kernel datapath, which every `ovs-vswitchd` in a network namespace shares.
pub const KERNEL_DATAPATH: &str = "ovs-system";

/// A healthy local daemon replies well within this time.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long `ovs-vswitchd` may take to apply a change of `flow-restore-wait`.
const RECONFIGURE_TIMEOUT_SECS: u64 = 5;
/// `ovs-vswitchd` is slow to reply while it installs many flows.
const FLOW_DUMP_TIMEOUT: Duration = Duration::from_secs(5);

/// The `external_ids` key with which some `ovn-controller` releases (24.03.8, 25.03.3, 25.09.3,
/// 26.03.1) mark a `flow-restore-wait` that they manage.
///
/// On a chassis that shares gateway ports, they clear the flag as soon as a new `ovs-vswitchd`
/// responds, and then set it again for the next boot. A running `ovs-vswitchd` ignores the flag
/// once it has seen it cleared.
pub const MANAGED_FLOW_RESTORE_WAIT_KEY: &str = "ovn-managed-flow-restore-wait";
const FLOW_RESTORE_WAIT_KEY: &str = "flow-restore-wait";

/// The `external_ids` key that makes a new `ovn-controller` leave the old flows in place for that
/// many milliseconds, or until the key is removed (`run_S_WAIT_BEFORE_CLEAR` in
/// `controller/ofctrl.c`). Releases from 25.09 on ignore it, and wait as long as necessary.
pub const WAIT_BEFORE_CLEAR_KEY: &str = "ovn-ofctrl-wait-before-clear";
/// The longest time that a new `ovn-controller` gets to compute its flows. The odd millisecond
/// tells our value of [`WAIT_BEFORE_CLEAR_KEY`] from that of an administrator.
pub const MAX_COMPUTATION_TIME: Duration = Duration::from_millis(300_001);

/// The cookie of the flow that marks the others as restored. OVN's own cookies have 32 bits.
pub const MARKER_COOKIE: u64 = u64::from_be_bytes(*b"restored");

fn external_id<'a>(row: &'a Row, key: &str) -> Option<&'a str> {
    row.map_entry("external_ids", key).ok().flatten()
}

/// The name of the integration bridge according to the `Open_vSwitch` row. A chassis-specific
/// `ovn-bridge-SYSTEM_ID` key takes precedence over `ovn-bridge`.
pub fn integration_bridge(settings: &Row) -> &str {
    let own = external_id(settings, "system-id")
        .and_then(|id| external_id(settings, &format!("ovn-bridge-{id}")));
    own.or_else(|| external_id(settings, "ovn-bridge"))
        .unwrap_or(INTEGRATION_BRIDGE)
}

async fn fetch_row(dirs: &RunDirs, query: Operation) -> Result<Option<Row>, AppctlError> {
    let outcomes = transact(&dirs.db_socket(), &[query], QUERY_TIMEOUT).await?;
    Ok(outcomes.iter().flat_map(Outcome::rows).next().cloned())
}

/// Fetches the `external_ids` column of the `Open_vSwitch` row.
async fn fetch_settings(dirs: &RunDirs) -> Result<Row, AppctlError> {
    let query = Operation::select("Open_vSwitch", vec![], &["external_ids"]);
    Ok(fetch_row(dirs, query).await?.unwrap_or_default())
}

/// Fetches one column of a bridge's row, if the bridge exists.
async fn fetch_bridge(
    dirs: &RunDirs,
    bridge: &str,
    column: &str,
) -> Result<Option<Row>, AppctlError> {
    let has_name = Condition::equals("name", bridge);
    fetch_row(dirs, Operation::select("Bridge", vec![has_name], &[column])).await
}

/// Fetches the name of the integration bridge.
pub async fn fetch_integration_bridge(dirs: &RunDirs) -> Result<String, AppctlError> {
    let settings = fetch_settings(dirs).await?;
    Ok(integration_bridge(&settings).to_owned())
}

/// Fetches the integration bridge's `external_ids:ovn-startup-ts`, which each `ovn-controller` sets
/// to the time of its start (ovn-controller(8)).
pub async fn fetch_controller_start(
    dirs: &RunDirs,
    bridge: &str,
) -> Result<Option<String>, AppctlError> {
    let row = fetch_bridge(dirs, bridge, "external_ids").await?;
    Ok(row.and_then(|row| Some(external_id(&row, "ovn-startup-ts")?.to_owned())))
}

/// Fetches the `external_ids:iface-id` of each interface that has one, by the interface's name.
pub async fn fetch_logical_ports(dirs: &RunDirs) -> Result<BTreeMap<String, String>, AppctlError> {
    let query = Operation::select("Interface", vec![], &["name", "external_ids"]);
    let outcomes = transact(&dirs.db_socket(), &[query], QUERY_TIMEOUT).await?;

    let ports = outcomes.iter().flat_map(Outcome::rows).filter_map(|row| {
        let name = row.text("name").ok()?;
        Some((name.to_owned(), external_id(row, "iface-id")?.to_owned()))
    });
    Ok(ports.collect())
}

async fn mutate_settings(dirs: &RunDirs, mutations: Vec<Mutation>) -> Result<(), AppctlError> {
    let operation = Operation::mutate("Open_vSwitch", vec![], mutations);
    transact(&dirs.db_socket(), &[operation], QUERY_TIMEOUT).await?;
    Ok(())
}

/// Whether both `system-id` and `ovn-remote` are set. False if the database is unreachable.
pub async fn is_configured(dirs: &RunDirs) -> bool {
    let Ok(settings) = fetch_settings(dirs).await else {
        return false;
    };

    ["system-id", "ovn-remote"]
        .iter()
        .all(|key| external_id(&settings, key).is_some_and(|value| !value.is_empty()))
}

/// Whether the integration bridge uses the kernel datapath, whose flows outlive `ovs-vswitchd`.
/// Returns `None` if the bridge does not exist.
pub async fn uses_kernel_datapath(dirs: &RunDirs) -> Result<Option<bool>, AppctlError> {
    let bridge = fetch_integration_bridge(dirs).await?;
    let row = fetch_bridge(dirs, &bridge, "datapath_type").await?;
    Ok(row.map(|row| !row.text("datapath_type").is_ok_and(|kind| kind == "netdev")))
}

/// Sets `flow-restore-wait` for the next `ovs-vswitchd`, and removes the marker that would let
/// `ovn-controller` manage the flag.
pub async fn set_flow_restore_wait(dirs: &RunDirs) -> Result<(), AppctlError> {
    let unset = Mutation::delete("other_config", FLOW_RESTORE_WAIT_KEY);
    let set = Mutation::insert(
        "other_config",
        Datum::map([(FLOW_RESTORE_WAIT_KEY, "true")]),
    );
    let remove_marker = Mutation::delete("external_ids", MANAGED_FLOW_RESTORE_WAIT_KEY);
    mutate_settings(dirs, vec![unset, set, remove_marker]).await
}

/// Removes `flow-restore-wait` if it is set. With `wait`, returns only after `ovs-vswitchd` has
/// applied the change.
pub async fn remove_flow_restore_wait(dirs: &RunDirs, wait: bool) -> Result<(), RunError> {
    let no_wait = (!wait).then_some("--no-wait");
    let remove = [
        "remove",
        "Open_vSwitch",
        ".",
        "other_config",
        FLOW_RESTORE_WAIT_KEY,
    ];
    vsctl(
        dirs,
        RECONFIGURE_TIMEOUT_SECS,
        no_wait.into_iter().chain(remove),
    )
    .await
}

async fn ofctl(dirs: &RunDirs, arguments: &[&str], timeout: Duration) -> Result<String, RunError> {
    let mut command = Command::new("ovs-ofctl");
    // ovs-ofctl defaults to the oldest OpenFlow version, but the bridge may allow only the one that
    // ovn-controller uses.
    command
        .env("OVS_RUNDIR", &dirs.ovs)
        .arg("--protocols=OpenFlow15");
    run(command.args(arguments), timeout).await
}

/// Returns the age of OVN's oldest flow in table 0 of the bridge, or `None` if it has none.
///
/// `ovn-controller` always has a few flows per port and tunnel there, and a new instance clears all
/// tables at once. The age therefore shows which instance installed the flows, at a cost that does
/// not depend on the size of the other tables. Restored flows have the age [`Duration::MAX`].
pub async fn fetch_oldest_flow_age(
    dirs: &RunDirs,
    bridge: &str,
) -> Result<Option<Duration>, RunError> {
    let output = ofctl(dirs, &["dump-flows", bridge, "table=0"], FLOW_DUMP_TIMEOUT).await?;
    Ok(parse_oldest_flow_age(&output))
}

/// Whether a flow of table 0 is OVN's, and not the switch's or another program's.
///
/// OVN sets the logical datapath there (ovn-architecture(7)), and since 22.12 drops or samples all
/// other packets. Its later tables are no better sign, because their numbers change.
fn is_ovn_flow(flow: &str) -> bool {
    let signs = [
        "->metadata",
        "->OXM_OF_METADATA",
        " priority=0 actions=drop",
        " priority=0 actions=sample",
    ];
    signs.iter().any(|sign| flow.contains(sign))
}

pub(super) fn parse_oldest_flow_age(text: &str) -> Option<Duration> {
    if text.contains(&format!("cookie={MARKER_COOKIE:#x},")) {
        return Some(Duration::MAX);
    }
    let flows = text.lines().filter(|flow| is_ovn_flow(flow));
    let ages = flows.filter_map(|flow| {
        let (_, rest) = flow.split_once("duration=")?;
        let (seconds, _) = rest.split_once('s')?;
        Duration::try_from_secs_f64(seconds.parse().ok()?).ok()
    });
    ages.max()
}

/// Returns how many meters the bridge's datapath supports, or `None` if the reply does not say.
///
/// `ovs-vswitchd` determines this once, when it starts. See `meter-features` in ovs-ofctl(8).
pub async fn fetch_max_meters(dirs: &RunDirs, bridge: &str) -> Result<Option<u32>, RunError> {
    let output = ofctl(dirs, &["meter-features", bridge], QUERY_TIMEOUT).await?;
    let mut words = output.split_whitespace();
    Ok(words.find_map(|word| word.strip_prefix("max_meter:")?.parse().ok()))
}

/// Whether the integration bridge has OVN's flows, or that cannot be ruled out.
pub async fn may_have_flows(dirs: &RunDirs) -> Result<bool, AppctlError> {
    let bridge = fetch_integration_bridge(dirs).await?;
    // `Failed` means that the bridge does not exist yet. Other errors, such as a timeout of a busy
    // ovs-vswitchd, do not imply that there are no flows.
    let age = fetch_oldest_flow_age(dirs, &bridge).await;
    Ok(!matches!(age, Ok(None) | Err(RunError::Failed { .. })))
}

/// Our value of [`WAIT_BEFORE_CLEAR_KEY`].
pub fn wait_before_clear_value() -> String {
    MAX_COMPUTATION_TIME.as_millis().to_string()
}

fn wait_before_clear_entry() -> Datum {
    Datum::map([(WAIT_BEFORE_CLEAR_KEY, wait_before_clear_value().as_str())])
}

/// Sets `ovn-ofctrl-wait-before-clear`, unless an administrator has set a value. Returns that
/// value.
pub async fn set_wait_before_clear(dirs: &RunDirs) -> Result<Option<String>, AppctlError> {
    let insert = Mutation::insert("external_ids", wait_before_clear_entry());
    mutate_settings(dirs, vec![insert]).await?;

    let settings = fetch_settings(dirs).await?;
    let value = external_id(&settings, WAIT_BEFORE_CLEAR_KEY).map(str::to_owned);
    Ok(value.filter(|value| *value != wait_before_clear_value()))
}

/// Removes `ovn-ofctrl-wait-before-clear` if it has our value.
pub async fn remove_wait_before_clear(dirs: &RunDirs) -> Result<(), AppctlError> {
    let delete = Mutation::delete("external_ids", wait_before_clear_entry());
    mutate_settings(dirs, vec![delete]).await
}

/// Removes the value of `ovn-ofctrl-wait-before-clear` that the operator's pods kept in format 1 of
/// the node's database. It would pass for an administrator's, and cut the wait short.
pub async fn migrate_wait_before_clear(dirs: &RunDirs) -> Result<(), AppctlError> {
    let entry = Datum::map([(WAIT_BEFORE_CLEAR_KEY, "8000")]);
    mutate_settings(dirs, vec![Mutation::delete("external_ids", entry)]).await
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("priority=0 actions=drop", true)]
    #[case(
        "priority=0 actions=sample(probability=65535,collector_set_id=1)",
        true
    )]
    #[case("in_port=1 actions=set_field:0x1->metadata,resubmit(,8)", true)]
    #[case("actions=move:NXM_NX_TUN_ID[0..23]->OXM_OF_METADATA[0..23]", true)]
    #[case("priority=0 actions=NORMAL", false)]
    #[case("priority=0,in_port=1 actions=drop", false)]
    #[case("priority=10 actions=drop", false)]
    fn recognizes_ovn_flows(#[case] flow: &str, #[case] expected: bool) {
        let flow = format!(" cookie=0x0, duration=2.5s, table=0, n_packets=1, {flow}");
        assert_eq!(is_ovn_flow(&flow), expected);
    }

    #[test]
    fn finds_oldest_flow() {
        let dump = "NXST_FLOW reply (xid=0x4):\n \
            cookie=0x1, duration=2.5s, table=0, n_packets=1, priority=0 actions=drop\n \
            cookie=0x2, duration=1234.007s, table=0, n_packets=0, priority=5 \
            actions=set_field:0x1->metadata,resubmit(,8)\n";
        assert_eq!(
            parse_oldest_flow_age(dump),
            Some(Duration::from_millis(1_234_007))
        );
        assert_eq!(parse_oldest_flow_age("NXST_FLOW reply (xid=0x4):\n"), None);
    }
}
