//! `ovn-chassis drain`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use ovn_chassis_api::reason::Reason;
use ovn_chassis_api::{GatewayPorts, NodePhase, Role};
use ovn_chassis_runtime::k8s::call::now;
use tokio::time::{Instant, sleep};

use super::output::{CommandError, print_line};
use super::plan::{self, Step, describe_disruptions, fails_over_to, plan_drain};
use super::progress::DesiredState;
use super::runner::{POLL_INTERVAL, Runner, print_progress};
use super::shared_labels::SharedLabels;
use super::target::NodeArgs;
use super::view::NodeView;

/// The controller reports a change of a gateway's ports within a few seconds.
const PORT_REPORT_DELAY: Duration = Duration::from_secs(10);

/// Flags of `drain`.
#[derive(Debug, Args)]
pub struct DrainArgs {
    #[command(flatten)]
    pub nodes: NodeArgs,
    /// Remove only the gateway role. The node remains a chassis.
    #[arg(long)]
    pub gateway_only: bool,
    /// Only print what would be moved, disconnected or stopped. Exits with status 0 in each case.
    #[arg(long)]
    pub dry_run: bool,
    /// Continue even if gateway ports, virtual machines or internal ports are disconnected.
    #[arg(long)]
    pub force: bool,
    /// Remove the labels even if other workloads on the node select them, or if that cannot be
    /// checked. Skips no other check, and --force does not imply it.
    #[arg(long)]
    pub allow_shared_labels: bool,
    /// Number of nodes to drain at the same time.
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub parallel: u16,
    /// Label to remove if a selector has several. May be given once for each role.
    #[arg(long)]
    pub label: Vec<String>,
}

/// Recent and running gateway drains, whose effect on other nodes is reported with a delay.
struct GatewayDrains {
    /// When the status of every node will reflect all finished drains.
    reported_at: Instant,
    /// The ports of the gateways that are being drained, by node name.
    running: BTreeMap<String, Vec<GatewayPorts>>,
}

impl GatewayDrains {
    /// Accounts for gateways that were removed shortly before this command started.
    fn new(views: &[NodeView]) -> Self {
        let age_of_latest = views
            .iter()
            .filter_map(|view| view.chassis.status.as_ref())
            .flat_map(|status| &status.removed_nodes)
            .filter(|node| node.was_gateway)
            .map(|node| now().duration_since(node.time.0))
            .min();
        let delay = match age_of_latest {
            Some(age) => PORT_REPORT_DELAY.saturating_sub(age.try_into().unwrap_or_default()),
            None => Duration::ZERO,
        };

        Self {
            reported_at: Instant::now() + delay,
            running: BTreeMap::new(),
        }
    }

    /// Whether the node's reported ports may be outdated: a drain has just finished, or ports can
    /// move between this node and one that is being drained.
    fn affects(&self, view: &NodeView) -> bool {
        if Instant::now() < self.reported_at {
            return true;
        }
        let ports = view.lifecycle().gateway_ports;
        self.running.iter().any(|(other, other_ports)| {
            fails_over_to(&ports, other) || fails_over_to(other_ports, &view.name)
        })
    }

    fn start(&mut self, view: &NodeView) {
        let ports = view.lifecycle().gateway_ports;
        self.running.insert(view.name.clone(), ports);
    }

    fn finish(&mut self, node: &str) {
        if self.running.remove(node).is_some() {
            self.reported_at = Instant::now() + PORT_REPORT_DELAY;
        }
    }
}

/// Removes the gateway role and then the chassis role from each node.
pub async fn run(args: DrainArgs) -> Result<()> {
    let (runner, views) = Runner::connect(&args.nodes).await?;
    // Validate every node before changing the first.
    let shared = fetch_shared_labels(&runner, &views, &args).await?;
    if args.dry_run {
        for view in &views {
            let steps = plan_drain(view, &args.label, args.gateway_only)?;
            print_dry_run(view, &views, &steps, &shared, args.gateway_only);
        }
        return Ok(());
    }

    if !args.allow_shared_labels {
        shared.check()?;
    }
    check_disruptions(&views, &args)?;
    if let Some(summary) = shared.summarize() {
        print_line(&format!("Warning: {summary}"));
    }

    let drains = RefCell::new(GatewayDrains::new(&views));
    runner
        .run(&views, args.parallel.into(), "undrain", |view: NodeView| {
            drain_node(&runner, &args, &drains, view.name)
        })
        .await
}

async fn fetch_shared_labels(
    runner: &Runner,
    views: &[NodeView],
    args: &DrainArgs,
) -> Result<SharedLabels> {
    let mut removals = Vec::new();
    for view in views {
        let steps = plan_drain(view, &args.label, args.gateway_only)?;
        removals.push((view, plan::removed_labels(&steps)));
    }
    Ok(SharedLabels::fetch(&runner.cluster, removals).await)
}

fn print_dry_run(
    view: &NodeView,
    all: &[NodeView],
    steps: &[Step],
    shared: &SharedLabels,
    gateway_only: bool,
) {
    let mut details = Vec::new();
    if let Err(error) = check_can_finish(view, gateway_only) {
        details.push(format!("would need --force: {error}"));
    }
    for ports in plan::describe_moves(view, all) {
        details.push(format!("would move {ports}"));
    }
    for disruption in describe_disruptions(view, steps) {
        details.push(format!("would disconnect {disruption}"));
    }
    if !gateway_only && plan::has_unknown_workloads(view) {
        details.push("may disconnect virtual machines: the agent has not reported a count".into());
    }
    details.extend(shared.describe(&view.name));

    let name = &view.name;
    if steps.is_empty() || details.is_empty() {
        print_line(&format!(
            "node/{name} (dry run): nothing to move or disconnect"
        ));
    } else {
        print_line(&format!("node/{name} (dry run):"));
    }
    for detail in details {
        print_line(&format!("  {detail}"));
    }
}

/// Fails if the controller could not identify the chassis, or tell when its daemons have stopped.
fn check_can_finish(view: &NodeView, gateway_only: bool) -> Result<(), CommandError> {
    view.check_identity()?;

    let reason = view.chassis_node.as_ref().and_then(|node| node.reason());
    if reason == Some(Reason::PodsNotSelected) && !gateway_only {
        let message = view.lifecycle().message.unwrap_or_default();
        return Err(CommandError::Rejected(message));
    }
    Ok(())
}

/// Fails if the drain would disconnect anything. With `--force`, prints warnings instead.
fn check_disruptions(views: &[NodeView], args: &DrainArgs) -> Result<(), CommandError> {
    let mut lines = Vec::new();
    for view in views {
        let steps = plan_drain(view, &args.label, args.gateway_only)?;
        if !args.force {
            check_can_finish(view, args.gateway_only)?;
        }
        for disruption in describe_disruptions(view, &steps) {
            lines.push(format!("node/{}: {disruption}", view.name));
        }
    }

    if !lines.is_empty() && !args.force {
        return Err(CommandError::Rejected(format!(
            "the drain would disconnect from {}. Move them to other nodes in the CMS first, \
             or use --force",
            lines.join("; ")
        )));
    }
    for line in lines {
        print_line(&format!("Warning: disconnecting from {line}"));
    }
    Ok(())
}

async fn drain_node(
    runner: &Runner,
    args: &DrainArgs,
    drains: &RefCell<GatewayDrains>,
    name: String,
) -> Result<()> {
    // Pods may have arrived while earlier nodes were drained. This comes first, because a parallel
    // drain must not get to run between `affects` and `start`.
    if !args.allow_shared_labels {
        let view = runner.cluster.fetch_view(&name).await?;
        fetch_shared_labels(runner, &[view], args).await?.check()?;
    }

    let mut view = runner.cluster.fetch_view(&name).await?;
    let has_gateway_role = view.role() == Role::Gateway;

    if has_gateway_role && !args.force && drains.borrow().affects(&view) {
        print_progress(&name, "waiting for the successors of its gateway ports");
        while drains.borrow().affects(&view) {
            if runner.has_failed() {
                // This node has not been changed yet.
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
            view = runner.cluster.fetch_view(&name).await?;
        }
    }

    let steps = plan_drain(&view, &args.label, args.gateway_only)?;
    if steps.is_empty() {
        let explanation = explain_no_op(&view, args.gateway_only)?;
        print_line(&format!("node/{name} {explanation}"));
        return Ok(());
    }
    if !args.force {
        check_disruptions(std::slice::from_ref(&view), args)?;
    }

    if has_gateway_role {
        drains.borrow_mut().start(&view);
    }
    for step in steps {
        run_step(runner, &mut view, &step, args.force).await?;
    }
    drains.borrow_mut().finish(&name);
    Ok(())
}

async fn run_step(runner: &Runner, view: &mut NodeView, step: &Step, force: bool) -> Result<()> {
    let removal = plan::plan_removal(view, step, force);
    let is_blocked = view
        .chassis_node
        .iter()
        .any(|node| node.spec.blocked_removal.is_some());
    if !step.labels.is_empty() || is_blocked || force {
        let message = format!("labels removed: {}", step.labels.join(", "));
        runner.patch_node(view, removal.patch, &message).await?;
    }

    if let Err(error) = runner.wait_for(view, step.desired, force).await {
        if matches!(error.downcast_ref(), Some(CommandError::Rejected(_))) {
            // Otherwise the controller would drain the node as soon as it can.
            runner.cluster.patch_node(view, removal.revert).await?;
            match step.desired {
                DesiredState::Evacuated => runner.mark_unchanged(&view.name),
                _ => runner.report_progress(&view.name, "chassis label restored"),
            }
        }
        return Err(error);
    }

    let result = match step.desired {
        DesiredState::Evacuated => format_evacuated(view),
        _ => format_drained(view),
    };
    runner.report_result(&view.name, &result);
    Ok(())
}

fn format_evacuated(view: &NodeView) -> String {
    let lifecycle = view.lifecycle();
    match (lifecycle.phase, lifecycle.message) {
        // The message lists the ports that have no gateway now, and anything left in place.
        (Some(NodePhase::Evacuated), Some(message)) => format!("evacuated. {message}"),
        _ => "evacuated".to_owned(),
    }
}

fn format_drained(view: &NodeView) -> String {
    let spec = &view.chassis.spec;
    if spec.external_pods.is_some() {
        return "drained".to_owned();
    }
    let mut bridges = vec!["br-int".to_owned()];
    bridges.extend(spec.bridge_mappings.iter().map(|m| m.bridge.to_string()));

    format!(
        "drained. The host keeps {}/conf.db and the bridges {}",
        spec.database_directory(),
        bridges.join(", ")
    )
}

/// Explains why a node needs no drain. Fails if rows of its chassis have returned since it left.
fn explain_no_op(view: &NodeView, gateway_only: bool) -> Result<String> {
    let owner = view.owner();
    if let Some(removal) = view.removal() {
        let time = removal.time.0;
        if let Some(message) = removal.describe_returned_rows() {
            bail!(message);
        }
        return Ok(format!("already drained from OVNChassis {owner} at {time}"));
    }

    let lifecycle = view.lifecycle();
    if gateway_only && lifecycle.gateway_evacuated {
        return Ok("already evacuated".to_owned());
    }
    let role = if gateway_only { "gateway" } else { "chassis" };
    Ok(format!("skipped: not a {role} of OVNChassis {owner}"))
}
