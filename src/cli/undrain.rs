//! `ovn-chassis undrain`.

use clap::Args;

use super::follow::Work;
use super::output::tell;
use super::progress::{Goal, View, give_back, traffic};
use super::target::NodeArgs;

/// Flags of `undrain`.
#[derive(Debug, Args)]
pub struct UndrainArgs {
    #[command(flatten)]
    pub nodes: NodeArgs,
    /// Make them gateways, too, if they were drained by hand or are new.
    #[arg(long)]
    pub gateway: bool,
}

/// Gives the roles back.
pub async fn run(args: UndrainArgs) -> anyhow::Result<()> {
    let (work, mut views) = Work::find(&args.nodes).await?;
    if args.nodes.selector.is_some() {
        for View { name, .. } in views.extract_if(.., |view| !view.is_selected_or_drained()) {
            tell(&format!(
                "{name}: skipped, it is no chassis and was not drained. To make it one, give its name"
            ));
        }
    }
    for view in &views {
        give_back(view, args.gateway)?;
    }
    work.run(&views, views.len(), "drain", |view| {
        undrain(&work, view, args.gateway)
    })
    .await
}

async fn undrain(work: &Work, mut view: View, is_gateway: bool) -> anyhow::Result<()> {
    let labels = give_back(&view, is_gateway)?;
    work.mark(&mut view, labels, "its labels are back").await?;
    let role = view.role();
    work.follow(&mut view, Goal::Ready(role), false).await?;
    work.say(
        &view.name,
        &format!("is ready, and its settings are applied{}", traffic(&view)),
    );
    Ok(())
}
