//! `ovn-chassis support-bundle`.
//!
//! A failed request does not stop the others, because the command is needed most on a cluster that
//! is broken. No Secret is ever requested.

mod archive;
mod containers;
mod objects;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use futures::future::LocalBoxFuture;
use futures::{FutureExt, StreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::ListParams;
use ovn_chassis_api::lists::format_count;
use ovn_chassis_api::names::ObjectKey;
use ovn_chassis_api::versions::BUILD_VERSION;
use ovn_chassis_api::{OVNChassis, OVNChassisNode};
use ovn_chassis_runtime::k8s::call;
use ovn_chassis_runtime::k8s::pods;
use ovn_chassis_runtime::ops::Shutdown;

use self::archive::{Archive, Entry};
use self::containers::{Log, fetch_node_state};
use self::objects::Query;
use super::output::{CommandError, print_line, printable};
use super::status::{self, PodsByChassis};
use super::target::{Cluster, Target, list, parse_node_name};

/// Where to look for a controller that has never written a status.
const DEFAULT_CONTROLLER_NAMESPACE: &str = "ovn-chassis-system";
const MAX_CONCURRENT_REQUESTS: usize = 16;
const MAX_PROGRESS_LINES: usize = 10;

/// Flags of `support-bundle`.
#[derive(Debug, Args)]
pub struct SupportBundleArgs {
    /// Read the logs and the state of only these nodes. Default: all chassis nodes.
    #[arg(value_name = "NODE", value_parser = parse_node_name)]
    nodes: Vec<String>,
    /// Path of the archive, which must not exist. Default: ovn-chassis-support-TIME.tar.gz.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// Writes the archive. After an interrupt, it holds what has been read so far.
pub async fn run(args: SupportBundleArgs) -> Result<()> {
    let cluster = Cluster::connect(&args.target).await?;
    let shutdown = Shutdown::on_signals().context("cannot install signal handlers")?;
    let time = call::now().strftime("%Y%m%dT%H%M%SZ");
    let default_path = format!("ovn-chassis-support-{time}.tar.gz");
    let path = args.output.unwrap_or(default_path.into());
    let mut archive = Archive::create(&path)?;

    let result = tokio::select! {
        result = collect(&cluster, &args.nodes, &mut archive) => result,
        () = shutdown.requested() => Err(CommandError::Interrupted.into()),
    };
    let collected = archive.collected;
    let first_error = archive.errors.first().cloned().unwrap_or_default();
    let summary = match archive.errors.len() {
        0 => format_count(collected, "file"),
        errors => format!(
            "{}, and {} in errors.txt",
            format_count(collected, "file"),
            format_count(errors, "error")
        ),
    };
    archive.finish()?;
    print_line(&format!("Wrote {} with {summary}", path.display()));

    result?;
    ensure!(
        collected > 0,
        "nothing could be read: {}",
        first_error.trim_end()
    );
    Ok(())
}

async fn collect(cluster: &Cluster, names: &[String], archive: &mut Archive) -> Result<()> {
    eprintln!("Looking for the installation");
    let version = format!("{}\n", *BUILD_VERSION);
    archive.append("versions/cli.txt", version.as_bytes())?;
    let installation = Installation::find(cluster, archive).await;

    if let Some(status) = installation.format_status() {
        archive.add(Entry::new("status.txt", Ok(status)))?;
    }

    for (namespace, pods) in installation.pods_by_namespace() {
        archive.add(objects::format_pods(&namespace, &pods))?;
    }

    let mut nodes = installation.daemon_pods_by_node();
    for name in names
        .iter()
        .filter(|name| !nodes.contains_key(name.as_str()))
    {
        eprintln!("Warning: node/{} is not a chassis", printable(name));
    }
    nodes.retain(|node, _| names.is_empty() || names.iter().any(|name| name == node));
    let requests = installation.requests(cluster, nodes);
    let total = requests.len();
    let mut entries = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS);

    eprintln!("Reading {}", format_count(total, "file"));
    let mut done: usize = 0;
    while let Some(entry) = entries.next().await {
        archive.add(entry)?;
        done += 1;
        if done.is_multiple_of(total.div_ceil(MAX_PROGRESS_LINES)) {
            eprintln!("  {done} of {total}");
        }
    }
    Ok(())
}

type PodsByNode<'a> = BTreeMap<&'a str, Vec<&'a Pod>>;

/// The objects that tell what else to read. A list that fails is empty, or `None`.
struct Installation {
    chassis: Vec<OVNChassis>,
    chassis_nodes: Option<Vec<OVNChassisNode>>,
    namespaces: BTreeSet<String>,
    daemon_pods: PodsByChassis,
    /// Our other pods, such as those of the controller.
    other_pods: Vec<Pod>,
}

impl Installation {
    async fn find(cluster: &Cluster, archive: &mut Archive) -> Self {
        let chassis = or_record(archive, "the OVNChassis", cluster.list_chassis().await);
        let chassis = chassis.unwrap_or_default();
        let chassis_nodes = cluster.list_chassis_nodes(&chassis, &[]).await;
        let chassis_nodes = or_record(archive, "the OVNChassisNodes", chassis_nodes);

        // Anybody can give our labels to a pod in another namespace.
        let leases = chassis.iter().filter_map(OVNChassis::controller_lease);
        let mut namespaces: BTreeSet<_> = leases.map(|lease| lease.namespace).collect();
        if namespaces.is_empty() {
            namespaces.insert(DEFAULT_CONTROLLER_NAMESPACE.to_owned());
        }
        namespaces.extend(chassis.iter().filter_map(ResourceExt::namespace));
        namespaces.extend(cluster.target.namespace.clone());

        let params = ListParams::default()
            .labels(&objects::label_selector())
            .fields(pods::NO_MIRROR_PODS);
        let mut daemon_pods = PodsByChassis::new();
        for chassis in &chassis {
            let key = ObjectKey::from_object(chassis);
            let what = format!("the pods of OVNChassis {key}");
            let listed = cluster.list_pods(chassis, None).await;
            let found = or_record(archive, &what, listed.map_err(Into::into));
            daemon_pods.extend(found.map(|pods| (key, pods)));
        }

        let known = BTreeSet::from_iter(daemon_pods.values().flatten().map(ResourceExt::uid));
        let mut other_pods: Vec<Pod> = Vec::new();
        for namespace in &namespaces {
            let found = list(&cluster.api_in(namespace), &params).await;
            let what = format!("the pods in {namespace}");
            let found = or_record(archive, &what, found.map_err(Into::into));
            other_pods.extend(found.unwrap_or_default());
        }
        other_pods.retain(|pod| !pods::is_daemon_pod(pod) && !known.contains(&pod.uid()));
        Self {
            chassis,
            chassis_nodes,
            namespaces,
            daemon_pods,
            other_pods,
        }
    }

    /// Has an entry for every chassis node, also for one without pods.
    fn daemon_pods_by_node(&self) -> PodsByNode<'_> {
        let mut nodes = PodsByNode::new();
        for node in self.chassis_nodes.iter().flatten() {
            nodes.entry(&node.spec.node_name).or_default();
        }
        for pod in self.daemon_pods.values().flatten() {
            if let Some(node) = pods::node_name(pod) {
                nodes.entry(node).or_default().push(pod);
            }
        }
        nodes
    }

    fn pods_by_namespace(&self) -> BTreeMap<String, Vec<&Pod>> {
        let mut namespaces = BTreeMap::<_, Vec<_>>::new();
        for pod in self.daemon_pods.values().flatten().chain(&self.other_pods) {
            let namespace = pod.namespace().unwrap_or_default();
            namespaces.entry(namespace).or_default().push(pod);
        }
        namespaces
    }

    /// Returns the names of the chassis pods in a namespace, and those of their owners.
    fn workload_names(&self, namespace: &str) -> Vec<String> {
        let mut names = BTreeSet::new();
        for pod in self.daemon_pods.values().flatten() {
            if pod.namespace().as_deref() == Some(namespace) {
                let owners = pod.owner_references().iter();
                names.extend(owners.map(|owner| owner.name.clone()));
                names.insert(pod.name_any());
            }
        }
        Vec::from_iter(names)
    }

    /// Returns `None` without an OVNChassis, or if its nodes are unknown.
    fn format_status(&self) -> Option<String> {
        let nodes = self.chassis_nodes.as_ref()?;
        let report = || status::format_wide_report(&self.chassis, nodes, &self.daemon_pods);
        (!self.chassis.is_empty()).then(report)
    }

    /// Returns one request for each file, the most useful first.
    fn requests<'a>(
        &'a self,
        cluster: &'a Cluster,
        nodes: PodsByNode<'a>,
    ) -> Vec<LocalBoxFuture<'a, Entry>> {
        let client = &cluster.client;
        let mut requests = vec![
            fetch_server_version(cluster).boxed_local(),
            Query::nodes().fetch(client).boxed_local(),
        ];

        let chassis_names: Vec<_> = self.chassis.iter().map(ResourceExt::name_any).collect();
        for namespace in &self.namespaces {
            let workload_names = self.workload_names(namespace);
            let queries = Query::for_namespace(namespace, &chassis_names, &workload_names);
            requests.extend(queries.map(|query| query.fetch(client).boxed_local()));
        }

        let fetch_log = |log: Log<'a>| log.fetch(client).boxed_local();
        let others = self.other_pods.iter();
        requests.extend(others.flat_map(Log::of_pod).map(fetch_log));

        for (node, pods) in nodes {
            requests.push(fetch_node_state(client, node, pods.clone()).boxed_local());
            requests.extend(pods.into_iter().flat_map(Log::of_pod).map(fetch_log));
        }
        requests
    }
}

/// Returns the objects, or `None` after recording the error.
fn or_record<K>(archive: &mut Archive, what: &str, found: Result<Vec<K>>) -> Option<Vec<K>> {
    found
        .inspect_err(|error| archive.record_error(&format!("finding {what}"), error))
        .ok()
}

async fn fetch_server_version(cluster: &Cluster) -> Entry {
    let info = call(
        "cannot read the version",
        cluster.client.apiserver_version(),
    )
    .await;
    let version = info.map(|info| info.git_version + "\n");
    Entry::new("versions/kubernetes.txt", version.map_err(Into::into))
}
