//! The single-threaded runtime of the processes that run on every node.
//!
//! They are idle almost all of the time, so worker threads would only cost memory.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;

use super::{LogFormat, format_error_chain, telemetry};

/// Initializes logging and runs `future` to completion.
///
/// An error is logged and becomes the container's termination message.
pub fn run(future: impl Future<Output = anyhow::Result<ExitCode>>) -> ExitCode {
    telemetry::init(LogFormat::Text);

    match block_on(future) {
        Ok(code) => code,
        Err(error) => {
            let message = format_error_chain(error.as_ref());
            tracing::error!("{message}");
            telemetry::write_termination_log(&message);
            ExitCode::FAILURE
        }
    }
}

fn block_on(future: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot create the async runtime")?;

    let result = runtime.block_on(future);
    // A stuck blocking task must not keep the process from exiting.
    runtime.shutdown_background();
    result
}

/// Sleeps until `deadline`, or forever if there is none.
pub async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
