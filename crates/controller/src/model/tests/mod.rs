//! Random and fixed histories in sidecar mode.

mod hosted_ports;
mod overlapping_moves;
mod scenarios;
mod stops;
mod transfers;

use std::convert::Infallible;

use super::extension::Sidecar;
use super::histories::{self, any_event, any_history, check_histories};

type Event = super::Event<Infallible>;
type Simulation = super::Simulation<Sidecar>;

const HISTORIES: u32 = 90;

#[test]
fn ports_stay_on_nodes_that_forward() {
    let history = any_history(any_event());
    check_histories(HISTORIES, history, histories::run::<Sidecar>);
}
