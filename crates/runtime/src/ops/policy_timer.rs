//! Timers that tests may shorten.
//!
//! Only the `short-timers` feature makes that possible, and no image is built with it.

use std::time::Duration;

/// A hold-down, grace period or poll interval whose length is our own choice.
///
/// Do not use it for an I/O timeout, which a slow machine needs in full, or for a period that
/// depends on a timer of Open vSwitch or OVN.
#[derive(Clone, Copy, Debug)]
pub struct PolicyTimer {
    #[cfg_attr(
        not(feature = "short-timers"),
        expect(dead_code, reason = "only tests select a timer by name")
    )]
    name: &'static str,
    default: Duration,
}

impl PolicyTimer {
    /// Defines a timer. By convention, `name` is that of its constant.
    pub const fn new(name: &'static str, default: Duration) -> Self {
        Self { name, default }
    }

    /// Returns the length of the timer, which is constant for the life of the process.
    ///
    /// With the `short-timers` feature, the environment variable `OVN_CHASSIS_TIMER_<name>`
    /// replaces the default with a number of milliseconds.
    pub fn get(self) -> Duration {
        #[cfg(feature = "short-timers")]
        if let Ok(value) = std::env::var(format!("OVN_CHASSIS_TIMER_{}", self.name))
            && let Ok(milliseconds) = value.parse()
        {
            return Duration::from_millis(milliseconds);
        }
        self.default
    }
}
