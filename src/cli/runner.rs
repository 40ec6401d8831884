//! Runs a command on its nodes and reports their progress.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use futures::future::ready;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use k8s_openapi::jiff::Timestamp;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, watch_object};
use kube::{Api, ResourceExt};
use ovn_chassis_runtime::k8s::cache::CachedResource;
use ovn_chassis_runtime::k8s::pods::{PodView, unreachable_agent};
use ovn_chassis_runtime::k8s::{Decoded, KubeError};
use ovn_chassis_runtime::ops::{PolicyTimer, Shutdown, format_error_chain};
use serde_json::Value;
use tokio::time::sleep;

use super::output::{CommandError, print_line};
use super::progress::{self, DesiredState, Progress};
use super::target::{Cluster, NodeArgs};
use super::view::NodeView;

/// How often a command reads what it does not watch.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a fault must last before a command gives up. An agent reports that an uplink works again
/// only after five seconds, and a new bond may have to negotiate first.
const REPAIR_DELAY: PolicyTimer = PolicyTimer::new("REPAIR_DELAY", Duration::from_secs(15));

/// Tracks a command that changes nodes.
pub struct Runner {
    pub cluster: Cluster,
    /// Applies to each node separately.
    timeout: Duration,
    /// The latest status line of each node that the command has changed.
    last_lines: RefCell<BTreeMap<String, String>>,
    first_error: RefCell<Option<anyhow::Error>>,
}

impl Runner {
    /// Connects to the cluster and reads the selected nodes without changing them.
    pub async fn connect(args: &NodeArgs) -> Result<(Self, Vec<NodeView>)> {
        let cluster = Cluster::connect(&args.target).await?;
        let views = cluster.fetch_views(args).await?;
        Ok((Self::new(cluster, args.timeout), views))
    }

    fn new(cluster: Cluster, timeout: Duration) -> Self {
        Self {
            cluster,
            timeout,
            last_lines: RefCell::default(),
            first_error: RefCell::default(),
        }
    }

    /// Records and prints a result, such as `node/a parked`.
    pub fn report_result(&self, node: &str, result: &str) {
        let line = format!("node/{node} {result}");
        print_line(&line);
        self.record(node, line);
    }

    /// Records a node's progress, and prints it on a terminal if it has changed.
    pub fn report_progress(&self, node: &str, message: &str) {
        let line = format_progress(node, message);
        if self.record(node, line.clone()) != Some(line) {
            print_progress(node, message);
        }
    }

    /// Records that the command has left a node unchanged.
    pub fn mark_unchanged(&self, node: &str) {
        self.last_lines.borrow_mut().remove(node);
    }

    /// Replaces a node's status line and returns the previous one.
    fn record(&self, node: &str, line: String) -> Option<String> {
        self.last_lines.borrow_mut().insert(node.to_owned(), line)
    }

    /// Patches the `metadata` of the Node and reports `message` as its progress.
    pub async fn patch_node(
        &self,
        view: &mut NodeView,
        metadata: Value,
        message: &str,
    ) -> Result<(), KubeError> {
        // This is recorded first, because an interrupted request may have changed the Node.
        let previous = self.record(&view.name, format_progress(&view.name, message));

        let result = self.cluster.patch_node(view, metadata).await;
        match &result {
            Ok(()) => print_progress(&view.name, message),
            Err(error) if error.is_rejection() => match previous {
                Some(line) => {
                    self.record(&view.name, line);
                }
                None => self.mark_unchanged(&view.name),
            },
            Err(_) => {}
        }
        result
    }

    /// Whether the command has failed on any node.
    pub fn has_failed(&self) -> bool {
        self.first_error.borrow().is_some()
    }

    /// Runs `task` on the nodes in order, `parallel` at a time. `undo` names the subcommand that
    /// reverts it.
    ///
    /// # Errors
    ///
    /// Returns the first error. Tasks that are running by then finish, but no further one starts.
    pub async fn run(
        &self,
        views: &[NodeView],
        parallel: usize,
        undo: &str,
        task: impl AsyncFn(NodeView) -> Result<()>,
    ) -> Result<()> {
        let tasks = stream::iter(views)
            .take_while(|_| ready(!self.has_failed()))
            .for_each_concurrent(parallel, async |view| {
                if let Err(error) = self.with_timeout(&view.name, task(view.clone())).await {
                    if parallel > 1 {
                        // Other nodes may take minutes longer, and only one error is returned.
                        print_line(&format_error_chain(error.as_ref()));
                    }
                    self.first_error.borrow_mut().get_or_insert(error);
                }
            });

        let shutdown = Shutdown::on_signals().context("cannot install signal handlers")?;
        let error = tokio::select! {
            () = tasks => self.first_error.take(),
            () = shutdown.requested() => Some(CommandError::Interrupted.into()),
        };
        let Some(error) = error else {
            return Ok(());
        };
        self.print_summary(views, undo, &error);
        Err(error)
    }

    async fn with_timeout(&self, node: &str, task: impl Future<Output = Result<()>>) -> Result<()> {
        let result = tokio::time::timeout(self.timeout, task).await;
        result.map_err(|_| CommandError::TimedOut {
            node: node.to_owned(),
            timeout: self.timeout,
        })?
    }

    /// Prints the state of each node, and how to resume or undo the command.
    fn print_summary(&self, views: &[NodeView], undo: &str, error: &anyhow::Error) {
        let last_lines = self.last_lines.borrow();
        let mut changed = Vec::new();
        for NodeView { name, .. } in views {
            if let Some(line) = last_lines.get(name) {
                print_line(line);
                changed.push(name.as_str());
            } else {
                print_line(&format!("node/{name} unchanged"));
            }
        }

        if changed.is_empty() {
            return;
        }

        if is_resumable(error) {
            print_line(
                "The controller continues any operation that has started. To resume, run the same \
                 command again.",
            );
        }
        let nodes = changed.join(" ");
        let flags = self.cluster.target.format_flags();
        print_line(&format!("To undo, run: ovn-chassis {undo} {nodes}{flags}"));
    }

    /// Watches a node until it reaches the `desired` state, and keeps `view` up to date.
    pub async fn wait_for(
        &self,
        view: &mut NodeView,
        desired: DesiredState,
        force: bool,
    ) -> Result<()> {
        let cluster = &self.cluster;
        let initial = view.clone();
        let name = &initial.name;
        let mut last_transfer = initial.lifecycle().placement.last_transfer;
        let namespace = view.chassis.namespace().unwrap_or_default();

        let chassis_name = view.chassis.name_any();
        let mut chassis = pin!(watch(cluster.api_in(&namespace), &chassis_name));
        let mut chassis_node = pin!(watch(cluster.api_in(&namespace), name));
        // A user who may not watch Nodes can still drain, but restored labels go unnoticed.
        let node = watch(cluster.nodes(), name);
        let mut node = pin!(node.filter_map(|event| ready(event.ok())));
        let mut awaits_pod = false;
        let mut faulty_since = None;

        loop {
            let update = tokio::select! {
                Some(event) = chassis.next() => event.map(|chassis| view.set_chassis(chassis)),
                Some(event) = chassis_node.next() => event.map(|node| view.set_chassis_node(node)),
                Some(node) = node.next() => {
                    view.node = node;
                    Ok(())
                }
                () = sleep(POLL_INTERVAL), if awaits_pod || faulty_since.is_some() => Ok(()),
                else => bail!("node/{name}: the API server closed the watch"),
            };
            if let Err(error) = update {
                // The watcher retries by itself.
                self.report_progress(name, &format_error_chain(&error));
                continue;
            }

            if let Some(summary) = view.lifecycle().placement.last_transfer
                && summary.is_complete()
                && last_transfer.as_ref() != Some(&summary)
            {
                print_line(&format_progress(name, &summary.to_string()));
                last_transfer = Some(summary);
            }
            let mut progress = progress::check(desired, view, &initial, force)?;
            awaits_pod = progress == Progress::Done && matches!(desired, DesiredState::Ready(_));
            if awaits_pod && let Some(cause) = self.find_unready_pod(view).await {
                progress = Progress::Pending(cause);
            }
            let since = faulty_since.take().unwrap_or_else(Instant::now);
            match progress {
                Progress::Faulty(message) if since.elapsed() >= REPAIR_DELAY.get() => {
                    bail!("node/{name}: {message}. Its traffic returns without another unpark")
                }
                Progress::Faulty(message) => {
                    faulty_since = Some(since);
                    self.report_progress(name, &message);
                }
                Progress::Pending(message) => self.report_progress(name, &message),
                Progress::Done => return Ok(()),
            }
        }
    }

    /// Describes the pod of the node's agent if it is not ready. The kubelet's probe can follow the
    /// agent's report by several seconds, and `status` and the controller consider both. Like
    /// `status`, this relies on the report alone if the pods cannot be listed.
    async fn find_unready_pod(&self, view: &NodeView) -> Option<String> {
        let pods = self.cluster.list_pods(&view.chassis, Some(&view.name));
        let pods: Vec<_> = pods.await.ok()?.iter().map(PodView::from_pod).collect();
        let after_grace_period = Timestamp::MAX;
        unreachable_agent(view.chassis_node.as_ref()?, &pods, after_grace_period)
    }
}

/// Whether the command was cut short. After any other error, running the command again would give
/// the same result.
fn is_resumable(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(CommandError::TimedOut { .. } | CommandError::Interrupted) => true,
        Some(CommandError::Usage(_) | CommandError::Rejected(_)) => false,
        None => error.chain().any(|cause| cause.is::<KubeError>()),
    }
}

/// Watches one object, and yields `None` when it does not exist. Errors are retried with backoff.
fn watch<K: CachedResource>(
    api: Api<Decoded<K>>,
    name: &str,
) -> impl Stream<Item = watcher::Result<Option<K>>> {
    let versions = watch_object(api, name).default_backoff();
    versions.map_ok(|object| object.map(|Decoded(object)| object))
}

/// Prints a progress message if standard output is a terminal.
pub fn print_progress(node: &str, message: &str) {
    if std::io::stdout().is_terminal() {
        print_line(&format_progress(node, message));
    }
}

fn format_progress(node: &str, message: &str) -> String {
    format!("node/{node}: {message}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_that_was_cut_short_is_resumable() {
        let timeout = KubeError::Timeout {
            what: "patch Node a".into(),
            after: Duration::from_secs(10),
        };
        let timeout = anyhow::Error::new(timeout).context("node/a");
        assert!(is_resumable(&timeout));
        assert!(is_resumable(&CommandError::Interrupted.into()));
        assert!(!is_resumable(&anyhow::anyhow!("the move was undone")));
    }

    #[tokio::test]
    async fn error_stops_only_pending_nodes() {
        let cluster = Cluster {
            client: kube::Client::new(axum::Router::new(), "ns"),
            target: Default::default(),
        };
        let runner = Runner::new(cluster, Duration::MAX);
        let views = ["0", "1", "2"].map(|name| NodeView {
            name: name.into(),
            ..NodeView::labeled(&[])
        });

        let finished = RefCell::new(Vec::new());
        let result = runner
            .run(&views, 2, "undo", async |view: NodeView| {
                // Node 1 is still running when node 0 fails.
                for _ in 0..=view.name.parse().unwrap() {
                    tokio::task::yield_now().await;
                }
                finished.borrow_mut().push(view.name.clone());
                bail!(view.name)
            })
            .await;

        assert_eq!(result.unwrap_err().to_string(), "0");
        assert_eq!(*finished.borrow(), ["0", "1"]);
    }
}
