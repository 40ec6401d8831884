//! The priority changes that are committed together.

use crate::ovn::northbound::Step;

/// Where the ports of a node move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Direction {
    /// Its priorities are lowered.
    #[default]
    Away,
    /// Its priorities are restored.
    Back,
}

/// Priority changes that are due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub direction: Direction,
    pub steps: Vec<Step>,
    /// Set for a batch: [`super::pace::Bindings::lowest_rows`] at the time of the decision.
    pub(super) batch: Option<usize>,
}

impl Transaction {
    /// Combines steps whose ports carry no traffic. Returns `None` if there are none.
    pub(super) fn at_once<'a>(
        direction: Direction,
        steps: impl IntoIterator<Item = &'a Step>,
    ) -> Option<Self> {
        let steps: Vec<_> = steps.into_iter().cloned().collect();
        let batch = None;
        (!steps.is_empty()).then_some(Self {
            direction,
            steps,
            batch,
        })
    }

    /// Whether its ports carry traffic, so that it has to pass the [`super::gate`].
    pub fn is_batch(&self) -> bool {
        self.batch.is_some()
    }

    /// The ports that it moves.
    pub fn ports(&self) -> impl Iterator<Item = &String> {
        self.steps.iter().flat_map(|step| &step.ports)
    }
}
