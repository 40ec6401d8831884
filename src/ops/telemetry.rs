//! Log lines on standard error, and the container's termination message.

use std::io::IsTerminal;
use std::path::Path;

use clap::ValueEnum;
use tracing_subscriber::EnvFilter;

use crate::model::lists::cut;

/// Environment variable with the filter, in `tracing`'s syntax; `RUST_LOG` counts where it is unset.
pub const FILTER_VARIABLE: &str = "OVN_CHASSIS_LOG";

/// How log lines look.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum LogFormat {
    Text,
    Json,
}

/// Starts logging. A second call changes nothing, so that tests may call it.
///
/// A filter that cannot be read falls back to `info` and says so: logs matter most when settings are wrong.
pub fn init(format: LogFormat) {
    let asked = std::env::var(FILTER_VARIABLE).or_else(|_| std::env::var("RUST_LOG"));
    let text = asked.unwrap_or_else(|_| "info,kube=warn,hyper=warn".to_owned());
    let (filter, fault) = match EnvFilter::try_new(&text) {
        Ok(filter) => (filter, None),
        Err(error) => (
            EnvFilter::new("info"),
            Some(format!("{FILTER_VARIABLE}={text:?}: {error}")),
        ),
    };
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr);
    let done = match format {
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
        LogFormat::Text => builder
            .with_ansi(std::io::stderr().is_terminal())
            .with_target(false)
            .try_init(),
    };
    if let (Ok(()), Some(fault)) = (done, fault) {
        tracing::warn!("{fault}; logging at info");
    }
}

/// Writes what `kubectl describe pod` shows of a container that ended. Does nothing outside a container.
pub fn say_last(message: &str) {
    // The kubelet creates the file; creating it elsewhere would litter /dev.
    let path = Path::new("/dev/termination-log");
    // The kubelet keeps 4096 bytes.
    if path.exists()
        && let Err(error) = std::fs::write(path, cut(message, 4096))
    {
        tracing::warn!(%error, "cannot write the termination message");
    }
}
