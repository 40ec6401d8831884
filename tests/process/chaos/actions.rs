//! Turns a seed into a sequence of actions.

use std::collections::BTreeSet;
use std::time::Duration;

use test_support::central::Schema;

use super::topology::NODES;

/// How many random choices make up a sequence. Some of them add several actions.
const LENGTHS: [usize; 3] = [6, 16, 24];
const DELAYS_MS: [u64; 6] = [0, 50, 300, 1000, 2000, 4000];
/// The delays while labels flap. About half of them are shorter than a reconcile.
const FLAP_DELAYS_MS: [u64; 6] = [0, 5, 20, 60, 150, 400];
const FLAP_LENGTH: usize = 12;
const DOWNTIMES_MS: [u64; 3] = [0, 1000, 5000];
const FAULTS: [Fault; 4] = [Fault::Hang, Fault::NoClaims, Fault::Tunnels, Fault::Switch];
/// Shorter and longer than BFD takes to notice, and longer than a port may be down.
const FAULT_DURATIONS_MS: [u64; 3] = [6000, 25_000, 55_000];
/// Long enough for a gateway to count as unreachable.
const SILENCE: Duration = Duration::from_secs(40);
/// Each failure of a gateway doubles the hold-down time, which delays convergence.
const MAX_FAILURES: usize = 3;

type Node = &'static str;

/// Which of the chassis label and the gateway label a Node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Labels {
    Both,
    ChassisOnly,
    GatewayOnly,
    Neither,
}

/// How the shared settings differ from the initial ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settings {
    Initial,
    BypassRelay,
    MisspelledBridge,
    MisspelledNetwork,
    ClosedSouthboundPort,
    EmptySouthbound,
}

impl Settings {
    pub fn is_good(self) -> bool {
        matches!(self, Self::Initial | Self::BypassRelay)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Also creates the Node if it was deleted.
    Label(Node, Labels),
    /// The machine stops too.
    DeleteNode(Node),
    DeletePod(Node),
    Park(Node),
    Unpark(Node),
    CutUplink(Node),
    RestoreUplink(Node),
    /// Starts a new revision, even if the settings were used before.
    Configure(Settings),
    /// Gives a rollout the time to fail or complete.
    AwaitRollout,
    /// Sends `SIGKILL`, and restarts the process after the given time.
    KillController(Duration),
    KillAgent(Node, Duration),
    KillLeader(Schema),
    /// The fault ends after the given time.
    Fail(Node, Fault, Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// `ovn-controller` gets `SIGSTOP`, and `SIGCONT` at the end.
    Hang,
    /// `ovn-controller` responds, but claims and releases no port. At the end, its pod is deleted.
    NoClaims,
    /// The node's tunnel packets are dropped.
    Tunnels,
    /// The switch drops the frames of the uplink, but keeps its carrier.
    Switch,
}

/// A SplitMix64 generator, which gives unrelated sequences even for consecutive seeds.
struct Rng(u64);

impl Rng {
    /// Returns a number in `0..bound`.
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut value = self.0;
        value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((value ^ (value >> 31)) % bound as u64) as usize
    }

    fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}

struct Generator {
    rng: Rng,
    sequence: Vec<(Action, Duration)>,
    parked: BTreeSet<Node>,
    without_uplink: BTreeSet<Node>,
    failures: usize,
}

impl Generator {
    fn push(&mut self, action: Action, delays_ms: &[u64]) {
        let delay = Duration::from_millis(self.rng.choose(delays_ms));
        self.sequence.push((action, delay));
    }

    fn add_choice(&mut self) {
        let node = self.rng.choose(&NODES);
        let downtime = Duration::from_millis(self.rng.choose(&DOWNTIMES_MS));
        let action = match self.rng.below(23) {
            0..=2 => self.change_labels(node),
            3 => {
                self.flap_labels();
                Action::Label(node, Labels::Both)
            }
            4 | 5 => self.toggle_parking(node),
            6 | 7 => self.toggle_uplink(node),
            8..=10 => self.change_settings(),
            11 | 12 => Action::KillController(downtime),
            13 | 14 => Action::KillAgent(node, downtime),
            15 => Action::KillAgent(node, SILENCE),
            16..=19 => self.fail(node),
            20 | 21 => Action::DeletePod(node),
            _ => Action::KillLeader(self.rng.choose(&[Schema::Northbound, Schema::Southbound])),
        };
        self.push(action, &DELAYS_MS);
    }

    fn change_labels(&mut self, node: Node) -> Action {
        let labels = match self.rng.below(10) {
            0..=3 => Labels::Both,
            4..=6 => Labels::ChassisOnly,
            7 => Labels::GatewayOnly,
            8 => Labels::Neither,
            _ => return Action::DeleteNode(node),
        };
        Action::Label(node, labels)
    }

    fn flap_labels(&mut self) {
        for _ in 0..FLAP_LENGTH {
            let node = self.rng.choose(&NODES);
            let action = self.change_labels(node);
            self.push(action, &FLAP_DELAYS_MS);
        }
    }

    fn toggle_parking(&mut self, node: Node) -> Action {
        if self.parked.remove(node) {
            return Action::Unpark(node);
        }
        self.parked.insert(node);
        Action::Park(node)
    }

    fn toggle_uplink(&mut self, node: Node) -> Action {
        if self.without_uplink.remove(node) || self.failures == MAX_FAILURES {
            return Action::RestoreUplink(node);
        }
        self.without_uplink.insert(node);
        self.failures += 1;
        Action::CutUplink(node)
    }

    fn fail(&mut self, node: Node) -> Action {
        if self.failures == MAX_FAILURES {
            return Action::RestoreUplink(node);
        }
        self.failures += 1;
        let duration = Duration::from_millis(self.rng.choose(&FAULT_DURATIONS_MS));
        Action::Fail(node, self.rng.choose(&FAULTS), duration)
    }

    /// Most changes are interrupted by the next actions.
    fn change_settings(&mut self) -> Action {
        let action = Action::Configure(self.rng.choose(&[
            Settings::Initial,
            Settings::BypassRelay,
            Settings::MisspelledBridge,
            Settings::MisspelledNetwork,
            Settings::ClosedSouthboundPort,
            Settings::EmptySouthbound,
        ]));
        if self.rng.below(3) > 0 {
            return action;
        }
        self.push(action, &[0]);
        Action::AwaitRollout
    }
}

/// Returns the actions of a seed, each with the delay that follows it.
pub fn generate(seed: u64) -> Vec<(Action, Duration)> {
    let mut generator = Generator {
        rng: Rng(seed),
        sequence: Vec::new(),
        parked: BTreeSet::new(),
        without_uplink: BTreeSet::new(),
        failures: 0,
    };
    for _ in 0..generator.rng.choose(&LENGTHS) {
        generator.add_choice();
    }
    generator.sequence
}
