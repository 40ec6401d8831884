//! `ovn-chassis status`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, Write};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::{Args, ValueEnum};
use futures::{FutureExt, StreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::{WatchStreamExt, watcher};
use ovn_chassis_api::conditions::chassis::{
    CENTRAL_READY, GATEWAYS_READY, MAINTENANCE_READY, NODES_READY, OBJECTS_READABLE, ROLLOUT_READY,
    SPEC_ACCEPTED,
};
use ovn_chassis_api::lists::{format_count, format_name_list};
use ovn_chassis_api::reason::{MissingNodesReason, Reason};
use ovn_chassis_api::{NodePhase, OVNChassis, OVNChassisNode, Role, UnavailablePort};
use ovn_chassis_controller::health;
use ovn_chassis_runtime::k8s::pods::PodView;
use ovn_chassis_runtime::k8s::{ObjectKey, lease, pods};
use serde::Serialize;

use super::output::{format_table, printable};
use super::progress::format_drain;
use super::target::{Cluster, Target, parse_node_name};
use super::view::assess_node;

/// How long `--watch` collects related changes before it prints them.
const DEBOUNCE_DELAY: Duration = Duration::from_secs(1);

const COLUMNS: [&str; 11] = [
    "NODE",
    "ROLE",
    "PHASE",
    "READY",
    "PORTS",
    "VMS",
    "TUNNEL ADDRESS",
    "OVS",
    "OVN",
    "SYSTEM-ID",
    "CHASSIS",
];
/// How many of [`COLUMNS`] are shown without `-o wide`.
const DEFAULT_COLUMNS: usize = 4;

/// Flags of `status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Show only these nodes.
    #[arg(value_parser = parse_node_name)]
    nodes: Vec<String>,
    /// Output format.
    #[arg(short, long)]
    output: Option<Output>,
    /// After listing the nodes, watch for changes.
    #[arg(short, long)]
    watch: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    Wide,
    Json,
}

/// The status of one node. This is also the schema of `-o json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    node: String,
    /// `namespace/name` of the OVNChassis.
    chassis: String,
    role: Role,
    phase: NodePhase,
    ready: bool,
    #[serde(rename = "systemID")]
    system_id: Option<String>,
    tunnel_address: Option<String>,
    ovs_version: Option<String>,
    ovn_version: Option<String>,
    gateway_ports: i32,
    workloads: Option<i32>,
    problems: Vec<String>,
}

impl Row {
    fn new(node: &OVNChassisNode, pods: Option<&[PodView]>) -> Self {
        let health = assess_node(node, pods);
        let status = node.status.clone().unwrap_or_default();
        let versions = status.versions.unwrap_or_default();
        let lifecycle = node.lifecycle();
        let mut problems = Vec::from_iter(health.absence.clone());
        problems.extend(describe_problems(node));

        Self {
            node: node.spec.node_name.clone(),
            chassis: node.owner().to_string(),
            role: node.spec.role,
            phase: lifecycle.phase.unwrap_or_default(),
            ready: health::is_ready(node, &health),
            system_id: node.spec.system_id.clone(),
            tunnel_address: status.observed.and_then(|observed| observed.encap_ip),
            ovs_version: versions.ovs,
            ovn_version: versions.ovn,
            gateway_ports: lifecycle
                .gateway_ports
                .iter()
                .map(|group| group.count)
                .sum(),
            workloads: status.workloads,
            problems,
        }
    }

    /// Returns one cell for each of [`COLUMNS`].
    fn cells(&self) -> Vec<String> {
        let role = match self.role {
            Role::None => "leaving",
            Role::Chassis => "chassis",
            Role::Gateway => "gateway",
        };
        let ready = if self.ready { "yes" } else { "no" };
        vec![
            self.node.clone(),
            role.to_owned(),
            self.phase.to_string(),
            ready.to_owned(),
            self.gateway_ports.to_string(),
            format_optional(self.workloads),
            format_optional(self.tunnel_address.as_ref()),
            format_optional(self.ovs_version.as_ref()),
            format_optional(self.ovn_version.as_ref()),
            format_optional(self.system_id.as_ref()),
            self.chassis.clone(),
        ]
    }
}

fn format_optional(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Prints the nodes. Without `--watch`, fails for the problems that the command's help lists.
pub async fn run(args: StatusArgs) -> Result<()> {
    let cluster = Cluster::connect(&args.target).await?;
    let node_events = watcher(cluster.api::<OVNChassisNode>(), watcher::Config::default());
    let chassis_events = watcher(cluster.api::<OVNChassis>(), watcher::Config::default());
    let mut changes = pin!(stream::select(
        node_events.default_backoff().map(drop),
        chassis_events.default_backoff().map(drop),
    ));
    let mut printed = BTreeSet::new();
    let use_color = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();

    loop {
        let chassis = cluster.list_chassis().await?;
        let rows = fetch_rows(&cluster, &chassis, &args.nodes).await?;
        let lines = match args.output {
            Some(Output::Json) => vec![serde_json::to_string_pretty(&rows)?],
            Some(Output::Wide) => format_report(&chassis, &rows, &COLUMNS, use_color),
            None => format_report(&chassis, &rows, &COLUMNS[..DEFAULT_COLUMNS], use_color),
        };
        for line in lines.iter().filter(|line| !printed.contains(*line)) {
            writeln!(std::io::stdout(), "{line}")?;
        }
        printed = lines.into_iter().collect();

        let has_controller = ensure_controller(&cluster, &chassis).await;
        if !args.watch {
            has_controller?;
            ensure_reconciled(&chassis)?;
            ensure_true(&chassis, SPEC_ACCEPTED, "is not accepted")?;
            ensure_true(&chassis, CENTRAL_READY, "cannot use its databases")?;
            ensure_ready(&rows)?;
            ensure_true(&chassis, GATEWAYS_READY, "has gateways that are not ready")?;
            ensure_tunnels(&chassis, &rows)?;
            return ensure_true(&chassis, ROLLOUT_READY, "has a rollout that has stopped");
        }
        if let Err(error) = has_controller {
            eprintln!("Warning: {error}");
        }
        changes.next().await;
        tokio::time::sleep(DEBOUNCE_DELAY).await;
        while let Some(Some(_)) = changes.next().now_or_never() {}
    }
}

/// The pods of the daemons and the agents, by OVNChassis. One whose pods cannot be read is absent.
pub type PodsByChassis = BTreeMap<ObjectKey, Vec<Pod>>;

/// Returns what `status -o wide` prints, without colors.
pub fn format_wide_report(
    chassis: &[OVNChassis],
    nodes: &[OVNChassisNode],
    pods: &PodsByChassis,
) -> String {
    format_report(chassis, &build_rows(nodes, pods), &COLUMNS, false).join("\n") + "\n"
}

async fn fetch_rows(
    cluster: &Cluster,
    chassis: &[OVNChassis],
    names: &[String],
) -> Result<Vec<Row>> {
    let nodes = cluster.list_chassis_nodes(chassis, names).await?;
    let mut pods = PodsByChassis::new();
    for chassis in chassis {
        // A user who may not list pods still sees the agents' last reports.
        if let Ok(found) = cluster.list_pods(chassis, None).await {
            pods.insert(ObjectKey::from_object(chassis), found);
        }
    }
    Ok(build_rows(&nodes, &pods))
}

fn build_rows(nodes: &[OVNChassisNode], pods: &PodsByChassis) -> Vec<Row> {
    let by_chassis = pods
        .iter()
        .map(|(key, pods)| (key, pods::group_by_node(pods)));
    let mut by_chassis: BTreeMap<_, _> = by_chassis.collect();
    let rows = nodes.iter().map(|node| {
        let name = node.spec.node_name.as_str();
        let by_node = by_chassis.get_mut(&node.owner());
        let pods = by_node.map(|by_node| by_node.remove(name).unwrap_or_default());
        Row::new(node, pods.as_deref())
    });
    rows.collect()
}

async fn ensure_controller(cluster: &Cluster, chassis: &[OVNChassis]) -> Result<()> {
    let leases = chassis.iter().filter_map(OVNChassis::controller_lease);
    for ObjectKey { namespace, name } in &BTreeSet::from_iter(leases) {
        match lease::has_leader(&cluster.api_in(namespace), name).await {
            Ok(has_leader) => ensure!(
                has_leader,
                "no controller is running, so this status may be stale, and gateways do not fail \
                 over after the loss of an uplink. To find the cause, run: kubectl get pods -n {}",
                printable(namespace)
            ),
            // A user who may not read the Lease still sees the rest.
            Err(error) => {
                eprintln!("Warning: cannot tell whether a controller is running: {error}")
            }
        }
    }
    Ok(())
}

fn ensure_reconciled(chassis: &[OVNChassis]) -> Result<()> {
    for chassis in chassis {
        ensure!(
            !chassis.status_or_default().conditions.is_empty(),
            "no controller has reconciled OVNChassis {} yet: check that one is running",
            ObjectKey::from_object(chassis)
        );
    }
    Ok(())
}

fn ensure_ready(rows: &[Row]) -> Result<()> {
    let not_ready = rows
        .iter()
        .filter(|row| !row.ready && row.role != Role::None)
        .count();
    ensure!(
        not_ready == 0,
        "{} not ready",
        format_count(not_ready, "node")
    );
    Ok(())
}

/// Fails if one of the nodes is at either end of a failed tunnel.
fn ensure_tunnels(chassis: &[OVNChassis], rows: &[Row]) -> Result<()> {
    let is_shown = |name: &String| rows.iter().any(|row| row.node == *name);
    let failed = chassis
        .iter()
        .flat_map(|chassis| &chassis.status_or_default().failed_tunnels)
        .filter(|tunnel| is_shown(&tunnel.node) || is_shown(&tunnel.peer))
        .count();
    ensure!(failed == 0, "{} failed", format_count(failed, "tunnel"));
    Ok(())
}

/// Fails with `problem` if an OVNChassis has a condition of this type that is False.
fn ensure_true(chassis: &[OVNChassis], type_: &str, problem: &str) -> Result<()> {
    for chassis in chassis {
        let mut conditions = chassis.status_or_default().conditions.iter();
        if conditions.any(|c| c.type_ == type_ && c.status == "False") {
            bail!("OVNChassis {} {problem}", ObjectKey::from_object(chassis));
        }
    }
    Ok(())
}

fn describe_problems(node: &OVNChassisNode) -> Vec<String> {
    let mut problems: Vec<_> = node
        .conditions()
        .iter()
        .filter(|condition| condition.status != "True")
        .map(|condition| format!("{}: {}", condition.reason, condition.message))
        .collect();
    // An unreachable database fails two conditions with the same message.
    problems.dedup();

    let lifecycle = node.lifecycle();
    match node.reason() {
        Some(Reason::UpToDate) => {}
        reason => {
            // A parked gateway needs no hint: no other gateway can take its remaining ports.
            let is_parked = lifecycle.phase == Some(NodePhase::Parked);
            let description = format_drain(lifecycle);
            problems.push(match reason.and_then(hint) {
                Some(hint) if !is_parked => format!("{description}; {hint}"),
                _ => description,
            });
        }
    }
    problems
}

/// Suggests a fix for the reasons whose message does not.
fn hint(reason: Reason) -> Option<&'static str> {
    Some(match reason {
        Reason::WaitingForAgent => {
            "if this persists, see the events of the agent's pod (kubectl describe pod)"
        }
        Reason::SettingsChanged => "if this persists, check the logs of the node's agent container",
        Reason::MovingTraffic | Reason::Restarting => {
            "if this persists, check that the other gateways are up and their tunnels work"
        }
        Reason::LastGateway => "or drain it with --force",
        Reason::DatabaseNotSynced => "check the database's Raft cluster",
        Reason::PodsTerminating => "if the kubelet is down, delete the pods or the Node",
        Reason::PermissionDenied => "allow this request of the controller",
        _ => return None,
    })
}

/// Formats a summary of each OVNChassis, the table of nodes, and their problems.
fn format_report(
    chassis: &[OVNChassis],
    rows: &[Row],
    columns: &[&str],
    use_color: bool,
) -> Vec<String> {
    let mut lines: Vec<_> = chassis.iter().flat_map(format_chassis).collect();

    let cells: Vec<_> = rows.iter().map(Row::cells).collect();
    let mut table = format_table(columns, &cells).into_iter();
    lines.extend(table.next());
    for (line, row) in table.zip(rows) {
        if use_color && !row.ready {
            lines.push(format!("\x1b[31m{line}\x1b[0m"));
        } else {
            lines.push(line);
        }
    }

    for row in rows {
        for problem in &row.problems {
            lines.push(format!("node/{}: {}", row.node, printable(problem)));
        }
    }
    lines
}

fn format_chassis(chassis: &OVNChassis) -> Vec<String> {
    let status = chassis.status_or_default();
    let mut lines = vec![format!(
        "OVNChassis {}: {} of {} nodes ready",
        ObjectKey::from_object(chassis),
        status.number_ready,
        status.desired_number_scheduled
    )];

    // The other conditions only aggregate what the table shows.
    let types = [
        SPEC_ACCEPTED,
        CENTRAL_READY,
        GATEWAYS_READY,
        MAINTENANCE_READY,
        ROLLOUT_READY,
        OBJECTS_READABLE,
    ];
    for condition in &status.conditions {
        let is_notable = !condition.message.is_empty();
        // The table has no rows for nodes that could not be added.
        let lacks_nodes = condition.type_ == NODES_READY
            && condition.reason.parse::<MissingNodesReason>().is_ok();
        if lacks_nodes || (types.contains(&condition.type_.as_str()) && is_notable) {
            let message = printable(&condition.message);
            lines.push(format!("  {}: {message}", condition.reason));
        }
    }

    for tunnel in &status.failed_tunnels {
        lines.push(format!("  TunnelFailed: {}", printable(&tunnel.describe())));
    }

    // `GatewaysReady` names the others.
    let unavailable = status.unavailable_ports.iter().flat_map(|all| &all.ports);
    let foreign = unavailable.filter(|port| port.foreign);
    let foreign: Vec<_> = foreign.map(UnavailablePort::describe).collect();
    if !foreign.is_empty() {
        let ports = printable(&format_name_list(&foreign));
        lines.push(format!(
            "  Ports of gateways outside this OVNChassis carry no traffic: {ports}"
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use ovn_chassis_api::names::{COMPONENT_LABEL, COMPONENT_OVS};
    use rstest::rstest;
    use serde_json::{Value, json};

    use super::*;
    use crate::cli::view::NodeView;

    fn condition(type_: &str, status: &str) -> Value {
        json!({
            "type": type_,
            "status": status,
            "reason": "Stopped",
            "message": "start it",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        })
    }

    fn chassis_node(controller_ready: &str, reason: Reason) -> OVNChassisNode {
        let view = NodeView::labeled(&[]).with_status(json!({
            "appliedHash": "",
            "conditions": [
                condition("OVSReady", "True"),
                condition("ControllerReady", controller_ready),
            ],
            "lifecycle": {"phase": "Active", "reason": reason.as_str()},
        }));
        view.chassis_node.unwrap()
    }

    #[test]
    fn shows_problems_with_hints() {
        let healthy = Row::new(&chassis_node("True", Reason::UpToDate), None);
        assert!(healthy.ready);
        assert!(healthy.problems.is_empty(), "{healthy:?}");

        let broken = Row::new(&chassis_node("False", Reason::DatabaseNotSynced), None);
        assert!(!broken.ready);
        let hint = "Active; check the database's Raft cluster";
        assert_eq!(broken.problems, ["Stopped: start it", hint]);

        let lines = format_report(&[], &[healthy, broken], &COLUMNS[..DEFAULT_COLUMNS], false);
        let table = [
            "NODE  ROLE     PHASE   READY",
            "a     chassis  Active  yes",
            "a     chassis  Active  no",
        ];
        assert_eq!(lines[..3], table);
    }

    #[rstest]
    #[case("NodeListError", true)]
    #[case("NodesError", true)]
    #[case("NodeOwnedElsewhere", true)]
    #[case("NodesNotApplied", false)]
    fn explains_missing_nodes(#[case] reason: &str, #[case] is_shown: bool) {
        let mut nodes_ready = condition(NODES_READY, "False");
        nodes_ready["reason"] = json!(reason);
        let mut chassis = NodeView::labeled(&[]).chassis;
        chassis.status = serde_json::from_value(json!({"conditions": [nodes_ready]})).unwrap();

        let lines = format_chassis(&chassis);
        let expected = format!("  {reason}: start it");
        assert_eq!(lines.contains(&expected), is_shown, "{lines:?}");
    }

    #[test]
    fn unready_pod_overrides_report() {
        let pod = json!({
            "metadata": {
                "name": "p",
                "labels": {COMPONENT_LABEL: COMPONENT_OVS},
                "creationTimestamp": "2026-01-01T00:00:00Z",
            },
        });
        let pod = PodView::from_pod(&serde_json::from_value(pod).unwrap());
        let row = Row::new(&chassis_node("True", Reason::UpToDate), Some(&[pod]));
        assert!(!row.ready);
        let problem = "pod p has not been ready since 2026-01-01T00:00:00Z";
        assert_eq!(row.problems, [problem]);
    }
}
