//! Logs, metrics, health and shutdown of a process.

pub mod duration;
mod fail_point;
pub mod http;
pub mod metrics;
pub mod one_thread;
mod policy_timer;
pub mod shutdown;
pub mod telemetry;

pub use fail_point::fail_point;
pub use http::Health;
pub use metrics::Metrics;
pub use policy_timer::PolicyTimer;
pub use shutdown::Shutdown;
pub use telemetry::LogFormat;

/// Formats an error and its sources as a single line.
pub fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        // Some libraries already include the source in their own message.
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
