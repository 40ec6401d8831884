//! Processes that run on each node. They wait nearly all of their life: one thread is enough, and each further one costs memory.

use std::future::Future;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;

use super::{LogFormat, chain, telemetry};

/// Runs the work to its end. An error is logged and becomes the container's termination message.
pub fn run(work: impl Future<Output = anyhow::Result<ExitCode>>) -> ExitCode {
    telemetry::init(LogFormat::Text);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let result = runtime
        .context("cannot set up the runtime")
        .and_then(|runtime| {
            let result = runtime.block_on(work);
            // Nothing may keep the process from ending: no thread of the runtime is worth waiting for.
            runtime.shutdown_background();
            result
        });
    result.unwrap_or_else(|error| {
        let text = chain(error.as_ref());
        tracing::error!("{text}");
        telemetry::say_last(&text);
        ExitCode::FAILURE
    })
}

/// Sleeps until then; for ever, if there is nothing to wake for.
pub async fn sleep_until(wake: Option<Instant>) {
    match wake {
        Some(wake) => tokio::time::sleep_until(wake.into()).await,
        None => std::future::pending().await,
    }
}
