//! Logs, metrics, health and shutdown of a process.

pub mod http;
pub mod metrics;
pub mod one_thread;
pub mod shutdown;
pub mod step;
pub mod telemetry;

pub use http::Health;
pub use metrics::Metrics;
pub use shutdown::Shutdown;
pub use step::step;
pub use telemetry::LogFormat;

/// An error with its sources, in one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        // Some libraries repeat their source in their own text.
        if !text.contains(&cause.to_string()) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
