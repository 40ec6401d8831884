//! Runs `status.lifecycle.transfers`: sends the connections of routers that leave this gateway, and
//! fetches those of routers that arrive.
//!
//! The system calls that read and change a large table keep a thread busy for seconds. They run on a
//! thread of their own, so that they delay no heartbeat and no probe.

mod plan;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Instant;

use anyhow::Context;
use ovn_chassis_api::{OVNChassisNode, TransferAction, TransferEndpoint, TransferResult};
use ovn_chassis_conntrack::{
    Counts, Host, Identity, Limits, OnConflict, Transfer, Zones, pull, serve,
};
use ovn_chassis_ovsdb::View;
use ovn_chassis_runtime::k8s::{Cache, ObjectKey};
use ovn_chassis_runtime::ops::format_error_chain;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::observe::database::next_change;

/// The task that runs the transfers of this node.
pub struct Transfers<'a> {
    pub identity: Identity,
    pub port: u16,
    pub key: &'a ObjectKey,
    pub cache: &'a Cache<OVNChassisNode>,
    pub changed: watch::Receiver<()>,
    pub view: View,
    pub publish: &'a watch::Sender<Vec<TransferResult>>,
}

impl Transfers<'_> {
    pub fn endpoint(&self) -> TransferEndpoint {
        TransferEndpoint {
            port: self.port.into(),
            fingerprint: self.identity.fingerprint().to_owned(),
        }
    }

    /// # Errors
    ///
    /// Fails if no thread can be started.
    pub async fn run(mut self) -> anyhow::Result<Infallible> {
        loop {
            if let Some(node) = self.cache.get(self.key)
                && let Some(address) = self.find_address(&node)
            {
                let worker = Worker::start().context("cannot start the thread for transfers")?;
                self.run_at(address, &worker.handle).await;
                self.publish.send_replace(Vec::new());
            } else {
                // The sender outlives this loop, so `changed` cannot fail.
                let _ = self.changed.changed().await;
            }
        }
    }

    /// Returns this node's address while it has transfers.
    fn find_address(&self, node: &OVNChassisNode) -> Option<SocketAddr> {
        let address = SocketAddr::new(node.transfer_ip()?, self.port);
        (!node.lifecycle().transfers.is_empty()).then_some(address)
    }

    /// Returns once no transfer is left, or the address has changed.
    async fn run_at(&mut self, address: SocketAddr, worker: &Handle) {
        let (publish_zones, zones) = watch::channel(self.read_zones());
        let (publish_offers, offers) = watch::channel(Vec::new());
        let host = Host {
            identity: self.identity.clone(),
            address,
            zones,
            limits: Limits::default(),
        };
        worker.spawn(serve(host.clone(), offers));
        let mut pulls = Pulls::default();

        while let Some(node) = self.cache.get(self.key)
            && self.find_address(&node) == Some(address)
        {
            publish_offers.send_replace(select(&node, TransferAction::is_source).collect());
            pulls.sync(&host, &node, worker);

            tokio::select! {
                _ = self.changed.changed() => {}
                () = next_change(&mut self.view) => {
                    publish_zones.send_replace(self.read_zones());
                }
                // A transfer that was withdrawn has no result.
                Some(result) = pulls.tasks.join_next() => self.publish.send_modify(|results| {
                    results.extend(result);
                    results.retain(|result| pulls.started.contains_key(&result.id));
                }),
            }
        }
    }

    /// No zone is known while the database is unreachable.
    fn read_zones(&self) -> Option<Zones> {
        match self.view.current() {
            Some(replica) => plan::parse_zones(&replica),
            None => Some(Zones::default()),
        }
    }
}

/// A runtime with one thread. Dropping it stops its tasks.
struct Worker {
    runtime: Option<Runtime>,
    handle: Handle,
}

impl Worker {
    fn start() -> std::io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("transfers")
            .enable_all()
            .build()?;
        Ok(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The runtime's own `drop` would block the caller's thread.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn select(
    node: &OVNChassisNode,
    is_selected: impl Fn(TransferAction) -> bool,
) -> impl Iterator<Item = Transfer> {
    let transfers = node.lifecycle().transfers.iter();
    let selected = transfers.filter(move |transfer| is_selected(transfer.action));
    selected.filter_map(plan::parse_transfer)
}

/// The transfers to this node.
#[derive(Default)]
struct Pulls {
    tasks: JoinSet<TransferResult>,
    /// By ID, including those that have ended.
    started: BTreeMap<String, AbortHandle>,
}

impl Pulls {
    /// Starts the transfers that are new, and stops those that were withdrawn.
    fn sync(&mut self, host: &Host, node: &OVNChassisNode, worker: &Handle) {
        let mut withdrawn = std::mem::take(&mut self.started);
        for (action, on_conflict) in [
            (TransferAction::Replace, OnConflict::Replace),
            (TransferAction::Add, OnConflict::Keep),
        ] {
            for transfer in select(node, |other| other == action) {
                let id = transfer.id.clone();
                let work = fetch(host.clone(), transfer, on_conflict);
                let start = || self.tasks.spawn_on(work, worker);
                let task = withdrawn.remove(&id).unwrap_or_else(start);
                self.started.insert(id, task);
            }
        }
        withdrawn.values().for_each(AbortHandle::abort);
    }
}

async fn fetch(host: Host, transfer: Transfer, on_conflict: OnConflict) -> TransferResult {
    let start = Instant::now();
    let mut counts = Counts::default();
    let error = pull(&host, &transfer, on_conflict, &mut counts).await.err();

    let source = transfer.address;
    let duration = start.elapsed();
    tracing::info!("connections from {source} after {duration:.1?}: {counts:?}");
    if let Some(error) = &error {
        let error = format_error_chain(error);
        tracing::warn!("cannot transfer all connections from {source}: {error}");
    }
    plan::build_result(transfer.id, counts, error.as_ref())
}
