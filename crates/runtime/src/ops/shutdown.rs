//! Graceful shutdown on termination signals.

use std::io;

use futures::StreamExt;
use signal_hook::consts::{SIGINT, SIGQUIT, SIGTERM};
use signal_hook::low_level::signal_name;
use signal_hook_tokio::Signals;
use tokio::sync::watch;

/// Reports whether the process has received SIGTERM, SIGINT or SIGQUIT.
///
/// Further signals after the first are ignored, so they cannot interrupt the shutdown.
#[derive(Debug)]
pub struct Shutdown(watch::Receiver<()>);

impl Shutdown {
    /// Installs the signal handlers. Must be called inside a Tokio runtime.
    pub fn on_signals() -> io::Result<Self> {
        let mut signals = Signals::new([SIGTERM, SIGINT, SIGQUIT])?;
        let (sender, receiver) = watch::channel(());

        tokio::spawn(async move {
            if let Some(name) = signals.next().await.and_then(signal_name) {
                tracing::info!("received {name}, shutting down");
            }
            drop(sender);
        });
        Ok(Self(receiver))
    }

    /// Completes once shutdown has been requested, and immediately on every later call.
    pub async fn requested(&self) {
        // No value is ever sent, so this completes when the sender is dropped.
        let _ = self.0.clone().changed().await;
    }
}
