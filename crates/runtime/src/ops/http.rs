//! The HTTP server for `/healthz`, `/readyz` and `/metrics`.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use axum::Router;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::Listener;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use nix::libc::{EADDRNOTAVAIL, EAFNOSUPPORT};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet, yield_now};
use tokio::time::timeout;

use super::metrics::Metrics;

const OPENMETRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const MAX_CONNECTIONS: usize = 64;
/// The limit for the request line and the headers together.
const MAX_HEADER_BYTES: usize = 16 << 10;
/// How long a client has to send its one request and to read the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The readiness of a process, tracked per component. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// The components that are not ready, with the reason.
    not_ready: Arc<Mutex<BTreeMap<&'static str, String>>>,
}

impl Health {
    /// Marks a component as ready.
    pub fn set_ready(&self, component: &'static str) {
        self.not_ready.lock().remove(component);
    }

    /// Marks a component as not ready, which fails `/readyz`.
    pub fn set_not_ready(&self, component: &'static str, reason: &str) {
        self.not_ready.lock().insert(component, reason.to_owned());
    }

    /// Whether all components are ready.
    pub fn is_ready(&self) -> bool {
        self.not_ready.lock().is_empty()
    }

    /// Returns one line for each component that is not ready.
    fn failures(&self) -> Vec<String> {
        self.not_ready
            .lock()
            .iter()
            .map(|(component, reason)| format!("{component}: {reason}"))
            .collect()
    }
}

/// Binds the listener. `[::]` falls back to `0.0.0.0` on a host without IPv6.
pub async fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let bound = match TcpListener::bind(address).await {
        Err(error) if is_ipv6_unavailable(&error) && address.ip().is_unspecified() => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    };
    bound.with_context(|| format!("cannot listen on {address} for health and metrics"))
}

fn is_ipv6_unavailable(error: &std::io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EAFNOSUPPORT | EADDRNOTAVAIL))
}

/// Serves requests until the future is dropped.
///
/// At [`MAX_CONNECTIONS`], a new connection replaces the oldest one. If it had to wait instead, idle
/// clients could make the kubelet's probes fail.
pub async fn serve(mut listener: TcpListener, health: Health, metrics: Metrics) -> Infallible {
    let router = Router::new()
        .route("/healthz", get("ok\n"))
        .route("/readyz", get(async move || readiness_response(&health)))
        .route("/metrics", get(async move || metrics_response(&metrics)));

    let mut tasks = JoinSet::new();
    let mut connections: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        // Unlike the listener's own method, this retries after an error.
        let (stream, _) = Listener::accept(&mut listener).await;
        while tasks.try_join_next().is_some() {}
        connections.retain(|connection| !connection.is_finished());

        if connections.len() == MAX_CONNECTIONS
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
        }
        let connection = serve_connection(stream, router.clone(), CONNECTION_TIMEOUT);
        connections.push_back(tasks.spawn(connection));
        // In a burst, this lets a request be answered before its connection is the oldest.
        yield_now().await;
    }
}

async fn serve_connection(stream: TcpStream, router: Router, time_limit: Duration) {
    let connection = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(MAX_HEADER_BYTES)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    // Errors are the client's, and logging them would let it fill the log.
    let _ = timeout(time_limit, connection).await;
}

fn readiness_response(health: &Health) -> (StatusCode, String) {
    let failures = health.failures();
    if failures.is_empty() {
        (StatusCode::OK, "ok\n".to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, failures.join("\n") + "\n")
    }
}

fn metrics_response(metrics: &Metrics) -> Response {
    match metrics.render() {
        Ok(text) => ([(CONTENT_TYPE, OPENMETRICS_CONTENT_TYPE)], text).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn start_server() -> SocketAddr {
        let listener = bind((Ipv4Addr::LOCALHOST, 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, Health::default(), Metrics::default()));
        address
    }

    async fn send(address: SocketAddr, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    /// Returns what the server has sent, or `None` if it keeps the connection open for `limit`.
    async fn read_until_closed(stream: &mut TcpStream, limit: Duration) -> Option<String> {
        let mut response = Vec::new();
        // A connection with unread data is reset.
        let _ = timeout(limit, stream.read_to_end(&mut response))
            .await
            .ok()?;
        Some(String::from_utf8(response).unwrap())
    }

    #[tokio::test]
    async fn probe_replaces_the_oldest_idle_connection() {
        let address = start_server().await;
        let mut idle = Vec::new();
        for _ in 0..2 * MAX_CONNECTIONS {
            idle.push(send(address, "GET /healthz HTTP/1.1\r\n").await);
        }

        let limit = CONNECTION_TIMEOUT / 2;
        let mut probe = send(address, "GET /healthz HTTP/1.1\r\n\r\n").await;
        let response = read_until_closed(&mut probe, limit).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        for stream in &mut idle[..=MAX_CONNECTIONS] {
            assert_eq!(read_until_closed(stream, limit).await.unwrap(), "");
        }
    }

    #[tokio::test]
    async fn rejects_large_headers() {
        let request = format!("GET / HTTP/1.1\r\nA: {}", "a".repeat(2 * MAX_HEADER_BYTES));
        let mut stream = send(start_server().await, &request).await;

        let response = read_until_closed(&mut stream, CONNECTION_TIMEOUT / 2).await;
        assert!(response.unwrap().starts_with("HTTP/1.1 431"));
    }

    #[tokio::test]
    async fn closes_a_silent_connection() {
        let listener = bind((Ipv4Addr::LOCALHOST, 0).into()).await.unwrap();
        let mut client = send(listener.local_addr().unwrap(), "").await;
        let (stream, _) = listener.accept().await.unwrap();
        tokio::spawn(serve_connection(
            stream,
            Router::new(),
            Duration::from_millis(10),
        ));

        assert_eq!(
            read_until_closed(&mut client, CONNECTION_TIMEOUT)
                .await
                .unwrap(),
            ""
        );
    }

    #[test]
    fn reports_unready_components() {
        let health = Health::default();
        health.set_not_ready("watches", "not synced");
        health.set_ready("lease");

        let (status, body) = readiness_response(&health);
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(body, "watches: not synced\n");

        health.set_ready("watches");
        assert_eq!(readiness_response(&health).0, StatusCode::OK);
    }
}
