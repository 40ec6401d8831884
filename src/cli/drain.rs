//! `ovn-chassis drain`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use super::follow::Work;
use super::output::{Stop, tell};
use super::progress::{Goal, View, cut_off, goes_to, moves, plan, take};
use super::target::NodeArgs;
use crate::api::{GatewayPorts, NodePhase, Role};
use crate::k8s::call::now;

/// The controller reports a change of a gateway's ports within 30 seconds.
const WRITTEN: Duration = Duration::from_secs(35);

/// Flags of `drain`.
#[derive(Debug, Args)]
pub struct DrainArgs {
    #[command(flatten)]
    pub nodes: NodeArgs,
    /// Take the gateway role only; the node stays a chassis.
    #[arg(long)]
    pub gateway_only: bool,
    /// Change nothing: say what would move, and what would be cut off. Ends with 0 in both cases.
    #[arg(long)]
    pub dry_run: bool,
    /// Go on although gateway ports, virtual machines or internal ports are cut off, whichever they are, on any of these nodes.
    #[arg(long)]
    pub force: bool,
    /// How many nodes are drained at the same time.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub parallel: u16,
    /// Which label to remove, when a selector holds several. May be given twice: gateway's and chassis'.
    #[arg(long)]
    pub label: Vec<String>,
}

/// The drains of other gateways. A node's status shows their effect on its ports with a delay.
struct Others {
    /// The time when every status reflects all finished drains.
    told_at: Instant,
    /// The ports of gateways whose drain is under way.
    under_way: BTreeMap<String, Vec<GatewayPorts>>,
}

impl Others {
    /// Whether ports would move between this node and one of them, or one of them ended a moment ago.
    fn concern(&self, view: &View) -> bool {
        let ports = view.drain().gateway_ports;
        let mut under_way = self.under_way.iter();
        Instant::now() < self.told_at
            || under_way.any(|(name, theirs)| goes_to(&ports, name) || goes_to(theirs, &view.name))
    }
}

/// Takes the gateway role, then the chassis role, from one node after the other.
pub async fn run(args: DrainArgs) -> anyhow::Result<()> {
    let (work, views) = Work::find(&args.nodes).await?;
    for view in &views {
        let is_drained = plan(view, &args.label, args.gateway_only)?.is_empty();
        if args.dry_run {
            let (moves, cut_off) = (
                moves(view, args.gateway_only, &views),
                cut_off(view, args.gateway_only),
            );
            let nothing = is_drained || moves.is_empty() && cut_off.is_empty();
            tell(&format!(
                "{}:{}",
                view.name,
                if nothing {
                    " nothing to move, nothing to cut off"
                } else {
                    ""
                }
            ));
            moves
                .iter()
                .for_each(|line| tell(&format!("  moves: {line}")));
            cut_off
                .iter()
                .for_each(|line| tell(&format!("  cut off: {line}")));
        }
    }
    if args.dry_run {
        return Ok(());
    }
    check(&views, &args)?;
    let departed = views.iter().flat_map(|view| {
        view.chassis
            .status
            .iter()
            .flat_map(|status| &status.departed)
    });
    let ages = departed
        .filter(|node| node.gateway)
        .map(|node| now().duration_since(node.time.0));
    let left = ages
        .min()
        .map(|age| WRITTEN.saturating_sub(age.try_into().unwrap_or_default()))
        .unwrap_or_default();
    let others = RefCell::new(Others {
        told_at: Instant::now() + left,
        under_way: BTreeMap::new(),
    });
    work.run(&views, args.parallel.into(), "undrain", |view: View| {
        drain(&work, &args, &others, view.name)
    })
    .await
}

/// Fails if the drain would cut something off. With `--force`, it prints what is cut off.
fn check(views: &[View], args: &DrainArgs) -> Result<(), Stop> {
    let lines = |view| {
        cut_off(view, args.gateway_only)
            .into_iter()
            .map(move |line| format!("{}: {line}", view.name))
    };
    let cut_off: Vec<String> = views.iter().flat_map(lines).collect();
    if args.force {
        cut_off
            .iter()
            .for_each(|line| tell(&format!("cut off: {line}")));
    } else if !cut_off.is_empty() {
        let lines = cut_off.join("\n  ");
        return Err(Stop::Refused(format!(
            "this would be cut off:\n  {lines}\nMove these to other nodes in the CMS first, or go on with --force"
        )));
    }
    Ok(())
}

async fn drain(
    work: &Work,
    args: &DrainArgs,
    others: &RefCell<Others>,
    name: String,
) -> anyhow::Result<()> {
    let mut view = work.cluster.look(&name).await?;
    let is_gateway = view.role() == Role::Gateway;
    if is_gateway && !args.force && others.borrow().concern(&view) {
        work.show(
            &name,
            "waits until it is known who would take its gateway ports over now",
        );
    }
    while is_gateway && !args.force && others.borrow().concern(&view) {
        if work.has_failed() {
            // Nothing was done to this node yet.
            return Ok(());
        }
        sleep(Duration::from_secs(1)).await;
        view = work.cluster.look(&name).await?;
    }
    let steps = plan(&view, &args.label, args.gateway_only)?;
    if steps.is_empty() {
        tell(&format!(
            "{name}: {}",
            nothing_to_do(&view, args.gateway_only)?
        ));
        return Ok(());
    }
    if !args.force {
        check(std::slice::from_ref(&view), args)?;
    }
    if is_gateway {
        others
            .borrow_mut()
            .under_way
            .insert(name.clone(), view.drain().gateway_ports);
    }
    for step in steps {
        let (taken, back) = take(&view, &step.labels, args.force);
        if !step.labels.is_empty() || args.force {
            work.mark(
                &mut view,
                taken,
                &format!("labels taken away: {}", step.labels.join(", ")),
            )
            .await?;
        }
        if let Err(error) = work.follow(&mut view, step.goal, args.force).await {
            if matches!(error.downcast_ref(), Some(Stop::Refused(_))) {
                // Restore the labels. Otherwise the controller drains the node as soon as it can.
                work.cluster.mark(&mut view, back).await?;
                match step.goal {
                    Goal::Evacuated => work.forget(&name),
                    _ => work.progress(&name, "its chassis label is back"),
                }
            }
            return Err(error);
        }
        work.say(&name, &done(step.goal, &view));
    }
    let mut others = others.borrow_mut();
    if others.under_way.remove(&name).is_some() {
        others.told_at = Instant::now() + WRITTEN;
    }
    Ok(())
}

/// Returns the message for a finished step.
fn done(goal: Goal, view: &View) -> String {
    if goal == Goal::Evacuated {
        let drain = view.drain();
        // Ports that have no gateway now, and what else was left alone.
        let left = drain
            .message
            .filter(|_| drain.phase == Some(NodePhase::Evacuated));
        let left = left.map(|left| format!(". {left}")).unwrap_or_default();
        return with_result("gateway duties are evacuated", drain.result) + &left;
    }
    let gone = with_result(
        "deregistered and forgotten",
        view.departed().and_then(|node| node.result.clone()),
    );
    let bridges = view
        .chassis
        .spec
        .bridge_mappings
        .iter()
        .map(|mapping| format!(", {}", mapping.bridge));
    format!(
        "{gone}. On the host stay {}/conf.db and the bridges br-int{}",
        view.chassis.spec.database_directory(),
        bridges.collect::<String>()
    )
}

/// Explains why a node needs no drain.
fn nothing_to_do(view: &View, gateway_only: bool) -> anyhow::Result<String> {
    let owner = view.owner();
    if let Some(gone) = view.departed() {
        let (time, id) = (gone.time.0, &gone.system_id);
        anyhow::ensure!(
            !gone.returned,
            "{} left at {time}, and its chassis {id} is registered again. If that is a leftover, end its ovn-controller, then run \
             ovn-sbctl chassis-del {id}",
            view.name
        );
        let said = format!("is no chassis of OVNChassis {owner}, nothing to do. It left at {time}");
        return Ok(with_result(&said, gone.result.clone()));
    }
    let drain = view.drain();
    if gateway_only && drain.gateway_evacuated {
        return Ok(with_result(
            "its gateway duties are evacuated already",
            drain.result,
        ));
    }
    let role = if gateway_only { "gateway" } else { "chassis" };
    Ok(format!("is no {role} of OVNChassis {owner}, nothing to do"))
}

/// Adds what a drain did, if it is known.
fn with_result(said: &str, result: Option<String>) -> String {
    result.map_or_else(|| said.to_owned(), |result| format!("{said}: {result}"))
}
