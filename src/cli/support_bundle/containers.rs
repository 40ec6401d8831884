//! Reads the logs of containers, and the state of Open vSwitch on a node.

use anyhow::{Context, Result, anyhow, bail};
use futures::AsyncReadExt as _;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{AttachParams, LogParams};
use kube::{Api, Client, ResourceExt};
use ovn_chassis_runtime::k8s::call;
use ovn_chassis_runtime::k8s::pods::{PodView, all_container_statuses};
use tokio::io::AsyncReadExt as _;

use super::archive::{Entry, TRANSFER_TIMEOUT};

const MAX_LOG_LINES: i64 = 10_000;
const MAX_ENTRY_BYTES: u64 = 8 << 20;
const AGENT_CONTAINER: &str = "agent";
const DATABASE_CONTAINER: &str = "ovsdb-server";

/// Prints each command and its output. A daemon that is down fails only its own commands. The
/// sockets are named, because the PIDs in the pidfiles belong to other containers. The newest socket
/// of a daemon is the one in use, since a crash leaves the old one behind.
const STATE_SCRIPT: &str = r#"
run() { echo "\$ $*"; "$@" 2>&1; echo; }
socket() {
  ls -t "${OVS_RUNDIR:-/run/openvswitch}/$1".*ctl "${OVN_RUNDIR:-/run/ovn}/$1".*ctl 2>/dev/null |
    grep -m 1 . || echo "$1"
}
run ovs-vsctl --timeout=5 show
run ovs-vsctl --timeout=5 list Open_vSwitch
for command in bfd/show dpif/show bond/show; do
  run ovs-appctl --timeout=5 -t "$(socket ovs-vswitchd)" $command
done
run ovs-appctl --timeout=5 -t "$(socket ovn-controller)" connection-status
"#;

/// The log of one container.
pub struct Log<'a> {
    pod: &'a Pod,
    container: &'a str,
    /// Whether this is the log from before the container's last restart.
    is_previous: bool,
}

impl<'a> Log<'a> {
    /// Returns the logs that a pod has, according to its status.
    pub fn of_pod(pod: &'a Pod) -> Vec<Self> {
        let mut logs = Vec::new();
        for status in all_container_statuses(pod) {
            for (state, is_previous) in [(&status.state, false), (&status.last_state, true)] {
                if state
                    .iter()
                    .any(|s| s.running.is_some() || s.terminated.is_some())
                {
                    let container = &status.name;
                    logs.push(Self {
                        pod,
                        container,
                        is_previous,
                    });
                }
            }
        }
        logs
    }

    /// Reads the end of the log.
    pub async fn fetch(self, client: &Client) -> Entry {
        let namespace = self.pod.namespace().unwrap_or_default();
        let name = self.pod.name_any();
        let suffix = if self.is_previous { ".previous" } else { "" };
        let path = format!("logs/{namespace}/{name}/{}{suffix}.log", self.container);

        let params = LogParams {
            container: Some(self.container.to_owned()),
            previous: self.is_previous,
            tail_lines: Some(MAX_LOG_LINES),
            ..LogParams::default()
        };
        let api = Api::<Pod>::namespaced(client.clone(), &namespace);
        let mut contents = Vec::new();
        let error = transfer(async {
            let stream = call("cannot read the log", api.log_stream(&name, &params)).await?;
            let mut stream = std::pin::pin!(stream.take(MAX_ENTRY_BYTES));
            stream.read_to_end(&mut contents).await?;
            Ok(())
        });
        let error = error.await.err();
        Entry {
            path,
            contents,
            error,
        }
    }
}

/// Reads the bridges and the BFD sessions of a node through one of its pods.
pub async fn fetch_node_state(client: &Client, node: &str, pods: Vec<&Pod>) -> Entry {
    let mut output = Vec::new();
    let error = transfer(run_state_script(client, &pods, &mut output))
        .await
        .err();
    Entry {
        path: format!("nodes/{node}.txt"),
        contents: redact_keys(&String::from_utf8_lossy(&output)).into(),
        error,
    }
}

/// Returns the pod that is most likely to run a command, and its container that has the tools and
/// the sockets of Open vSwitch. A replacement pod works too, because the pods share the sockets.
fn choose_container<'a>(pods: &[&'a Pod]) -> Option<(&'a Pod, &'static str)> {
    let with_agent = pods
        .iter()
        .filter(|pod| has_container(pod, AGENT_CONTAINER));
    let views = with_agent.map(|pod| (*pod, PodView::from_pod(pod)));
    let (pod, view) =
        views.max_by_key(|(_, view)| (!view.terminating, view.ready, view.running))?;

    // The operator gives its agent a small memory limit.
    if view.is_ovs() && has_container(pod, DATABASE_CONTAINER) {
        return Some((pod, DATABASE_CONTAINER));
    }
    Some((pod, AGENT_CONTAINER))
}

fn has_container(pod: &Pod, name: &str) -> bool {
    all_container_statuses(pod).any(|status| status.name == name)
}

async fn run_state_script(client: &Client, pods: &[&Pod], output: &mut Vec<u8>) -> Result<()> {
    let (pod, container) = choose_container(pods)
        .with_context(|| format!("no chassis pod has a container named {AGENT_CONTAINER}"))?;
    let api = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
    let params = AttachParams::default().container(container).stderr(false);
    let name = pod.name_any();
    let request = api.exec(&name, ["/bin/sh", "-c", STATE_SCRIPT], &params);
    let mut process = call(format!("cannot execute in pod {name}"), request).await?;

    let status = process.take_status().context("no exit status")?;
    let stdout = process.stdout().context("no output")?;
    stdout.take(MAX_ENTRY_BYTES).read_to_end(output).await?;
    match status.await {
        Some(status) if status.status.as_deref() == Some("Success") => Ok(()),
        Some(status) => bail!("{}", status.message.unwrap_or_default()),
        None => bail!("the output is incomplete"),
    }
}

async fn transfer(request: impl Future<Output = Result<()>>) -> Result<()> {
    let result = tokio::time::timeout(TRANSFER_TIMEOUT, request).await;
    result.map_err(|_| anyhow!("timed out after {} s", TRANSFER_TIMEOUT.as_secs()))?
}

/// Cuts each line at the pre-shared key of an IPsec tunnel (`psk` in ovs-vswitchd.conf.db(5)).
fn redact_keys(text: &str) -> String {
    let lines = text.lines().map(|line| match line.split_once("psk=") {
        Some((start, _)) => format!("{start}psk=REDACTED\n"),
        None => format!("{line}\n"),
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacts_pre_shared_keys() {
        let output = "type: geneve\noptions: {key=flow, psk=\"a, b\", remote_ip=\"192.0.2.1\"}\n";
        let expected = "type: geneve\noptions: {key=flow, psk=REDACTED\n";
        assert_eq!(redact_keys(output), expected);
    }
}
