//! `ovn-chassis park` and `ovn-chassis unpark`.

use anyhow::{Result, ensure};
use clap::Args;
use ovn_chassis_api::names::{PARK_ANNOTATION, PARK_FORCED};
use serde_json::{Value, json};

use super::output::print_line;
use super::progress::DesiredState;
use super::runner::Runner;
use super::target::NodeArgs;
use super::view::NodeView;

/// Flags of `park`.
#[derive(Debug, Args)]
pub struct ParkArgs {
    #[command(flatten)]
    nodes: NodeArgs,
    /// Move the gateway ports even if their connections cannot be copied, or if this node or others
    /// are not in sync with the Southbound database. Both interrupt traffic.
    #[arg(long)]
    force: bool,
}

/// Parks all nodes at once, so that none takes over the traffic of another.
pub async fn park(args: ParkArgs) -> Result<()> {
    let (runner, views) = Runner::connect(&args.nodes).await?;
    runner
        .run(&views, views.len(), "unpark", |view| {
            park_node(&runner, view, args.force)
        })
        .await
}

/// Unparks all nodes at once.
pub async fn unpark(args: NodeArgs) -> Result<()> {
    let (runner, views) = Runner::connect(&args).await?;
    runner
        .run(&views, views.len(), "park", |view| {
            unpark_node(&runner, view)
        })
        .await
}

async fn park_node(runner: &Runner, mut view: NodeView, force: bool) -> Result<()> {
    if !view.may_host_ports() {
        let name = &view.name;
        ensure!(
            !view.is_recorded_as_gateway(),
            "node/{name} is giving up the gateway role but may still host gateway ports. To move \
             them, run: ovn-chassis drain {name} --gateway-only"
        );
        print_skipped(&view);
        return Ok(());
    }

    if !force {
        view.check_identity()?;
    }
    let patch = annotation_patch(Some(if force { PARK_FORCED } else { "true" }));
    runner.patch_node(&mut view, patch, "parking").await?;
    runner
        .wait_for(&mut view, DesiredState::Parked, force)
        .await?;
    runner.report_result(&view.name, "parked");
    Ok(())
}

async fn unpark_node(runner: &Runner, mut view: NodeView) -> Result<()> {
    let patch = annotation_patch(None);
    if !view.may_host_ports() {
        runner.cluster.patch_node(&mut view, patch).await?;
        print_skipped(&view);
        return Ok(());
    }

    runner.patch_node(&mut view, patch, "unparking").await?;
    runner
        .wait_for(&mut view, DesiredState::Unparked, false)
        .await?;
    runner.report_result(&view.name, "unparked");
    Ok(())
}

fn annotation_patch(value: Option<&str>) -> Value {
    json!({ "annotations": { PARK_ANNOTATION: value } })
}

fn print_skipped(view: &NodeView) {
    print_line(&format!("node/{} skipped: not a gateway", view.name));
}
