//! `ovn-chassis park` and `unpark`.

use serde_json::json;

use super::follow::Work;
use super::output::tell;
use super::progress::{Goal, View};
use super::target::NodeArgs;
use crate::api::Role;
use crate::model::names::PARK_ANNOTATION;

/// Parks or unparks nodes. All start at once, so none takes over the traffic of another.
pub async fn run(args: NodeArgs, is_parked: bool) -> anyhow::Result<()> {
    let (work, views) = Work::find(&args).await?;
    let back = if is_parked { "unpark" } else { "park" };
    work.run(&views, views.len(), back, |view| {
        park(&work, view, is_parked)
    })
    .await
}

async fn park(work: &Work, mut view: View, is_parked: bool) -> anyhow::Result<()> {
    let name = view.name.clone();
    let annotation = json!({ "annotations": { PARK_ANNOTATION: is_parked.then_some("true") } });
    if view.role() != Role::Gateway {
        anyhow::ensure!(
            !is_parked || !view.record().is_some_and(|record| record.gateway),
            "{name}: it gives up the gateway role, but may still carry gateway traffic. To move that away: ovn-chassis drain \
             {name} --gateway-only"
        );
        if !is_parked {
            work.cluster.mark(&mut view, annotation).await?;
        }
        tell(&format!("{name}: is no gateway, nothing to move"));
        return Ok(());
    }
    let (goal, begun, done) = match is_parked {
        true => (
            Goal::Parked,
            "its gateway traffic moves away",
            "its gateway traffic is on other gateways",
        ),
        false => (
            Goal::Unparked,
            "its gateway traffic comes back",
            "it is the gateway that it was before",
        ),
    };
    work.mark(&mut view, annotation, begun).await?;
    work.follow(&mut view, goal, false).await?;
    work.say(&name, done);
    Ok(())
}
