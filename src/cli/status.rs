//! `ovn-chassis status`.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::pin::pin;
use std::time::Duration;

use anyhow::ensure;
use clap::{Args, ValueEnum};
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::runtime::{WatchStreamExt, watcher};
use serde::Serialize;

use super::output::table;
use super::progress::describe;
use super::target::{Cluster, Target, list};
use crate::api::{NodePhase, OVNChassis, OVNChassisNode, Role};
use crate::k8s::ObjectKey;
use crate::k8s::call::now;
use crate::k8s::pods::silent;
use crate::model::conditions::chassis::{CENTRAL_READY, MAINTENANCE_READY, SPEC_ACCEPTED};
use crate::model::lists::count;
use crate::model::names::{COMPONENT_LABEL, COMPONENT_OVS};
use crate::model::reason::Reason;

/// Flags of `status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Only these nodes.
    nodes: Vec<String>,
    /// More columns, or JSON.
    #[arg(short, long)]
    output: Option<Output>,
    /// Go on, and print each node that changes.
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

/// One node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    node: String,
    /// `namespace/name`.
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
    /// What is not fine, and the way out.
    problems: Vec<String>,
}

/// Prints every node, and fails if one is not ready.
pub async fn run(args: StatusArgs) -> anyhow::Result<()> {
    let cluster = Cluster::connect(&args.target).await?;
    let changes =
        watcher(cluster.api::<OVNChassisNode>(), watcher::Config::default()).default_backoff();
    let mut changes = pin!(changes.touched_objects());
    let mut printed = BTreeSet::new();
    loop {
        let chassis = cluster.chassis().await?;
        let objects = cluster.objects(&chassis, &args.nodes).await?;
        // A user who may not list pods sees the agents' last reports.
        let pods = ListParams::default().labels(&format!("{COMPONENT_LABEL}={COMPONENT_OVS}"));
        let pods: Vec<Pod> = list(&cluster.api(), &pods).await.unwrap_or_default();
        let silent = silent(&pods, now());
        let rows: Vec<Row> = objects
            .iter()
            .map(|object| row(object, silent.get(&object.spec.node_name)))
            .collect();
        let lines = match args.output {
            Some(Output::Json) => vec![serde_json::to_string_pretty(&rows)?],
            other => render(&chassis, &rows, other.is_some()),
        };
        for line in lines.iter().filter(|line| !printed.contains(*line)) {
            writeln!(std::io::stdout(), "{line}")?;
        }
        printed = lines.into_iter().collect();
        if !args.watch {
            let broken = rows
                .iter()
                .filter(|row| !row.ready && row.role != Role::None)
                .count();
            ensure!(broken == 0, "{} not ready", count(broken, "node"));
            return Ok(());
        }
        changes.next().await;
        // Wait a moment, to print related changes together.
        tokio::time::sleep(Duration::from_secs(1)).await;
        while let Some(Some(_)) = changes.next().now_or_never() {}
    }
}

fn row(object: &OVNChassisNode, silent: Option<&String>) -> Row {
    let (spec, status, drain) = (
        &object.spec,
        object.status.clone().unwrap_or_default(),
        object.drain(),
    );
    let mut problems: Vec<String> = silent.cloned().into_iter().collect();
    let conditions = object
        .conditions()
        .iter()
        .filter(|condition| condition.status != "True");
    problems
        .extend(conditions.map(|condition| format!("{}: {}", condition.reason, condition.message)));
    let reason = object.reason();
    if !matches!(
        reason,
        Some(Reason::AsDesired | Reason::NorthboundConfirmed)
    ) {
        // A parked gateway needs no advice: no other gateway can take its remaining ports.
        let way_out = reason
            .filter(|_| drain.phase != Some(NodePhase::Parked))
            .and_then(way_out);
        problems.push(
            describe(drain)
                + &way_out
                    .map(|way_out| format!("; {way_out}"))
                    .unwrap_or_default(),
        );
    }
    if reason == Some(Reason::AsDesired) {
        // The settings are applied, but a pod may be unable to start.
        problems.extend(drain.message.clone());
    }
    let versions = status.versions.unwrap_or_default();
    Row {
        node: spec.node_name.clone(),
        chassis: object.owner().to_string(),
        role: spec.role,
        phase: drain.phase.unwrap_or_default(),
        ready: silent.is_none() && object.is_ready(),
        system_id: spec.system_id.clone(),
        tunnel_address: status.observed.and_then(|observed| observed.encap_ip),
        ovs_version: versions.ovs,
        ovn_version: versions.ovn,
        gateway_ports: drain.gateway_ports.iter().map(|group| group.count).sum(),
        workloads: status.workloads,
        problems,
    }
}

/// Returns advice for a reason whose message has none.
fn way_out(reason: Reason) -> Option<&'static str> {
    Some(match reason {
        Reason::WaitingForAgent | Reason::SettingsChanged => {
            "if it lasts, read the log of the container agent in its ovs pod"
        }
        Reason::MovingTraffic | Reason::RollingGateway | Reason::MovingGateways => {
            "if it lasts, see whether the other gateways run and are reached over their tunnels"
        }
        Reason::LastGateway => "or drain it with --force",
        Reason::DatabaseNotSynced => "mend the database's cluster",
        Reason::PodsEnding => "where no kubelet is left to end them, delete the pods or the Node",
        Reason::NotAllowed => "give the controller this right",
        _ => return None,
    })
}

fn render(chassis: &[OVNChassis], rows: &[Row], is_wide: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for chassis in chassis {
        let status = chassis.status.clone().unwrap_or_default();
        let (ready, all) = (status.number_ready, status.desired_number_scheduled);
        lines.push(format!(
            "OVNChassis {}: {ready} of {all} nodes ready",
            ObjectKey::of(chassis)
        ));
        // The other conditions sum up what is said of the nodes.
        let own = status.conditions.iter().filter(|c| {
            [SPEC_ACCEPTED, CENTRAL_READY, MAINTENANCE_READY].contains(&c.type_.as_str())
        });
        let own = own.filter(|condition| !condition.message.is_empty());
        lines.extend(own.map(|condition| format!("  {}: {}", condition.reason, condition.message)));
    }
    let cells = rows.iter().map(|row| {
        let role = match row.role {
            Role::None => "leaves",
            Role::Chassis => "chassis",
            Role::Gateway => "gateway",
        };
        let ready = if row.ready { "yes" } else { "no" };
        let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".to_owned());
        vec![
            row.node.clone(),
            role.to_owned(),
            row.phase.to_string(),
            ready.to_owned(),
            row.gateway_ports.to_string(),
            text(&row.workloads.map(|workloads| workloads.to_string())),
            text(&row.tunnel_address),
            text(&row.ovs_version),
            text(&row.ovn_version),
            text(&row.system_id),
            row.chassis.clone(),
        ]
    });
    let header = [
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
    let shown = if is_wide { header.len() } else { 4 };
    let mut table = table(header.into_iter().take(shown), &cells.collect::<Vec<_>>()).into_iter();
    lines.extend(table.next());
    let is_coloured = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let is_red = |row: &Row| is_coloured && !row.ready;
    lines.extend(table.zip(rows).map(|(line, row)| {
        if is_red(row) {
            format!("\x1b[31m{line}\x1b[0m")
        } else {
            line
        }
    }));
    lines.extend(rows.iter().flat_map(|row| {
        row.problems
            .iter()
            .map(|problem| format!("{}: {problem}", row.node))
    }));
    lines
}

#[cfg(test)]
mod tests {
    use super::super::progress::tests::view;
    use super::*;
    use serde_json::json;

    #[test]
    fn a_node_that_is_not_fine_says_why_and_the_way_out() {
        let condition = |kind: &str, status: &str| json!({"type": kind, "status": status, "reason": "Stopped", "message": "start it", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let object = |controller: &str, reason: &str| {
            let conditions = [
                condition("OVSReady", "True"),
                condition("ControllerReady", controller),
            ];
            let drain = json!({"phase": "Active", "reason": reason});
            let status = json!({"appliedHash": "", "conditions": conditions, "drain": drain});
            view(&[], json!({}), status).object.unwrap()
        };
        let fine = row(&object("True", "AsDesired"), None);
        assert!(fine.ready && fine.problems.is_empty(), "{fine:?}");
        let broken = row(&object("False", "DatabaseNotSynced"), None);
        assert!(!broken.ready);
        assert_eq!(
            broken.problems,
            ["Stopped: start it", "Active; mend the database's cluster"]
        );
        let off = row(
            &object("True", "AsDesired"),
            Some(&"pod p has not been ready".to_owned()),
        );
        assert_eq!((off.ready, off.problems.len()), (false, 1));
        let lines = render(&[], &[fine, broken], false);
        assert_eq!(
            lines[..3],
            [
                "NODE  ROLE     PHASE   READY",
                "a     chassis  Active  yes",
                "a     chassis  Active  no"
            ]
        );
    }
}
