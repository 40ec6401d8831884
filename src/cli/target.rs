//! Which cluster, which OVNChassis and which nodes a person means.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::SignedDuration;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::output::{Stop, tell};
use super::progress::View;
use crate::api::{OVNChassis, OVNChassisNode, Role};
use crate::k8s::{ClusterError, ObjectKey, call_within, connect_to};
use crate::model::conditions::chassis::SPEC_ACCEPTED;
use crate::model::names::DRAINED_LABELS_ANNOTATION;

/// How long one call to the API server may take.
const CALL: Duration = Duration::from_secs(15);

/// Which cluster and which OVNChassis is meant.
#[derive(Clone, Debug, Default, Args)]
pub struct Target {
    /// Namespace of the OVNChassis. Default: every namespace is searched.
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// Name of the OVNChassis. Default: the one that has the node.
    #[arg(short, long)]
    pub chassis: Option<String>,
    /// Context of the kubeconfig. Default: the current one.
    #[arg(long)]
    pub context: Option<String>,
    /// Path of the kubeconfig. Default: the one that kubectl uses.
    #[arg(long, value_name = "PATH")]
    pub kubeconfig: Option<PathBuf>,
}

impl Target {
    /// The flags that name the same again.
    pub fn flags(&self) -> String {
        let path = self
            .kubeconfig
            .as_ref()
            .map(|path| path.display().to_string());
        let flags = [
            ("-n", &self.namespace),
            ("-c", &self.chassis),
            ("--context", &self.context),
            ("--kubeconfig", &path),
        ];
        flags
            .iter()
            .filter_map(|(flag, value)| Some(format!(" {flag} {}", value.as_ref()?)))
            .collect()
    }
}

/// Which nodes are meant, and how long each may take.
#[derive(Clone, Debug, Args)]
pub struct NodeArgs {
    /// Names of the nodes.
    #[arg(
        value_name = "NODE",
        required_unless_present = "selector",
        conflicts_with = "selector"
    )]
    pub nodes: Vec<String>,
    /// Labels of the nodes, as `kubectl get nodes -l` takes them.
    #[arg(short = 'l', long, value_parser = parse_selector)]
    pub selector: Option<String>,
    /// How long each node may take, as 90s, 5m or 1h30m; 0 is no limit.
    #[arg(long, default_value = "10m", value_parser = parse_duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub target: Target,
}

/// Rejects a blank selector, for example from an unset variable. It would match every Node.
fn parse_selector(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        Err("it is blank, which means every Node".to_owned())
    } else {
        Ok(text.to_owned())
    }
}

/// `90s`, `5m`, `1h30m`, or plain seconds; 0 is no limit.
fn parse_duration(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().map(Duration::from_secs).ok();
    let written = || Duration::try_from(text.parse::<SignedDuration>().ok()?).ok();
    let time = seconds
        .or_else(written)
        .ok_or("a time is written as 90s, 5m or 1h30m")?;
    Ok(if time.is_zero() { Duration::MAX } else { time })
}

/// The API server, for one command.
pub struct Cluster {
    pub client: Client,
    pub target: Target,
}

impl Cluster {
    pub async fn connect(target: &Target) -> anyhow::Result<Self> {
        let client = connect_to(target.kubeconfig.as_deref(), target.context.clone()).await?;
        Ok(Self {
            client,
            target: target.clone(),
        })
    }

    pub fn api<K: Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>>(
        &self,
    ) -> Api<K> {
        match &self.target.namespace {
            Some(namespace) => Api::namespaced(self.client.clone(), namespace),
            None => Api::all(self.client.clone()),
        }
    }

    /// Lists the OVNChassis that match the flags. Fails if there is none.
    pub async fn chassis(&self) -> anyhow::Result<Vec<OVNChassis>> {
        let mut all = match list(&self.api(), &ListParams::default()).await {
            Err(error @ ClusterError::Forbidden { .. }) if self.target.namespace.is_none() => {
                bail!("{error}. If you have rights in one namespace only, name it with -n")
            }
            other => other?,
        };
        let place = self
            .target
            .namespace
            .as_ref()
            .map_or("any namespace".into(), |n| format!("namespace {n}"));
        ensure!(
            !all.is_empty(),
            "there is no OVNChassis in {place}: kubectl get ovnchassis -A lists all there are"
        );
        if let Some(name) = &self.target.chassis {
            let there = names(&all);
            all.retain(|chassis| chassis.name_any() == *name);
            ensure!(
                !all.is_empty(),
                "there is no OVNChassis {name} in {place}, only {there}"
            );
        }
        Ok(all)
    }

    /// Lists their OVNChassisNodes by name. A non-empty `nodes` filters them, and each name must exist.
    pub async fn objects(
        &self,
        chassis: &[OVNChassis],
        nodes: &[String],
    ) -> anyhow::Result<Vec<OVNChassisNode>> {
        let mut all: Vec<OVNChassisNode> = list(&self.api(), &ListParams::default()).await?;
        all.retain(|object| {
            chassis
                .iter()
                .any(|chassis| ObjectKey::of(chassis) == object.owner())
        });
        if let Some(node) = nodes
            .iter()
            .find(|node| !all.iter().any(|object| object.spec.node_name == **node))
        {
            bail!("node {node} is no chassis of {}", names(chassis));
        }
        all.retain(|object| nodes.is_empty() || nodes.contains(&object.spec.node_name));
        all.sort_by_key(ResourceExt::name_any);
        Ok(all)
    }

    /// Reads each selected node once. A wrong name fails here, before any change.
    pub async fn views(&self, args: &NodeArgs) -> anyhow::Result<Vec<View>> {
        let mut names = args.nodes.clone();
        if let Some(selector) = &args.selector {
            let nodes: Vec<Node> = list(
                &Api::all(self.client.clone()),
                &ListParams::default().labels(selector),
            )
            .await?;
            ensure!(!nodes.is_empty(), "no Node has the labels {selector}");
            let all = self.chassis().await?;
            // With several OVNChassis, a plain worker has no obvious owner.
            let is_meant = |node: &Node| {
                let is_known = all
                    .iter()
                    .any(|chassis| distance(chassis, &node.name_any(), Some(node)) < 3);
                all.len() == 1
                    || is_known
                    || node.annotations().contains_key(DRAINED_LABELS_ANNOTATION)
            };
            let (meant, others): (Vec<Node>, Vec<Node>) = nodes.into_iter().partition(is_meant);
            for node in others {
                tell(&format!(
                    "{}: skipped, it is no chassis. To make it one, give its name",
                    node.name_any()
                ));
            }
            names = meant.iter().map(ResourceExt::name_any).collect();
        }
        let mut views: Vec<View> = Vec::new();
        for name in names {
            if !views.iter().any(|view| view.name == name) {
                let view = self.look(&name).await?;
                ensure_not_suspended(&view.chassis)?;
                views.push(view);
            }
        }
        Ok(views)
    }

    /// Reads the current state of a node.
    pub async fn look(&self, name: &str) -> anyhow::Result<View> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        let node = call_within(
            CALL,
            format!("cannot read node {name}"),
            nodes.get_opt(name),
        )
        .await?;
        let chassis = choose(self.chassis().await?, name, node.as_ref())?;
        let objects: Api<OVNChassisNode> = Api::namespaced(
            self.client.clone(),
            &chassis.namespace().unwrap_or_default(),
        );
        let object = call_within(
            CALL,
            format!("cannot read OVNChassisNode {name}"),
            objects.get_opt(name),
        )
        .await?;
        let mut view = View {
            name: name.to_owned(),
            chassis,
            is_chassis_gone: false,
            object: None,
            node,
        };
        view.see(object);
        let is_known = view.node.is_some() || view.object.is_some() || view.departed().is_some();
        ensure!(
            is_known,
            "there is no Node {name}: kubectl get nodes lists them"
        );
        Ok(view)
    }

    /// Patches the labels and annotations of the Node, if it still exists.
    pub async fn mark(&self, view: &mut View, metadata: Value) -> Result<(), ClusterError> {
        if view.node.is_some() {
            let (nodes, patch) = (
                Api::<Node>::all(self.client.clone()),
                json!({ "metadata": metadata }),
            );
            let (params, patch) = (PatchParams::default(), Patch::Merge(&patch));
            let what = format!(
                "cannot change the labels and annotations of node {}",
                view.name
            );
            view.node =
                Some(call_within(CALL, what, nodes.patch(&view.name, &params, &patch)).await?);
        }
        Ok(())
    }
}

/// Fails if the controller would not act on a changed label or annotation.
fn ensure_not_suspended(chassis: &OVNChassis) -> anyhow::Result<()> {
    let mut conditions = chassis.shown().conditions.iter();
    if let Some(condition) = conditions.find(|c| c.type_ == SPEC_ACCEPTED && c.status == "False") {
        bail!(
            "OVNChassis {} is suspended ({}): {}",
            ObjectKey::of(chassis),
            condition.reason,
            condition.message
        );
    }
    Ok(())
}

pub async fn list<K>(api: &Api<K>, params: &ListParams) -> Result<Vec<K>, ClusterError>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
{
    Ok(call_within(
        CALL,
        format!("cannot list {}", K::plural(&())),
        api.list(params),
    )
    .await?
    .items)
}

/// `namespace/name, …`
fn names(all: &[OVNChassis]) -> String {
    all.iter()
        .map(|chassis| ObjectKey::of(chassis).to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

/// How far a node is from an OVNChassis: 0 it has the node, 1 selects it, 2 had it, 3 does not know it.
fn distance(chassis: &OVNChassis, name: &str, node: Option<&Node>) -> usize {
    // Its selector and its status refer to the nodes of another cluster.
    if chassis.spec.target_cluster_ref.is_some() {
        return usize::MAX;
    }
    let status = chassis.status.as_ref();
    let ties = [
        status.is_some_and(|status| status.nodes.iter().any(|node| node.name == name)),
        node.is_some_and(|node| chassis.role_of(node) != Role::None),
        status.is_some_and(|status| status.departed.iter().any(|node| node.name == name)),
    ];
    ties.iter()
        .position(|is_tied| *is_tied)
        .unwrap_or(ties.len())
}

/// Returns the OVNChassis nearest to the node. Fails on a tie.
fn choose(mut all: Vec<OVNChassis>, name: &str, node: Option<&Node>) -> Result<OVNChassis, Stop> {
    let nearest = all
        .iter()
        .map(|chassis| distance(chassis, name, node))
        .min();
    all.retain(|chassis| Some(distance(chassis, name, node)) == nearest);
    let there = names(&all);
    match all.pop() {
        Some(only) if all.is_empty() => Ok(only),
        _ => Err(Stop::WrongUsage(format!(
            "which OVNChassis is meant for node {name}: {there}? Name it with --chassis and --namespace"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_written_as_for_kubectl() {
        let seconds = |text| parse_duration(text).map(|time| time.as_secs()).ok();
        assert_eq!(
            ["5m", "90s", "1h30m", "45", "0"].map(seconds),
            [300, 90, 5400, 45, u64::MAX].map(Some)
        );
        assert_eq!(["", "-5m", "soon", "5 apples"].map(seconds), [None; 4]);
    }
}
