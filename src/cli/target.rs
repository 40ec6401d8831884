//! Resolves the flags that select a cluster, an OVNChassis and its nodes.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use ovn_chassis_api::conditions::chassis::SPEC_ACCEPTED;
use ovn_chassis_api::ids::is_hostname;
use ovn_chassis_api::names::DRAINED_LABELS_ANNOTATION;
use ovn_chassis_api::{OVNChassis, OVNChassisNode, Role};
use ovn_chassis_runtime::k8s::cache::CachedResource;
use ovn_chassis_runtime::k8s::pods::NO_MIRROR_PODS;
use ovn_chassis_runtime::k8s::{
    Decoded, KubeError, Namespaced, ObjectKey, call_with_timeout, connect_to,
};
use ovn_chassis_runtime::ops::duration::{DurationError, parse_duration};
use serde_json::{Value, json};

use super::output::{CommandError, print_line};
use super::view::NodeView;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Flags that select a cluster and an OVNChassis.
#[derive(Clone, Debug, Default, Args)]
pub struct Target {
    /// Namespace of the OVNChassis. Default: all namespaces.
    #[arg(short, long, value_parser = parse_name)]
    pub namespace: Option<String>,
    /// Name of the OVNChassis. Default: the one that owns the node.
    #[arg(short, long, value_parser = parse_name)]
    pub chassis: Option<String>,
    /// Name of the kubeconfig context to use. Default: the current context.
    #[arg(long)]
    pub context: Option<String>,
    /// Path to the kubeconfig file. Default: the same as for kubectl.
    #[arg(long, value_name = "PATH")]
    pub kubeconfig: Option<PathBuf>,
}

impl Target {
    /// Formats the flags for a suggested command, each with a leading space.
    pub fn format_flags(&self) -> String {
        let kubeconfig = self.kubeconfig.as_ref();
        let kubeconfig = kubeconfig.map(|path| path.display().to_string());
        let flags = [
            ("-n", &self.namespace),
            ("-c", &self.chassis),
            ("--context", &self.context),
            ("--kubeconfig", &kubeconfig),
        ];
        flags
            .iter()
            .filter_map(|(flag, value)| Some(format!(" {flag} {}", value.as_ref()?)))
            .collect()
    }
}

/// Flags of the commands that change nodes.
#[derive(Clone, Debug, Args)]
pub struct NodeArgs {
    /// The nodes, as NAME or node/NAME.
    #[arg(
        value_name = "NODE",
        value_parser = parse_node_name,
        required_unless_present = "selector",
        conflicts_with = "selector"
    )]
    pub nodes: Vec<String>,
    /// Label selector for the nodes, as in `kubectl get nodes -l`.
    #[arg(short = 'l', long, value_parser = parse_selector)]
    pub selector: Option<String>,
    /// How long to wait for each node, such as 90s, 5m or 1h30m. Zero means no limit.
    #[arg(long, default_value = "10m", value_parser = parse_timeout)]
    pub timeout: Duration,
    #[command(flatten)]
    pub target: Target,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum FlagError {
    #[error("an empty selector would match every Node")]
    EmptySelector,
    #[error("expected a name that consists of letters, digits, '-' and '.'")]
    InvalidName,
}

/// Parses the name of an object. One from a file or a pipe may have whitespace around it.
fn parse_name(text: &str) -> Result<String, FlagError> {
    let name = text.trim();
    if !is_hostname(name) {
        return Err(FlagError::InvalidName);
    }
    Ok(name.to_owned())
}

/// Also accepts `node/NAME`, which is what kubectl and this program print.
pub(super) fn parse_node_name(text: &str) -> Result<String, FlagError> {
    match text.trim().split_once('/') {
        Some(("node" | "nodes" | "no", name)) => parse_name(name),
        _ => parse_name(text),
    }
}

/// Rejects a blank selector, which typically comes from an unset shell variable.
fn parse_selector(text: &str) -> Result<String, FlagError> {
    if text.trim().is_empty() {
        return Err(FlagError::EmptySelector);
    }
    Ok(text.to_owned())
}

/// Zero means no limit.
fn parse_timeout(text: &str) -> Result<Duration, DurationError> {
    let timeout = parse_duration(text)?;
    if timeout.is_zero() {
        return Ok(Duration::MAX);
    }
    Ok(timeout)
}

/// An API client that is scoped to a [`Target`].
pub struct Cluster {
    pub client: Client,
    pub target: Target,
}

impl Cluster {
    /// Creates a client from the kubeconfig.
    pub async fn connect(target: &Target) -> Result<Self> {
        let client = connect_to(target.kubeconfig.as_deref(), target.context.clone()).await?;
        Ok(Self {
            client,
            target: target.clone(),
        })
    }

    /// Returns the API for the selected namespace, or for all namespaces.
    pub fn api<K: Namespaced>(&self) -> Api<Decoded<K>> {
        match &self.target.namespace {
            Some(namespace) => self.api_in(namespace),
            None => Api::all(self.client.clone()),
        }
    }

    /// Returns the API for one namespace.
    pub fn api_in<K: Namespaced>(&self, namespace: &str) -> Api<Decoded<K>> {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Returns the API for Nodes.
    pub fn nodes(&self) -> Api<Decoded<Node>> {
        Api::all(self.client.clone())
    }

    /// Lists the OVNChassis objects that match the flags. Fails if there are none.
    pub async fn list_chassis(&self) -> Result<Vec<OVNChassis>> {
        let mut all = match list(&self.api(), &ListParams::default()).await {
            Err(error @ KubeError::Forbidden { .. }) if self.target.namespace.is_none() => {
                bail!("{error}. If you have access to only one namespace, specify it with -n")
            }
            Err(error @ KubeError::NotFound { .. }) => {
                bail!("{error}. ovn-chassis is not installed in this cluster; check your context")
            }
            result => result?,
        };

        let scope = match &self.target.namespace {
            Some(namespace) => format!("namespace {namespace}"),
            None => "any namespace".to_owned(),
        };
        ensure!(
            !all.is_empty(),
            "no OVNChassis found in {scope}. To list all, run: kubectl get ovnchassis -A"
        );

        if let Some(name) = &self.target.chassis {
            let available = format_keys(&all);
            all.retain(|chassis| chassis.name_any() == *name);
            ensure!(
                !all.is_empty(),
                "OVNChassis {name} not found in {scope}; available: {available}"
            );
        }
        Ok(all)
    }

    /// Lists the pods of the daemons and the agents of an OVNChassis, on one node or on all.
    pub async fn list_pods(
        &self,
        chassis: &OVNChassis,
        node: Option<&str>,
    ) -> Result<Vec<Pod>, KubeError> {
        let fields = match node {
            Some(name) => format!("spec.nodeName={name},{NO_MIRROR_PODS}"),
            None => NO_MIRROR_PODS.to_owned(),
        };
        let params = ListParams::default()
            .labels(&chassis.pod_selector())
            .fields(&fields);
        let api = self.api_in(&chassis.namespace().unwrap_or_default());
        list(&api, &params).await
    }

    /// Lists the OVNChassisNodes of `chassis`, sorted by name. If `names` is not empty, returns
    /// only those nodes and fails if one is missing.
    pub async fn list_chassis_nodes(
        &self,
        chassis: &[OVNChassis],
        names: &[String],
    ) -> Result<Vec<OVNChassisNode>> {
        let owners: Vec<_> = chassis.iter().map(ObjectKey::from_object).collect();
        let mut nodes: Vec<OVNChassisNode> = list(&self.api(), &ListParams::default()).await?;
        nodes.retain(|node| owners.contains(&node.owner()));

        for name in names {
            ensure!(
                nodes.iter().any(|node| node.spec.node_name == *name),
                "node/{name} is not a chassis of {}",
                format_keys(chassis)
            );
        }
        nodes.retain(|node| names.is_empty() || names.contains(&node.spec.node_name));
        nodes.sort_by_key(ResourceExt::name_any);
        Ok(nodes)
    }

    /// Reads each selected node once, so that a wrong name fails before anything is changed.
    pub async fn fetch_views(&self, args: &NodeArgs) -> Result<Vec<NodeView>> {
        let names = match &args.selector {
            Some(selector) => self.resolve_selector(selector).await?,
            None => args.nodes.clone(),
        };

        let mut views: Vec<NodeView> = Vec::new();
        for name in names {
            if views.iter().any(|view| view.name == name) {
                continue;
            }
            let view = self.fetch_view(&name).await?;
            ensure_not_suspended(&view.chassis)?;
            views.push(view);
        }
        Ok(views)
    }

    async fn resolve_selector(&self, selector: &str) -> Result<Vec<String>> {
        let nodes = list(&self.nodes(), &ListParams::default().labels(selector)).await?;
        ensure!(!nodes.is_empty(), "no Node matches the selector {selector}");
        let all_chassis = self.list_chassis().await?;

        let mut names = Vec::new();
        for node in nodes {
            let name = node.name_any();
            let is_related = all_chassis
                .iter()
                .any(|chassis| relation(chassis, &name, Some(&node)) < Relation::Unrelated);
            let was_drained = node.annotations().contains_key(DRAINED_LABELS_ANNOTATION);

            // With several OVNChassis objects, a plain worker has no obvious owner.
            if all_chassis.len() == 1 || is_related || was_drained {
                names.push(name);
            } else {
                print_line(&format!(
                    "node/{name} skipped: not a chassis. To add it, specify it by name"
                ));
            }
        }
        Ok(names)
    }

    /// Reads the current state of a node.
    pub async fn fetch_view(&self, name: &str) -> Result<NodeView> {
        let node = get(&self.nodes(), name).await?;
        let chassis = choose_chassis(self.list_chassis().await?, name, node.as_ref())?;
        let namespace = chassis.namespace().unwrap_or_default();
        let chassis_node = get(&self.api_in(&namespace), name).await?;

        let mut view = NodeView {
            name: name.to_owned(),
            chassis,
            is_chassis_gone: false,
            chassis_node: None,
            node,
        };
        view.set_chassis_node(chassis_node);
        ensure!(
            view.node.is_some() || view.chassis_node.is_some() || view.removal().is_some(),
            "node/{name} not found"
        );
        Ok(view)
    }

    /// Applies a merge patch to the `metadata` of the Node, if it still exists.
    pub async fn patch_node(&self, view: &mut NodeView, metadata: Value) -> Result<(), KubeError> {
        if view.node.is_none() {
            return Ok(());
        }

        let api = self.nodes();
        let params = PatchParams::default();
        let patch = Patch::Merge(json!({ "metadata": metadata }));
        let context = format!("cannot patch Node {}", view.name);
        let request = api.patch(&view.name, &params, &patch);
        let Decoded(node) = call_with_timeout(REQUEST_TIMEOUT, context, request).await?;
        view.node = Some(node);
        Ok(())
    }
}

/// Fails if the controller would not act on a changed label or annotation.
fn ensure_not_suspended(chassis: &OVNChassis) -> Result<()> {
    for condition in &chassis.status_or_default().conditions {
        if condition.type_ == SPEC_ACCEPTED && condition.status == "False" {
            bail!(
                "OVNChassis {} is suspended ({}): {}",
                ObjectKey::from_object(chassis),
                condition.reason,
                condition.message
            );
        }
    }
    Ok(())
}

/// Gets an object if it exists, with a timeout.
async fn get<K: CachedResource>(api: &Api<Decoded<K>>, name: &str) -> Result<Option<K>, KubeError> {
    let context = format!("cannot get {} {name}", K::kind(&()));
    let object = call_with_timeout(REQUEST_TIMEOUT, context, api.get_opt(name)).await?;
    Ok(object.map(|Decoded(object)| object))
}

/// Lists objects, with a timeout.
pub async fn list<K: CachedResource>(
    api: &Api<Decoded<K>>,
    params: &ListParams,
) -> Result<Vec<K>, KubeError> {
    let context = format!("cannot list {}", K::plural(&()));
    let list = call_with_timeout(REQUEST_TIMEOUT, context, api.list(params)).await?;
    Ok(list.into_iter().map(|Decoded(object)| object).collect())
}

/// Formats a comma-separated list of `namespace/name`.
fn format_keys(all: &[OVNChassis]) -> String {
    let keys: Vec<_> = all
        .iter()
        .map(|chassis| ObjectKey::from_object(chassis).to_string())
        .collect();
    keys.join(", ")
}

/// How a node relates to an OVNChassis, from closest to most distant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relation {
    Member,
    Selected,
    Removed,
    Unrelated,
    /// The selector and the status refer to the nodes of another cluster.
    OtherCluster,
}

fn relation(chassis: &OVNChassis, name: &str, node: Option<&Node>) -> Relation {
    let status = chassis.status_or_default();
    if chassis.spec.target_cluster_ref.is_some() {
        Relation::OtherCluster
    } else if status.nodes.iter().any(|node| node.name == name) {
        Relation::Member
    } else if node.is_some_and(|node| chassis.desired_role(node) != Role::None) {
        Relation::Selected
    } else if status.removed_nodes.iter().any(|node| node.name == name) {
        Relation::Removed
    } else {
        Relation::Unrelated
    }
}

/// Returns the OVNChassis that is most closely related to the node. Fails on a tie.
fn choose_chassis(
    mut candidates: Vec<OVNChassis>,
    name: &str,
    node: Option<&Node>,
) -> Result<OVNChassis, CommandError> {
    let closest = candidates
        .iter()
        .map(|chassis| relation(chassis, name, node))
        .min();
    candidates.retain(|chassis| Some(relation(chassis, name, node)) == closest);

    match <[OVNChassis; 1]>::try_from(candidates) {
        Ok([chassis]) => Ok(chassis),
        Err(candidates) => Err(CommandError::Usage(format!(
            "node/{name} could belong to any of {}: specify one with --chassis and --namespace",
            format_keys(&candidates)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("5m", Some(300))]
    #[case("90s", Some(90))]
    #[case("1h30m", Some(5400))]
    #[case("45", Some(45))]
    #[case("0", Some(u64::MAX))]
    #[case("", None)]
    #[case("-5m", None)]
    #[case("soon", None)]
    #[case("5 apples", None)]
    fn parses_timeouts(#[case] text: &str, #[case] seconds: Option<u64>) {
        let timeout = parse_timeout(text).ok();
        assert_eq!(timeout.map(|timeout| timeout.as_secs()), seconds);
    }

    #[rstest]
    #[case("gw0.example.org", Some("gw0.example.org"))]
    #[case("node/gw0", Some("gw0"))]
    #[case(" nodes/gw0 \r", Some("gw0"))]
    #[case("pod/gw0", None)]
    #[case("gw0 gw1", None)]
    #[case("gw0?watch=1", None)]
    #[case("node/", None)]
    fn parses_node_names(#[case] text: &str, #[case] expected: Option<&str>) {
        assert_eq!(parse_node_name(text).ok().as_deref(), expected);
    }
}
