//! Ends each warm restart as soon as its flows are installed. Between restarts this task does not poll: it waits for a change in
//! the run folder or the database.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::decide::warm_restart::{
    Facts, Memory, Why, is_only_late, is_time_for_flows, is_worth_a_look, judge_arrival, judge_flag,
};
use super::observe::{LocalDatabase, next_change};
use crate::hook::changes::Changes;
use crate::hook::claim::Claim;
use crate::hook::daemon::Daemon;
use crate::hook::pod::Node;
use crate::hook::warm_restart::{HandOver, Phase, uptime};
use crate::ops::one_thread::sleep_until;
use crate::ovs::{appctl, datapath};
use crate::ovsdb::{Client, View};

/// Poll interval during a restart.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Poll interval after a flow dump. Each dump starts a process.
const LOOK_EVERY_AT_FLOWS: Duration = Duration::from_millis(600);
/// Poll interval while only the status waits for the flows. That may last as long as a Southbound outage.
const LOOK_EVERY_WHILE_LATE: Duration = Duration::from_secs(5);
/// Longest wait for one answer of a daemon.
const ANSWER_BOUND: Duration = Duration::from_secs(2);

/// How far the last restarts of `ovs-vswitchd` and of `ovn-controller` are; none once the flows are in.
pub type Notes = [Option<HandOver>; 2];

pub fn read_notes(node: &Node) -> Notes {
    [Daemon::OvsVswitchd, Daemon::OvnController].map(|daemon| node.read(daemon))
}

/// Runs while the pod is active, and signals each step of a restart.
pub async fn end_restarts(
    database: &Client,
    mut view: View,
    node: &Node,
    claim: &Claim,
    restarts: watch::Sender<()>,
) -> Infallible {
    let changes = Changes::of(&node.folder);
    let (mut memory, mut last) = (Memory::default(), Notes::default());
    // None: nothing is in flight, and only a change gives something to do.
    let mut next = None;
    loop {
        let begun = Instant::now();
        let notes = read_notes(node);
        let is_news = restarts.send_if_modified(|()| std::mem::replace(&mut last, notes) != notes);
        if is_news || next.is_none_or(|next| begun >= next) {
            let pause = turn(database, &view, node, claim, notes, &mut memory).await;
            // A slow machine spends at most half of its time polling.
            next = pause.map(|pause| Instant::now() + pause.max(begun.elapsed()));
        }
        tokio::select! {
            () = changes.next() => {}
            () = next_change(&mut view) => {}
            () = sleep_until(next) => {}
        }
    }
}

/// Polls once and acts on the result. Returns the next pause, or None if no restart is in progress.
async fn turn(
    database: &Client,
    view: &View,
    node: &Node,
    claim: &Claim,
    notes: Notes,
    memory: &mut Memory,
) -> Option<Duration> {
    let seen = view
        .current()
        .and_then(|replica| LocalDatabase::parse(&replica).ok());
    let flag = seen.as_ref().map(|database| database.flow_restore_wait);
    // A daemon that is told to end has nothing in flight.
    let [vswitchd, controller] =
        notes.map(|note| note.filter(|restart| restart.phase != Phase::Stopping));
    let mut facts = Facts {
        now: uptime(),
        flag,
        vswitchd,
        controller,
        ..Facts::default()
    };
    if !is_worth_a_look(&facts) || !claim.is_own().unwrap_or(false) {
        *memory = Memory::default();
        return None;
    }
    ask(node, database, &mut facts).await;
    memory.note(&facts);
    let looks_at_flows = is_time_for_flows(&facts, memory);
    if looks_at_flows {
        let bridge = seen.map_or(datapath::INTEGRATION_BRIDGE.to_owned(), |database| {
            database.integration_bridge
        });
        // Err: the flows cannot be looked at now.
        facts.oldest_flow = datapath::find_oldest_flow(&node.dirs, &bridge)
            .await
            .ok()
            .flatten();
        // Flow ages refer to the time of the dump. On a busy machine that is well after the start of this poll.
        facts.now = uptime();
    }
    if let Some(why) = judge_flag(&facts, memory) {
        say(
            "flow-restore-wait",
            why,
            node.release_flows(why != Why::FlowsAreIn).await,
            &facts,
        );
    }
    if let Some(why) = judge_arrival(&facts, memory) {
        say(
            "ovn-controller's start",
            why,
            node.flows_arrived(why == Why::Overdue).await,
            &facts,
        );
    }
    Some(match looks_at_flows {
        _ if is_only_late(&facts) => LOOK_EVERY_WHILE_LATE,
        true => LOOK_EVERY_AT_FLOWS,
        false => LOOK_EVERY,
    })
}

async fn ask(node: &Node, database: &Client, facts: &mut Facts) {
    facts.controller_runs = node
        .folder
        .is_running(Daemon::OvnController)
        .unwrap_or(false);
    let vswitchd = Daemon::OvsVswitchd.control_socket(&node.dirs);
    let (status, rules, awaited) = tokio::join!(
        Daemon::OvnController.ask_any_instance(&node.dirs, "connection-status", ANSWER_BOUND),
        appctl::count_rules(&vswitchd, ANSWER_BOUND),
        datapath::is_nb_cfg_awaited(database, ANSWER_BOUND)
    );
    // During a migration the flows come from the previous installation's ovn-controller.
    facts.controller_runs |= status.is_ok();
    facts.connected = status.is_ok_and(|status| status == "connected");
    facts.report_awaited = awaited.unwrap_or(false);
    facts.rules = rules.ok().flatten();
}

fn say(what: &str, why: Why, result: anyhow::Result<()>, facts: &Facts) {
    let rules = facts.rules.map_or_else(
        || "an unknown number of".to_owned(),
        |rules| rules.to_string(),
    );
    match result {
        Ok(()) if why == Why::Overdue => {
            tracing::warn!(
                "{what} is overdue: the flows are not complete; ovs-vswitchd has {rules} rules"
            );
        }
        Ok(()) => tracing::info!("{what} is over ({why:?}); ovs-vswitchd has {rules} rules"),
        Err(error) => tracing::error!("{what} cannot be ended: {error}"),
    }
}
