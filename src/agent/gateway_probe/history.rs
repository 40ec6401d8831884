//! The target of a probe, and its debounced answers. Pure.

use std::collections::BTreeMap;
use std::time::Instant;

use ovn_chassis_api::{GatewayProbe, ProbeState};

/// The number of consecutive requests without an answer that make a probe `Unanswered`.
const FAILURE_THRESHOLD: u32 = 4;
/// The number of answers that make a probe `Answered`. When a router recovers, the first answer
/// makes the probe `Unknown`. All gateways therefore leave `Unanswered` before any reports
/// `Answered`, and the controller does not mistake the fastest for the only one that works.
const SUCCESS_THRESHOLD: u32 = 10;

/// What to probe on one physical network.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub network: String,
    pub probe: GatewayProbe,
    /// The interfaces of the uplink. Empty unless it is up.
    pub interfaces: Vec<String>,
    /// The middle bytes of the probe's source MAC address. They differ between nodes and networks.
    pub mac_seed: u32,
}

/// The state of the probe of one [`Target`].
#[derive(Clone, Debug, Default)]
pub struct GatewayProbeResult {
    pub state: ProbeState,
    /// When the latest request that was answered was sent.
    pub confirmed_at: Option<Instant>,
    /// Why no request can be sent.
    pub error: Option<String>,
}

impl GatewayProbeResult {
    /// Whether the state is `Answered` only because of requests that were sent before `time`.
    pub fn is_older_than(&self, time: Instant) -> bool {
        self.state == ProbeState::Answered && self.confirmed_at < Some(time)
    }
}

pub type GatewayProbeResults = BTreeMap<Target, GatewayProbeResult>;

/// The recent answers to a probe.
#[derive(Debug, Default)]
pub struct ProbeHistory {
    state: ProbeState,
    confirmed_at: Option<Instant>,
    /// The number of unanswered requests since the latest answer.
    misses: u32,
    /// The number of answers since the probe was last `Unanswered`.
    answers: u32,
}

impl ProbeHistory {
    /// Records the outcome of a request.
    pub fn record(&mut self, sent_at: Instant, is_answered: bool) {
        if is_answered {
            self.confirmed_at = Some(sent_at);
            self.misses = 0;
            self.answers = self.answers.saturating_add(1);
        } else {
            self.misses = self.misses.saturating_add(1);
        }

        if self.misses >= FAILURE_THRESHOLD {
            self.answers = 0;
            self.state = ProbeState::Unanswered;
        } else if self.answers >= SUCCESS_THRESHOLD {
            self.state = ProbeState::Answered;
        } else {
            self.state = ProbeState::Unknown;
        }
    }

    pub fn result(&self, error: Option<String>) -> GatewayProbeResult {
        GatewayProbeResult {
            state: self.state,
            confirmed_at: self.confirmed_at,
            error,
        }
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// Each `+` is an answer, and each `-` a request without one.
    #[rstest]
    #[case("+++++++++", ProbeState::Unknown)]
    #[case("++++++++++---", ProbeState::Answered)]
    #[case("++++++++++---+---", ProbeState::Answered)]
    #[case("++++++++++----", ProbeState::Unanswered)]
    #[case("++++++++++----+", ProbeState::Unknown)]
    #[case("----+++++-+++++", ProbeState::Answered)]
    fn answers_are_debounced(#[case] outcomes: &str, #[case] expected: ProbeState) {
        let mut history = ProbeHistory::default();
        for outcome in outcomes.chars() {
            history.record(Instant::now(), outcome == '+');
        }
        assert_eq!(history.result(None).state, expected);
    }
}
