//! The harness that the integration tests and benchmarks share.
//!
//! It runs real etcd, kube-apiserver, OVN databases with TLS, `ovn-northd`, `ovn-controller` and
//! the `ovn-chassis` binary as child processes. There is no kubelet: nodes and pods are only API
//! objects.
//!
//! Every server listens on its own loopback port and keeps its files in a per-test scratch
//! directory. Each child process leads its own process group. It is killed when its handle is
//! dropped, or by the kernel if the test binary dies.
//!
//! Most tests start by creating a [`World`](world::World), which leases a control plane from a
//! small pool. The lease is exclusive because the controller watches all namespaces, so two tests
//! on one API server would see each other's objects.
//!
//! A world is in [`sidecar`] mode, unless the test asks for the [`operator`].

pub mod binaries;
pub mod central;
pub mod control_plane;
pub mod daemon;
mod expect;
pub mod fuzz;
pub mod kube_api;
mod kubelet;
pub mod logs;
pub mod monitor;
pub mod namespaces;
pub mod network;
pub mod node;
pub mod operator;
pub mod ovsdb;
pub mod pki;
pub mod proxy;
mod reconciles;
pub mod recorder;
pub mod releases;
pub mod scratch;
mod seed;
pub mod sidecar;
pub mod timers;
pub mod world;

use std::fmt::Display;
use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

/// A poll is often a request or a process. The interval grows with the wait, so that a long wait
/// does not take the CPU from what it waits for.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Who runs and configures the daemons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Sidecar,
    Operator,
}

/// Returns the top-level directory of the checkout.
pub fn repository_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("this crate is in tests/support")
}

/// Returns the Tokio runtime that all tests of a binary share.
///
/// It is shared because clients, proxies and recorders outlive the test thread that created them.
pub fn runtime() -> &'static Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    RUNTIME.get_or_init(|| {
        let _ = rustls::crypto::ring::default_provider().install_default();
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("failed to build the Tokio runtime")
    })
}

/// Calls `check` until it succeeds, and returns its result.
///
/// # Panics
///
/// Panics with `description` and the last error once `timeout` has elapsed.
#[track_caller]
pub fn poll_until<T, E: Display>(
    description: &str,
    timeout: Duration,
    check: impl FnMut() -> Result<T, E>,
) -> T {
    poll(description, timeout, MAX_POLL_INTERVAL, check)
}

/// Like [`poll_until`], but does not slow down. This is for a `check` that also drives the test, as
/// by sending packets.
#[track_caller]
pub fn poll_steadily_until<T, E: Display>(
    description: &str,
    timeout: Duration,
    check: impl FnMut() -> Result<T, E>,
) -> T {
    poll(description, timeout, MIN_POLL_INTERVAL, check)
}

#[track_caller]
fn poll<T, E: Display>(
    description: &str,
    timeout: Duration,
    max_interval: Duration,
    mut check: impl FnMut() -> Result<T, E>,
) -> T {
    let start = Instant::now();
    loop {
        match check() {
            Ok(value) => return value,
            Err(error) if start.elapsed() > timeout => panic!(
                "timed out after {:.1} s waiting for {description}: {error}",
                start.elapsed().as_secs_f64()
            ),
            Err(_) => {
                let interval = start.elapsed() / 4;
                std::thread::sleep(interval.clamp(MIN_POLL_INTERVAL, max_interval));
            }
        }
    }
}

/// Like [`poll_until`], for a boolean condition.
#[track_caller]
pub fn poll_until_true(description: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    poll_until(description, timeout, || {
        condition().then_some(()).ok_or("the condition is false")
    });
}
