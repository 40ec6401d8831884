//! Shortens the policy timers of the processes that a test starts.
//!
//! The timers are the `PolicyTimer` constants in `src`. A binary that was built without the
//! `short-timers` feature, such as that of the benchmarks, ignores these settings.

use std::time::Duration;

const PREFIX: &str = "OVN_CHASSIS_TIMER_";

/// A policy timer, and the length that a test gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timer {
    /// The name that `PolicyTimer::new` gets. `tests/layers` checks that it exists.
    pub name: &'static str,
    pub length: Duration,
}

impl Timer {
    pub const fn new(name: &'static str, milliseconds: u64) -> Self {
        Self {
            name,
            length: Duration::from_millis(milliseconds),
        }
    }

    /// Returns the name and the value of the environment variable that sets the timer.
    pub fn variable(self) -> (String, String) {
        let name = format!("{PREFIX}{}", self.name);
        (name, self.length.as_millis().to_string())
    }
}

pub const UNPARK_DELAY: Timer = Timer::new("UNPARK_DELAY", 4000);
pub const VERIFICATION_PERIOD: Timer = Timer::new("VERIFICATION_PERIOD", 3000);
pub const IDLE_PERIOD: Timer = Timer::new("IDLE_PERIOD", 1000);
pub const DEAD_HOLDER_GRACE_PERIOD: Timer = Timer::new("DEAD_HOLDER_GRACE_PERIOD", 400);
pub const HEALTHY_PROBE_INTERVAL: Timer = Timer::new("HEALTHY_PROBE_INTERVAL", 2000);
/// Not among [`SHORT_TIMERS`], because most tests bind ports by hand.
pub const CLAIM_TIMEOUT: Timer = Timer::new("CLAIM_TIMEOUT", 3000);
pub const RESTART_GRACE_PERIOD: Timer = Timer::new("RESTART_GRACE_PERIOD", 5000);
/// With both, an agent counts as unreachable soon after it has stopped.
pub const HEARTBEATS: [Timer; 2] = [
    Timer::new("HEARTBEAT_INTERVAL", 500),
    Timer::new("HEARTBEAT_TIMEOUT", 5000),
];

/// Not among [`SHORT_TIMERS`], because the last replica usually has to finish its moves.
pub const LAST_REPLICA_TIMEOUT: Timer = Timer::new("LAST_REPLICA_TIMEOUT", 500);

/// The timers of a new [`World`](crate::world::World).
pub const SHORT_TIMERS: [Timer; 16] = [
    // The controller
    UNPARK_DELAY,
    // Many tests stop an agent, and report on its behalf.
    Timer::new("HEARTBEAT_TIMEOUT", 3_600_000),
    Timer::new("RESYNC_INTERVAL", 3000),
    Timer::new("PORTS_REFRESH_INTERVAL", 4000),
    Timer::new("SECRET_POLL_INTERVAL", 2000),
    Timer::new("LOOKUP_INTERVAL", 1000),
    Timer::new("START_GRACE_PERIOD", 1000),
    Timer::new("STAGING_RETRY_DELAY", 4000),
    // The agent
    VERIFICATION_PERIOD,
    IDLE_PERIOD,
    DEAD_HOLDER_GRACE_PERIOD,
    HEALTHY_PROBE_INTERVAL,
    Timer::new("PROBLEM_REPORT_DELAY", 2000),
    Timer::new("SOUTHBOUND_CHECK_INTERVAL", 2000),
    Timer::new("WORKLOAD_COUNT_INTERVAL", 2000),
    // The CLI
    Timer::new("REPAIR_DELAY", 5000),
];
