//! Runs a command's work on its nodes, and says how far each is.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::ready;
use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::watch_object;
use kube::{Api, ResourceExt};
use serde_json::Value;

use super::output::{Stop, tell};
use super::progress::{Goal, View, judge};
use super::target::{Cluster, NodeArgs};
use crate::api::{OVNChassis, OVNChassisNode};
use crate::k8s::ClusterError;
use crate::ops::{Shutdown, chain};

/// The nodes that a command works on.
pub struct Work {
    pub cluster: Cluster,
    /// How long each node may take.
    timeout: Duration,
    /// The last progress line of each node that the command has changed.
    last: RefCell<BTreeMap<String, String>>,
    first_error: RefCell<Option<anyhow::Error>>,
}

impl Work {
    /// Finds the nodes that are meant. Nothing is changed yet.
    pub async fn find(args: &NodeArgs) -> Result<(Self, Vec<View>)> {
        let cluster = Cluster::connect(&args.target).await?;
        let views = cluster.views(args).await?;
        Ok((Self::new(cluster, args.timeout), views))
    }

    fn new(cluster: Cluster, timeout: Duration) -> Self {
        Self {
            cluster,
            timeout,
            last: RefCell::default(),
            first_error: RefCell::default(),
        }
    }

    /// Records and prints a node's result.
    pub fn say(&self, node: &str, line: &str) {
        self.last
            .borrow_mut()
            .insert(node.to_owned(), line.to_owned());
        tell(&format!("{node}: {line}"));
    }

    /// Records a node's progress, and prints it on a terminal if it is new.
    pub fn progress(&self, node: &str, line: &str) {
        let before = self
            .last
            .borrow_mut()
            .insert(node.to_owned(), line.to_owned());
        if before.as_deref() != Some(line) {
            self.show(node, line);
        }
    }

    /// Prints a line on a terminal only. The node does not count as changed.
    pub fn show(&self, node: &str, line: &str) {
        if std::io::stdout().is_terminal() {
            tell(&format!("{node}: {line}"));
        }
    }

    /// Forgets a node's last line, because the command left the node unchanged.
    pub fn forget(&self, node: &str) {
        self.last.borrow_mut().remove(node);
    }

    /// Changes labels and annotations of the Node. `line` says what that does.
    pub async fn mark(
        &self,
        view: &mut View,
        metadata: Value,
        line: &str,
    ) -> Result<(), ClusterError> {
        // Record the line first: an interrupted call may have changed the Node.
        let before = self
            .last
            .borrow_mut()
            .insert(view.name.clone(), line.to_owned());
        let result = self.cluster.mark(view, metadata).await;
        match &result {
            Ok(()) => self.show(&view.name, line),
            Err(error) if error.is_refusal() => {
                self.forget(&view.name);
                self.last
                    .borrow_mut()
                    .extend(before.map(|line| (view.name.clone(), line)));
            }
            Err(_) => {}
        }
        result
    }

    /// Whether a node has failed. No further node starts then.
    pub fn has_failed(&self) -> bool {
        self.first_error.borrow().is_some()
    }

    /// Runs `work` on the nodes in order, `parallel` at a time. After an error, running nodes finish and no further
    /// node starts. `back` is the command that undoes the work.
    pub async fn run(
        &self,
        views: &[View],
        parallel: usize,
        back: &str,
        work: impl AsyncFn(View) -> Result<()>,
    ) -> Result<()> {
        let one = async |view: &View| {
            let late = || {
                Stop::TimeOver(format!(
                    "{}: not done after {} s",
                    view.name,
                    self.timeout.as_secs()
                ))
            };
            let result = tokio::time::timeout(self.timeout, work(view.clone())).await;
            if let Err(error) = result.unwrap_or_else(|_| Err(late().into())) {
                if parallel > 1 {
                    // Other nodes may take minutes longer, and the command returns only the first error.
                    tell(&chain(error.as_ref()));
                }
                self.first_error.borrow_mut().get_or_insert(error);
            }
        };
        let all = stream::iter(views)
            .take_while(|_| ready(!self.has_failed()))
            .for_each_concurrent(parallel, one);
        let shutdown = Shutdown::on_signals().context("cannot wait for signals")?;
        let result = tokio::select! {
            () = all => self.first_error.take().map_or(Ok(()), Err),
            () = shutdown.requested() => Err(Stop::Interrupted.into()),
        };
        if result.is_err() {
            self.explain(views, back);
        }
        result
    }

    /// Prints the state of each node, and how to continue or undo.
    fn explain(&self, views: &[View], back: &str) {
        let last = self.last.borrow();
        for View { name, .. } in views {
            tell(&format!(
                "{name}: {}",
                last.get(name).map_or("unchanged", String::as_str)
            ));
        }
        let begun = views
            .iter()
            .map(|view| view.name.as_str())
            .filter(|name| last.contains_key(*name));
        let nodes = begun.collect::<Vec<_>>().join(" ");
        if !nodes.is_empty() {
            let flags = self.cluster.target.flags();
            tell(&format!(
                "The controller goes on with what has begun and has not failed. To go on as well, run the same command again. \
                 To go back: ovn-chassis {back} {nodes}{flags}"
            ));
        }
    }

    /// Follows a node until the goal is reached.
    pub async fn follow(&self, view: &mut View, goal: Goal, is_forced: bool) -> Result<()> {
        let (client, name, before) = (&self.cluster.client, view.name.clone(), view.clone());
        let namespace = view.chassis.namespace().unwrap_or_default();
        let chassis = Api::<OVNChassis>::namespaced(client.clone(), &namespace);
        let mut chassis = pin!(watch_object(chassis, &view.chassis.name_any()).default_backoff());
        let objects = Api::<OVNChassisNode>::namespaced(client.clone(), &namespace);
        let mut objects = pin!(watch_object(objects, &name).default_backoff());
        let nodes = watch_object(Api::<Node>::all(client.clone()), &name).default_backoff();
        // A user who may not watch Nodes can still drain. The command then misses labels that come back.
        let mut nodes = pin!(nodes.filter_map(|node| ready(node.ok())));
        loop {
            let seen = tokio::select! {
                Some(seen) = chassis.next() => seen.map(|chassis| match chassis {
                    Some(chassis) => view.chassis = chassis,
                    None => view.is_chassis_gone = true,
                }),
                Some(seen) = objects.next() => seen.map(|object| view.see(object)),
                Some(node) = nodes.next() => {
                    view.node = node;
                    Ok(())
                }
                else => bail!("{name}: the API server ended the watch"),
            };
            if let Err(error) = seen {
                // The watch restarts by itself.
                self.progress(&name, &chain(&error));
                continue;
            }
            match judge(goal, view, &before, is_forced)? {
                Some(line) => self.progress(&name, &line),
                None => return Ok(()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::progress::tests::view;
    use super::*;
    use serde_json::json;

    #[tokio::test]
    async fn an_error_ends_no_other_node_and_begins_none() {
        let client = kube::Client::new(axum::Router::new(), "ns");
        let work = Work::new(
            Cluster {
                client,
                target: Default::default(),
            },
            Duration::MAX,
        );
        let views = ["0", "1", "2"].map(|name| View {
            name: name.into(),
            ..view(&[], json!({}), Value::Null)
        });
        let ended = RefCell::new(Vec::new());
        let fail = async |view: View| {
            for _ in 0..=view.name.parse().unwrap() {
                tokio::task::yield_now().await;
            }
            ended.borrow_mut().push(view.name.clone());
            bail!(view.name)
        };
        assert_eq!(
            work.run(&views, 2, "undo", fail)
                .await
                .unwrap_err()
                .to_string(),
            "0"
        );
        assert_eq!(*ended.borrow(), ["0", "1"]);
    }
}
