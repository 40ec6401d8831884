//! Generates random histories, and runs them.

use std::fmt::Debug;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::database::GATEWAYS;
use super::extension::Extension;
use super::world::{FAULTS, MAX_LAG, NODES, Request};
use super::{Event, Simulation, connections};

const MAX_EVENTS: usize = 24;

#[derive(Clone, Debug)]
pub struct History<X> {
    /// Each event, after its delay in seconds.
    pub events: Vec<(i64, Event<X>)>,
    has_transfers: bool,
}

pub fn any_event<X: Clone + Debug>() -> impl Strategy<Value = Event<X>> {
    // Most events hit the few gateways that share the most ports.
    let gateway = || prop_oneof![0..2_usize, 0..GATEWAYS];
    let node = || prop_oneof![4 => gateway(), 1 => GATEWAYS..NODES];
    let duration = || select(&[4, 9, 25, 70, 200, 600][..]);
    let request = select(&Request::WEIGHTED[..]);
    prop_oneof![
        8 => (node(), select(&FAULTS[..]), duration()).prop_map(|(n, f, s)| Event::Fail(n, f, s)),
        6 => (gateway(), request).prop_map(|(node, request)| Event::Ask(node, request)),
        2 => (0..NODES).prop_map(Event::Restart),
        2 => gateway().prop_map(Event::Stop),
        1 => (node(), 0..=MAX_LAG).prop_map(|(node, lag)| Event::Lag(node, lag)),
        1 => duration().prop_map(Event::RouterDown),
        1 => duration().prop_map(Event::Flood),
        1 => Just(Event::NewLeader),
    ]
}

pub fn any_history<X: Clone + Debug>(
    event: impl Strategy<Value = Event<X>>,
) -> impl Strategy<Value = History<X>> {
    let delay = select(&[0, 1, 2, 3, 5, 10, 20, 45][..]);
    let events = vec((delay, event), 1..MAX_EVENTS);
    (events, any::<bool>()).prop_map(|(events, has_transfers)| History {
        events,
        has_transfers,
    })
}

/// Runs a history in a new cloud. The error includes the log of the model.
pub fn run<E: Extension>(history: &History<E::Event>) -> Result<(), String> {
    let mut simulation = Simulation::<E>::default();
    if history.has_transfers {
        connections::enable(&mut simulation.world);
    }
    simulation.run(&history.events).map_err(|violation| {
        let log = simulation.world.history.join("\n");
        let second = simulation.world.second;
        format!("at {second}: {violation}\n{log}")
    })
}

/// Runs `check` on a fixed sample of `cases` histories, or on `$MODEL_HISTORIES` random ones.
/// Shrinks the first one that fails.
pub fn check_histories<S: Strategy>(
    cases: u32,
    strategy: S,
    check: impl Fn(&S::Value) -> Result<(), String>,
) {
    let histories = std::env::var("MODEL_HISTORIES").ok();
    let histories = histories.map(|number| number.parse().unwrap());
    let config = Config {
        cases: histories.unwrap_or(cases),
        failure_persistence: None,
        max_local_rejects: u32::MAX,
        max_shrink_iters: 100,
        ..Config::default()
    };
    let mut runner = match histories {
        Some(_) => TestRunner::new(config),
        None => TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha)),
    };

    let result = runner.run(&strategy, |history| {
        check(&history).map_err(TestCaseError::fail)
    });
    if let Err(proptest::test_runner::TestError::Fail(reason, history)) = &result {
        panic!("{reason}\nhistory: {history:?}");
    }
    result.unwrap();
}
