//! `/healthz`, `/readyz` and `/metrics`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::Context;
use axum::Router;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use nix::libc::{EADDRNOTAVAIL, EAFNOSUPPORT};
use parking_lot::Mutex;
use tokio::net::TcpListener;

use super::metrics::Metrics;

/// Readiness of the parts of a process. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Health {
    parts: Arc<Mutex<BTreeMap<&'static str, Result<(), String>>>>,
}

impl Health {
    /// Sets the state of one part.
    pub fn set(&self, part: &'static str, state: Result<(), String>) {
        self.parts.lock().insert(part, state);
    }

    /// Ready when every part is; else one line for each that is not.
    pub fn ready(&self) -> Result<(), String> {
        let parts = self.parts.lock();
        let faults: Vec<String> = parts
            .iter()
            .filter_map(|(part, state)| state.as_ref().err().map(|why| format!("{part}: {why}")))
            .collect();
        if faults.is_empty() {
            Ok(())
        } else {
            Err(faults.join("\n"))
        }
    }
}

/// Opens the port. `[::]` means all addresses of both families, also on a host without IPv6.
pub async fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let bound = match TcpListener::bind(address).await {
        Err(error) if has_no_ipv6(&error) && address.ip().is_unspecified() => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    };
    bound.with_context(|| format!("cannot listen on {address} for health and metrics"))
}

fn has_no_ipv6(error: &std::io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EAFNOSUPPORT | EADDRNOTAVAIL))
}

/// Serves for ever.
pub async fn serve(listener: TcpListener, health: Health, metrics: Metrics) -> Infallible {
    let readyz = async move || match health.ready() {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    };
    let metrics = async move || {
        let text = metrics
            .render()
            .map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
        Ok::<_, StatusCode>((
            [(
                CONTENT_TYPE,
                "application/openmetrics-text; version=1.0.0; charset=utf-8",
            )],
            text,
        ))
    };
    let router = Router::new()
        .route("/healthz", get("ok\n"))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics));
    // It deals with all errors itself, and never ends.
    let _ = axum::serve(listener, router).await;
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_part_that_is_not_ready_holds_the_whole_and_is_named() {
        let health = Health::default();
        health.set("watches", Err("first list is under way".into()));
        health.set("lease", Ok(()));
        assert_eq!(
            health.ready(),
            Err("watches: first list is under way".to_owned())
        );
        health.set("watches", Ok(()));
        assert_eq!(health.ready(), Ok(()));
    }
}
