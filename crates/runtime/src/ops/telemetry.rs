//! Logging to standard error, and the container's termination message.

use std::io::IsTerminal;
use std::path::Path;

use clap::ValueEnum;
use ovn_chassis_api::lists::truncate_text;
use tracing_subscriber::EnvFilter;

/// Environment variable with the log filter, in [`EnvFilter`] syntax. Overrides `RUST_LOG`.
const FILTER_ENV_VAR: &str = "OVN_CHASSIS_LOG";
const DEFAULT_FILTER: &str = "info,kube=warn,hyper=warn";
/// The kubelet truncates longer termination messages.
const MAX_TERMINATION_MESSAGE_BYTES: usize = 4096;

/// The format of log lines.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum LogFormat {
    Text,
    Json,
}

/// Initializes logging. Later calls have no effect.
///
/// An invalid filter falls back to `info` with a warning, because logs matter most when the
/// configuration is wrong.
pub fn init(format: LogFormat) {
    let directives = std::env::var(FILTER_ENV_VAR)
        .or_else(|_| std::env::var("RUST_LOG"))
        .unwrap_or_else(|_| DEFAULT_FILTER.to_owned());

    match EnvFilter::try_new(&directives) {
        Ok(filter) => {
            install_subscriber(format, filter);
        }
        Err(error) => {
            if install_subscriber(format, EnvFilter::new("info")) {
                tracing::warn!("invalid {FILTER_ENV_VAR}={directives:?}: {error}; logging at info");
            }
        }
    }
}

/// Returns `false` if a subscriber was already installed.
fn install_subscriber(format: LogFormat, filter: EnvFilter) -> bool {
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr);

    let result = match format {
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
        LogFormat::Text => builder
            .with_ansi(std::io::stderr().is_terminal())
            .with_target(false)
            .try_init(),
    };
    result.is_ok()
}

/// Writes the termination message that `kubectl describe pod` shows. A no-op outside a container.
pub fn write_termination_log(message: &str) {
    // The kubelet creates the file. Creating it anywhere else would litter /dev.
    let path = Path::new("/dev/termination-log");
    if !path.exists() {
        return;
    }

    if let Err(error) = std::fs::write(path, truncate_text(message, MAX_TERMINATION_MESSAGE_BYTES))
    {
        tracing::warn!(%error, "cannot write the termination message");
    }
}
