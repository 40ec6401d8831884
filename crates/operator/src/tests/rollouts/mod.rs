//! A model of rollouts: revisions and faults in virtual time.
//!
//! The real decisions drive simulated kubelets, DaemonSets and agents. The invariants check what
//! each revision really does to a node. This file has random histories in a small cloud.

pub mod cloud;
mod large_cloud;
pub mod machine;
mod scenarios;

use ovn_chassis_api::Change;
use ovn_chassis_api::reason::RolloutReason;
use ovn_chassis_controller::model::histories::check_histories;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::json;

use self::cloud::{Cloud, FOREVER};
use self::machine::{Effect, Fault};

const HISTORIES: u32 = 150;
const NODES: usize = 12;
const GATEWAYS: usize = 2;
const CONVERGENCE_SECONDS: i64 = 3 * 3600;

#[derive(Clone, Debug)]
enum Event {
    Change(Change, Effect),
    /// A fault begins, and ends after this many seconds.
    Fail(usize, Fault, i64),
    /// An administrator deletes both pods of the node.
    DeletePods(usize),
    /// From now on, the controller dies after each write to a pod.
    Crashes,
}

fn any_event() -> impl Strategy<Value = Event> {
    use Effect::*;
    use Fault::*;

    let pods = select(
        &[
            Harmless,
            Breaks(100),
            Breaks(50),
            Unbinds,
            MakesUnreachable,
            Unpullable,
        ][..],
    );
    let settings = select(
        &[
            Harmless,
            Breaks(100),
            Breaks(50),
            MakesUnreachable,
            Reverted,
        ][..],
    );
    let fault = select(
        &[
            Power,
            Power,
            Uplink,
            Kubelet,
            Registry,
            StuckPod,
            Disconnected,
        ][..],
    );
    let duration = select(&[30, 200, 900, FOREVER][..]);
    // The last nodes stay healthy, so that there is always a canary.
    let node = || 0..NODES - 2;
    prop_oneof![
        3 => pods.prop_map(|effect| Event::Change(Change::Pods, effect)),
        3 => settings.prop_map(|effect| Event::Change(Change::Settings, effect)),
        5 => (node(), fault, duration).prop_map(|(node, f, seconds)| Event::Fail(node, f, seconds)),
        1 => node().prop_map(Event::DeletePods),
        1 => Just(Event::Crashes),
    ]
}

impl Cloud {
    fn apply(&mut self, event: &Event) {
        match *event {
            Event::Change(change, effect) => _ = self.change(change, effect),
            Event::Fail(node, fault, seconds) => self.fail(node, fault, seconds),
            Event::DeletePods(node) => {
                let machine = &mut self.machines[node];
                let pods = machine.pods.iter_mut().filter(|pod| !pod.is_replacement);
                pods.for_each(|pod| pod.is_terminating = true);
                machine.is_idle = false;
            }
            Event::Crashes => self.controller_crashes = true,
        }
    }

    /// A revision that harms every node never becomes the last good one, and stops early. Beside
    /// the node that shows the harm, two broken ones may get it and recover afterwards.
    fn check_harm(&self) -> Result<(), String> {
        for (name, effect) in &self.effects {
            if matches!(effect, Effect::Harmless | Effect::Breaks(..100)) {
                continue;
            }
            if Change::ALL
                .iter()
                .any(|change| self.last_good(*change) == *name)
            {
                return Err(format!("{name} has become the last good revision"));
            }
            if self.count_harmed_nodes(name) > 3 {
                return Err(format!("{name} has harmed {:?}", self.harmed_nodes[name]));
            }
        }
        Ok(())
    }

    fn advance_checked(&mut self, seconds: i64) -> Result<(), String> {
        self.advance(seconds)?;
        self.check_harm()
    }

    /// Runs the events, each after its delay in seconds. Then repairs what a revision has cut off,
    /// and rolls out harmless revisions. Nodes that are off or lack an uplink for good stay so.
    fn run(&mut self, history: &[(i64, Event)]) -> Result<(), String> {
        for (delay, event) in history {
            self.advance_checked(*delay)?;
            self.apply(event);
        }
        self.advance_checked(1500)?;

        self.change(Change::Pods, Effect::Harmless);
        self.change(Change::Settings, Effect::Harmless);
        self.tick()?;
        for machine in &mut self.machines {
            let lasting = [Fault::Power, Fault::Uplink];
            machine.faults.retain(|fault, _| lasting.contains(fault));
            let mut harms = machine.harms(&self.effects, self.second).into_values();
            if harms.any(|harm| harm == Effect::MakesUnreachable) {
                machine.repair(self.second);
            }
        }

        for _ in 0..CONVERGENCE_SECONDS / 100 {
            self.advance(100)?;
            let is_complete = self.reason() == RolloutReason::RolloutComplete;
            if is_complete && self.find_unfinished().is_empty() {
                return Ok(());
            }
        }
        let unfinished = self.find_unfinished();
        Err(format!(
            "a correction is stuck on {unfinished:?}: {:?}",
            self.condition
        ))
    }
}

#[test]
fn bad_revisions_stop_and_corrections_arrive() {
    let delay = select(&[0, 10, 20, 30, 100, 700][..]);
    let histories = vec((delay, any_event()), 1..10);
    check_histories(HISTORIES, histories, |history| {
        let spec = json!({"updateStrategy": {"maxUnavailable": 3}});
        let mut cloud = Cloud::new(NODES, GATEWAYS, spec);
        let result = cloud.run(history);
        result.map_err(|violation| format!("at {}: {violation}", cloud.second))
    });
}
