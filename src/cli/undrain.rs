//! `ovn-chassis undrain`.

use clap::Args;
use ovn_chassis_api::Role;

use super::output::print_line;
use super::plan::restore_patch;
use super::progress::DesiredState;
use super::runner::Runner;
use super::target::NodeArgs;
use super::view::NodeView;

/// Flags of `undrain`.
#[derive(Debug, Args)]
pub struct UndrainArgs {
    #[command(flatten)]
    pub nodes: NodeArgs,
    /// Also add the gateway role, for nodes that are new or were drained by hand.
    #[arg(long)]
    pub gateway: bool,
}

/// Restores the roles of all nodes at once.
pub async fn run(args: UndrainArgs) -> anyhow::Result<()> {
    let (runner, mut views) = Runner::connect(&args.nodes).await?;
    if args.nodes.selector.is_some() {
        for view in views.extract_if(.., |view| !view.is_selected_or_drained()) {
            print_line(&format!(
                "node/{} skipped: not a chassis and not drained. To add it, specify it by name",
                view.name
            ));
        }
    }

    // Validate every node before changing the first.
    for view in &views {
        restore_patch(view, args.gateway)?;
    }
    runner
        .run(&views, views.len(), "drain", |view| {
            undrain_node(&runner, view, args.gateway)
        })
        .await
}

async fn undrain_node(runner: &Runner, mut view: NodeView, gateway: bool) -> anyhow::Result<()> {
    let was_gateway = was_gateway(&view);
    let patch = restore_patch(&view, gateway)?;
    runner
        .patch_node(&mut view, patch, "labels restored")
        .await?;

    let desired = DesiredState::Ready(view.role());
    runner.wait_for(&mut view, desired, false).await?;
    runner.report_result(&view.name, &format_result(&view, was_gateway));
    Ok(())
}

/// Whether the node was drained as a gateway. The status loses this when the node rejoins.
fn was_gateway(view: &NodeView) -> bool {
    view.removal().is_some_and(|removal| removal.was_gateway)
        || view.record().is_some_and(|record| record.gateway_evacuated)
}

/// Formats the result. For a gateway, it includes what it still needs to receive traffic.
fn format_result(view: &NodeView, was_gateway: bool) -> String {
    let name = &view.name;
    if view.role() != Role::Gateway && was_gateway {
        format!(
            "undrained without its former gateway role. To add that, run: \
             ovn-chassis undrain {name} --gateway"
        )
    } else if view.role() != Role::Gateway {
        "undrained".to_owned()
    } else if view.has_park_annotation() {
        format!("undrained, but still parked. To unpark it, run: ovn-chassis unpark {name}")
    } else if view.is_parked_by_cordon() {
        format!("undrained, but parked while cordoned. To unpark it, run: kubectl uncordon {name}")
    } else {
        "undrained. It receives gateway traffic once the CMS assigns ports to it (Neutron does so \
         automatically)"
            .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use ovn_chassis_api::names::PARK_ANNOTATION;
    use serde_json::json;

    use super::*;

    #[test]
    fn result_mentions_parking() {
        let mut view = NodeView::labeled(&["n", "g"]);
        assert!(format_result(&view, true).contains("once the CMS"));

        view.annotate(PARK_ANNOTATION, "true");
        assert!(format_result(&view, true).contains("ovn-chassis unpark a"));
    }

    #[test]
    fn result_mentions_former_gateway_role() {
        let view = NodeView::labeled(&["n"]);
        assert_eq!(format_result(&view, was_gateway(&view)), "undrained");

        let view = view.with_record(json!({"name": "a", "gatewayEvacuated": true}));
        let result = format_result(&view, was_gateway(&view));
        assert!(result.ends_with("undrain a --gateway"), "{result}");
    }
}
