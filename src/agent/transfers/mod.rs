//! Runs `status.lifecycle.transfers`: sends the connections of routers that leave this gateway, and
//! fetches those of routers that arrive. In between, `status.lifecycle.transferChecks` show whether
//! that would work.
//!
//! The system calls that read and change a large table keep a thread busy for seconds. They run on a
//! thread of their own, so that they delay no heartbeat and no probe.

mod plan;
mod tasks;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context;
use futures::FutureExt;
use futures::future::BoxFuture;
use ovn_chassis_api::{OVNChassisNode, TransferAction, TransferEndpoint, TransferResult};
use ovn_chassis_conntrack::{Host, Identity, Limits, OnConflict, Transfer, Zones, serve};
use ovn_chassis_ovsdb::View;
use ovn_chassis_runtime::k8s::{Cache, ObjectKey};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::observe::database::next_change;
use crate::ovs::rundir::RunDirs;

/// The results that the agent reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransferResults {
    pub transfers: Vec<TransferResult>,
    pub failed_checks: Vec<TransferResult>,
}

/// The task that runs the transfers of this node.
pub struct Transfers<'a> {
    pub identity: Identity,
    pub port: u16,
    pub dirs: &'a RunDirs,
    pub key: &'a ObjectKey,
    pub cache: &'a Cache<OVNChassisNode>,
    pub changed: watch::Receiver<()>,
    pub view: View,
    pub publish: &'a watch::Sender<TransferResults>,
}

impl Transfers<'_> {
    pub fn endpoint(&self) -> TransferEndpoint {
        TransferEndpoint {
            port: self.port.into(),
            fingerprint: self.identity.fingerprint().to_owned(),
            runs_checks: Some(true),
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
                self.publish.send_replace(TransferResults::default());
            } else {
                // The sender outlives this loop, so `changed` cannot fail.
                let _ = self.changed.changed().await;
            }
        }
    }

    /// Returns this node's address while it has transfers or checks.
    fn find_address(&self, node: &OVNChassisNode) -> Option<SocketAddr> {
        let lifecycle = node.lifecycle();
        let is_idle =
            lifecycle.transfers.is_empty() && lifecycle.placement.transfer_checks.is_empty();
        // A node without an address is only ever asked to count its connections.
        let ip = node.ip().unwrap_or(Ipv4Addr::LOCALHOST.into());
        (node.transfers_connections() && !is_idle).then_some(SocketAddr::new(ip, self.port))
    }

    /// Returns once nothing is left to do, or the address has changed.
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
        let mut transfers = Tasks::default();
        let mut checks = Tasks::default();

        while let Some(node) = self.cache.get(self.key)
            && self.find_address(&node) == Some(address)
        {
            publish_offers.send_replace(list_offers(&node).collect());
            transfers.sync(self.list_work(&host, &node), worker);
            let failed_checks = self.publish.borrow().failed_checks.clone();
            let next_checks = list_checks(&node).map(|check| {
                let last = failed_checks.iter().find(|last| last.id == check.id);
                let id = check.id.clone();
                let work = tasks::await_change(host.clone(), check, last.cloned());
                (id, work.boxed())
            });
            checks.sync(next_checks, worker);

            tokio::select! {
                _ = self.changed.changed() => {}
                () = next_change(&mut self.view) => {
                    publish_zones.send_replace(self.read_zones());
                }
                // A task that was withdrawn has no result.
                Some(result) = transfers.running.join_next() => self.publish.send_modify(|all| {
                    all.transfers.extend(result);
                    all.transfers.retain(|result| transfers.started.contains_key(&result.id));
                }),
                Some(result) = checks.running.join_next() => self.publish.send_modify(|all| {
                    if let Ok(result) = &result {
                        // The next iteration starts it again.
                        checks.started.remove(&result.id);
                    }
                    all.failed_checks.retain(|other| checks.started.contains_key(&other.id));
                    all.failed_checks.extend(result.ok().filter(|new| new.problem.is_some()));
                }),
            }
        }
    }

    /// Returns the ID and the work of each transfer that has its result on this node.
    fn list_work(&self, host: &Host, node: &OVNChassisNode) -> impl Iterator<Item = Work> {
        node.lifecycle().transfers.iter().filter_map(|assigned| {
            let host = host.clone();
            let on_conflict = match assigned.action {
                TransferAction::Send | TransferAction::SendAndDelete => return None,
                TransferAction::Replace => OnConflict::Replace,
                TransferAction::Add => OnConflict::Keep,
                TransferAction::Count => {
                    let work = tasks::count(host, self.dirs.clone(), assigned.clone());
                    return Some((assigned.id.clone(), work.boxed()));
                }
            };
            let work = tasks::fetch(host, plan::parse_transfer(assigned)?, on_conflict);
            Some((assigned.id.clone(), work.boxed()))
        })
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

fn list_checks(node: &OVNChassisNode) -> impl Iterator<Item = Transfer> {
    let checks = node.lifecycle().placement.transfer_checks.iter();
    checks.filter_map(plan::parse_check)
}

/// Returns what other gateways may fetch from this one.
fn list_offers(node: &OVNChassisNode) -> impl Iterator<Item = Transfer> {
    let transfers = node.lifecycle().transfers.iter();
    let outgoing = transfers.filter(|transfer| transfer.action.is_source());
    outgoing
        .filter_map(plan::parse_transfer)
        .chain(list_checks(node))
}

/// An ID, and what to do for it.
type Work = (String, BoxFuture<'static, TransferResult>);

/// Tasks that each run once.
#[derive(Default)]
struct Tasks {
    running: JoinSet<TransferResult>,
    /// By ID, including those that have ended.
    started: BTreeMap<String, AbortHandle>,
}

impl Tasks {
    /// Starts the tasks that are new, and stops those that were withdrawn.
    fn sync(&mut self, listed: impl Iterator<Item = Work>, worker: &Handle) {
        let mut withdrawn = std::mem::take(&mut self.started);
        for (id, work) in listed {
            let start = || self.running.spawn_on(work, worker);
            let task = withdrawn.remove(&id).unwrap_or_else(start);
            self.started.insert(id, task);
        }
        withdrawn.values().for_each(AbortHandle::abort);
    }
}
