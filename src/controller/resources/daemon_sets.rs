//! The two DaemonSets, written as manifests.
//!
//! Their pods roll by hand-over: the successor stands by (`maxUnavailable: 0`, `maxSurge` as many as may hand over together,
//! and one more for each standby that is held up) and starts its daemons when the old ones end. No container declares a
//! port: on the host's network that is a host port, and keeps the standby from being scheduled.

#![expect(
    clippy::indexing_slicing,
    reason = "a key that a JSON object lacks is added"
)]

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};

use super::pod_options::PodOptions;
use super::{RenderContext, labels, manifest, metadata, selector_labels};
use crate::api::{DEFAULT_SOCKET_GROUP, DatapathType, OVNChassis, UpdateStrategyType};
use crate::model::names::{
    COMPONENT_OVN_CONTROLLER, COMPONENT_OVS, DEFAULT_DATABASE_DIRECTORY, OWNER_LABEL, ObjectKey,
};

/// Where an init container puts our binary if the daemons have an image of their own (`spec.image`), which need not hold it.
const BINARY_FOLDER: &str = "/opt/ovn-chassis";
/// Volume names and host paths that every pod mounts. The default database directory is mounted even
/// if another one is used, because Debian's /etc/openvswitch/conf.db is a link into it.
const HOST_DIRECTORIES: [(&str, &str); 4] = [
    ("run-openvswitch", "/run/openvswitch"),
    ("run-ovn", "/run/ovn"),
    ("var-lib-openvswitch", DEFAULT_DATABASE_DIRECTORY),
    ("run-ovn-chassis", "/run/ovn-chassis"),
];

/// Where the agent keeps the node's own key and certificate.
const CERTIFICATE_FOLDER: &str = "/run/ovn-chassis/tls";

/// What `ovs-vswitchd` keeps itself when it drops root, and DAC_OVERRIDE for databases and sockets that another user's
/// daemons left behind. The kernel loads `openvswitch` and the tunnel modules on demand, so SYS_MODULE is not among them.
const VSWITCHD_CAPABILITIES: &[&str] = &[
    "DAC_OVERRIDE",
    "IPC_LOCK",
    "NET_ADMIN",
    "NET_BROADCAST",
    "NET_RAW",
    "SYS_NICE",
];
/// NET_ADMIN for the routes that it exchanges with the host from OVN 25.03 on.
const OVN_CONTROLLER_CAPABILITIES: &[&str] = &["DAC_OVERRIDE", "NET_ADMIN"];
/// Files and unix sockets, whoever owns them.
const FILE_CAPABILITIES: &[&str] = &["DAC_OVERRIDE"];

/// `{chassis}-ovs`: the agent as a native sidecar, so that it starts before the daemons and gets its SIGTERM after
/// them, then ovsdb-server and ovs-vswitchd.
pub fn ovs_daemon_set(chassis: &OVNChassis, context: &RenderContext) -> DaemonSet {
    let pods = Pods { chassis, context };
    let ovs = chassis.spec.ovs.clone().unwrap_or_default();
    let mut database = pods.daemon(
        "ovsdb-server",
        FILE_CAPABILITIES,
        ovs.resources.as_ref(),
        "10m",
    );
    if let Some(port) = ovs.local_port {
        push(
            &mut database["command"],
            json!(format!("--local-port={port}")),
        );
    }
    // The probe of ovs-vswitchd asks for both: kubelet starts one process.
    (database["startupProbe"], database["readinessProbe"]) = (Value::Null, Value::Null);
    let mut switch = pods.daemon(
        "ovs-vswitchd",
        VSWITCHD_CAPABILITIES,
        ovs.resources.as_ref(),
        "100m",
    );
    if chassis.spec.datapath_type == DatapathType::Netdev {
        // A userspace datapath opens devices (/dev/net/tun, /dev/vfio) that only a privileged container may open.
        switch["securityContext"] = json!({ "runAsUser": 0, "privileged": true });
    }
    for daemon in [&mut database, &mut switch] {
        // A socket belongs to the group of the process that makes it.
        daemon["securityContext"]["runAsGroup"] =
            json!(ovs.socket_group.unwrap_or(DEFAULT_SOCKET_GROUP));
    }
    pods.daemon_set(COMPONENT_OVS, Some(pods.agent()), &[database, switch], None)
}

/// `{chassis}-ovn-controller`: it connects to the Southbound database, and has no rights in the Kubernetes API.
pub fn ovn_controller_daemon_set(chassis: &OVNChassis, context: &RenderContext) -> DaemonSet {
    let pods = Pods { chassis, context };
    let named = chassis
        .spec
        .controller
        .as_ref()
        .and_then(|daemon| daemon.resources.as_ref());
    let mut container = pods.daemon("ovn-controller", OVN_CONTROLLER_CAPABILITIES, named, "100m");
    let mut certificate = None;
    if chassis.spec.node_certificates.is_some() {
        push(
            &mut container["env"],
            variable("OVN_CHASSIS_CERTIFICATE_DIR", CERTIFICATE_FOLDER),
        );
    } else if let Some(secret) = &context.node_client_secret {
        push(
            &mut container["volumeMounts"],
            read_only("node-client-tls", "/etc/ovn-chassis/tls"),
        );
        // Keys are named, so that a Secret without one is an event of the pod ("references non-existent secret key") and a
        // standby never gets Ready with half a certificate.
        let items = ["tls.crt", "tls.key", "ca.crt"].map(|key| json!({ "key": key, "path": key }));
        let secret = json!({ "secretName": secret, "defaultMode": 0o400, "items": items });
        certificate = Some(json!({ "name": "node-client-tls", "secret": secret }));
    }
    pods.daemon_set(COMPONENT_OVN_CONTROLLER, None, &[container], certificate)
}

/// How many of so many nodes may be in a roll at the same time.
pub fn most_rolling(chassis: &OVNChassis, nodes: usize) -> usize {
    let asked = chassis
        .spec
        .update_strategy
        .as_ref()
        .and_then(|strategy| strategy.max_unavailable.as_ref());
    let percentage = match asked {
        Some(IntOrString::Int(number)) => return usize::try_from(*number).unwrap_or(1).max(1),
        Some(IntOrString::String(text)) => text.trim_end_matches('%').parse().unwrap_or(5),
        None => 5,
    };
    (nodes * percentage / 100).max(1)
}

/// Renders the pods of one OVNChassis.
struct Pods<'a> {
    chassis: &'a OVNChassis,
    context: &'a RenderContext,
}

impl Pods<'_> {
    /// One of the two, with all that their pods have in common. `volume`: another one that these pods need.
    fn daemon_set(
        &self,
        component: &str,
        agent: Option<Value>,
        daemons: &[Value],
        volume: Option<Value>,
    ) -> DaemonSet {
        let Self { chassis, context } = self;
        let us = ObjectKey::of(*chassis);
        let account = agent.is_some().then(|| us.named("agent"));
        let access = agent.is_some().then(agent_access);
        let folders = self.host_directories().map(|(name, path)| json!({ "name": name, "hostPath": { "path": path, "type": "DirectoryOrCreate" } }),
        );
        let (installer, binary) = chassis
            .spec
            .image
            .is_some()
            .then(|| self.installer())
            .unzip();
        let main = daemons.last().map(|daemon| &daemon["name"]);
        let annotations = json!({ "kubectl.kubernetes.io/default-container": main });
        let pod = json!({
            "hostNetwork": true,
            // The node's resolver: cluster DNS may sit behind this very datapath, and a node that boots while the API server is
            // away has no route to it.
            "dnsPolicy": "Default",
            "priorityClassName": "system-node-critical",
            "nodeSelector": { OWNER_LABEL: us.owner_label_value() },
            // Every taint, as any network plugin: the way off a node is its label, which drains first. In a roll Kubernetes
            // deletes the pods of a node whose taint they do not tolerate, and makes no new ones.
            "tolerations": [{ "operator": "Exists" }],
            "securityContext": { "seccompProfile": { "type": "RuntimeDefault" } },
            // The preStop hooks are bounded well below it.
            "terminationGracePeriodSeconds": 60,
            "serviceAccountName": account,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "restartPolicy": "Always",
            "imagePullSecrets": context.image.pull_secrets(),
            "initContainers": installer.into_iter().chain(agent).collect::<Vec<_>>(),
            "containers": daemons,
            "volumes": binary.into_iter().chain(folders).chain(access).chain(volume).collect::<Vec<_>>(),
        });
        let mut set: DaemonSet = manifest(json!({
            "metadata": metadata(chassis, us.named(component), component),
            "spec": {
                "selector": { "matchLabels": selector_labels(chassis, component) },
                "updateStrategy": self.update_strategy(component),
                "template": { "metadata": { "labels": labels(chassis, component), "annotations": annotations }, "spec": pod },
            },
        }));
        if let Some(spec) = &mut set.spec {
            PodOptions::of(chassis, component).apply(&mut spec.template);
        }
        set
    }

    /// Volume names and host paths. Each directory has the same path inside the containers.
    fn host_directories(&self) -> impl Iterator<Item = (&str, &str)> {
        let database = self.chassis.spec.database_directory();
        let is_custom = HOST_DIRECTORIES.iter().all(|(_, path)| *path != database);
        HOST_DIRECTORIES
            .into_iter()
            .chain(is_custom.then_some(("database", database)))
    }

    fn update_strategy(&self, component: &str) -> Value {
        let strategy = self
            .chassis
            .spec
            .update_strategy
            .clone()
            .unwrap_or_default();
        if strategy.type_ == UpdateStrategyType::OnDelete {
            return json!({ "type": "OnDelete" });
        }
        // Two netdev datapaths would need their huge pages and their cards twice.
        let how = if self.chassis.spec.datapath_type == DatapathType::Netdev {
            json!({ "maxSurge": 0, "maxUnavailable": strategy.max_unavailable.unwrap_or(IntOrString::Int(1)) })
        } else {
            let held_up = self
                .context
                .held_up
                .get(component)
                .copied()
                .unwrap_or_default();
            json!({ "maxSurge": self.context.most_rolling.max(1) + held_up, "maxUnavailable": 0 })
        };
        json!({ "type": "RollingUpdate", "rollingUpdate": how })
    }

    /// The container that brings our binary to daemons of another image, and the volume that it comes in.
    fn installer(&self) -> (Value, Value) {
        let command = ["ovn-chassis", "install", BINARY_FOLDER];
        let mut container = self.container("binary", &self.context.image.reference, &command);
        container["securityContext"]["readOnlyRootFilesystem"] = json!(true);
        container["volumeMounts"] = json!([{ "name": "binary", "mountPath": BINARY_FOLDER }]);
        (container, json!({ "name": "binary", "emptyDir": {} }))
    }

    fn container(&self, name: &str, image: &str, command: &[&str]) -> Value {
        json!({
            "name": name,
            "image": image,
            "imagePullPolicy": self.context.image.pull_policy,
            "command": command,
            // Root, because the run folders and sockets are root's, with the capabilities that a container adds and no others.
            "securityContext": {
                "runAsUser": 0,
                "runAsGroup": 0,
                "runAsNonRoot": false,
                "privileged": false,
                "allowPrivilegeEscalation": false,
                "capabilities": { "drop": ["ALL"] },
            },
        })
    }

    /// Our binary in the pods: in our own image it is there already.
    fn binary(&self) -> &'static str {
        if self.chassis.spec.image.is_some() {
            "/opt/ovn-chassis/ovn-chassis"
        } else {
            "/usr/local/bin/ovn-chassis"
        }
    }

    /// A container that runs our binary beside the tools and daemons of OVS and OVN.
    fn on_host(&self, name: &str, command: &[&str], capabilities: &[&str]) -> Value {
        let theirs = self.chassis.spec.image.as_ref();
        let image = theirs.map_or_else(
            || self.context.image.reference.clone(),
            |image| image.reference(),
        );
        let mut container = self.container(name, &image, command);
        if let Some(policy) = theirs.and_then(|image| image.pull_policy) {
            container["imagePullPolicy"] = json!(policy);
        }
        container["securityContext"]["capabilities"]["add"] = json!(capabilities);
        let folders = self
            .host_directories()
            .map(|(name, path)| json!({ "name": name, "mountPath": path }));
        let binary = theirs.map(|_| read_only("binary", BINARY_FOLDER));
        container["volumeMounts"] = binary.into_iter().chain(folders).collect();
        let field = |(name, path): (&str, &str)| json!({ "name": name, "valueFrom": { "fieldRef": { "apiVersion": "v1", "fieldPath": path } } });
        let who = [
            ("NODE_NAME", "spec.nodeName"),
            ("POD_NAME", "metadata.name"),
            ("POD_NAMESPACE", "metadata.namespace"),
            ("POD_UID", "metadata.uid"),
            ("HOST_IP", "status.hostIP"),
        ];
        // Images built from source look below /usr/local by default.
        let folders = [
            ("OVS_RUNDIR", "/run/openvswitch"),
            ("OVN_RUNDIR", "/run/ovn"),
            ("OVS_DBDIR", self.chassis.spec.database_directory()),
        ];
        container["env"] = who
            .map(field)
            .into_iter()
            .chain(folders.map(|(name, value)| variable(name, value)))
            .collect();
        container
    }

    /// A daemon's container: our binary is process 1 and has the daemon as its child.
    fn daemon(
        &self,
        name: &str,
        capabilities: &[&str],
        named: Option<&ResourceRequirements>,
        cpu: &str,
    ) -> Value {
        let hook = |verb| [self.binary(), "hook", verb, name];
        let mut container = self.on_host(name, &hook("start"), capabilities);
        container["lifecycle"] = json!({ "preStop": { "exec": { "command": hook("pre-stop") } } });
        // Each probe is a process that kubelet starts in the container: often while the pod waits for its turn, seldom afterwards.
        let probe = |period: i32, failures: i32| {
            json!({
                "exec": { "command": hook("ready") }, "periodSeconds": period, "timeoutSeconds": 10,
                "failureThreshold": failures, "successThreshold": 1,
            })
        };
        // One that fails too often would end the container, and a standby may wait for days.
        container["startupProbe"] = probe(10, i32::MAX);
        // A DaemonSet with surge deletes an old pod that is not Ready at once, whatever was granted. A machine that is busy for a
        // minute must not look like a daemon that is gone: what has to be known sooner the agent says.
        container["readinessProbe"] = probe(60, 3);
        container["resources"] = json!(resources(named, cpu));
        container
    }

    fn agent(&self) -> Value {
        let mut agent = self.on_host("agent", &[self.binary(), "agent"], FILE_CAPABILITIES);
        agent["restartPolicy"] = json!("Always");
        agent["securityContext"]["readOnlyRootFilesystem"] = json!(true);
        // Ours, so we know what it takes.
        agent["resources"] = json!({ "requests": { "cpu": "10m", "memory": "16Mi" }, "limits": { "memory": "128Mi" } });
        // Where a client library looks for the credentials of its pod.
        push(
            &mut agent["volumeMounts"],
            read_only(
                "agent-access",
                "/var/run/secrets/kubernetes.io/serviceaccount",
            ),
        );
        if let Some((host, port)) = &self.context.api_server {
            push(&mut agent["env"], variable("KUBERNETES_SERVICE_HOST", host));
            push(
                &mut agent["env"],
                variable("KUBERNETES_SERVICE_PORT", &port.to_string()),
            );
        }
        agent
    }
}

/// The user's, and `cpu` where these name none: a container that requests nothing gets next to nothing of a busy node's
/// processors, and a daemon that waits for seconds is taken for dead by the other gateways.
fn resources(named: Option<&ResourceRequirements>, cpu: &str) -> ResourceRequirements {
    let mut resources = named.cloned().unwrap_or_default();
    if ![&resources.requests, &resources.limits]
        .into_iter()
        .flatten()
        .any(|named| named.contains_key("cpu"))
    {
        resources
            .requests
            .get_or_insert_default()
            .insert("cpu".to_owned(), Quantity(cpu.to_owned()));
    }
    resources
}

/// What the kubelet would mount into every container, for the agent alone: the daemons have no business with the API.
fn agent_access() -> Value {
    let namespace = json!({ "path": "namespace", "fieldRef": { "apiVersion": "v1", "fieldPath": "metadata.namespace" } });
    let sources = json!([
        // The kubelet renews a token at 80 % of its life.
        { "serviceAccountToken": { "path": "token", "expirationSeconds": 3607 } },
        { "configMap": { "name": "kube-root-ca.crt", "items": [{ "key": "ca.crt", "path": "ca.crt" }] } },
        { "downwardAPI": { "items": [namespace] } },
    ]);
    json!({ "name": "agent-access", "projected": { "defaultMode": 0o400, "sources": sources } })
}

fn push(list: &mut Value, more: Value) {
    if let Value::Array(list) = list {
        list.push(more);
    }
}

fn variable(name: &str, value: &str) -> Value {
    json!({ "name": name, "value": value })
}

fn read_only(volume: &str, path: &str) -> Value {
    json!({ "name": volume, "mountPath": path, "readOnly": true })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::tests::{chassis, context};
    use super::*;

    /// The specifications of both.
    fn both(spec: Value, context: &RenderContext) -> [Value; 2] {
        let chassis = chassis(spec);
        [
            ovs_daemon_set(&chassis, context),
            ovn_controller_daemon_set(&chassis, context),
        ]
        .map(|set| json!(set.spec))
    }

    /// The containers of both by name.
    fn containers(spec: Value, context: &RenderContext) -> BTreeMap<String, Value> {
        let pods = both(spec, context).map(|mut set| set["template"]["spec"].take());
        let lists = pods
            .iter()
            .flat_map(|pod| [&pod["initContainers"], &pod["containers"]]);
        let all = lists.filter_map(Value::as_array).flatten();
        all.map(|container| {
            (
                container["name"].as_str().unwrap().to_owned(),
                container.clone(),
            )
        })
        .collect()
    }

    #[test]
    fn a_roll_is_a_hand_over_unless_something_forbids_it() {
        let how = |surge, unavailable| json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
        let held_up = [(COMPONENT_OVS, 2), (COMPONENT_OVN_CONTROLLER, 2)].into();
        for (spec, context, wanted) in [
            (json!({}), context(), how(1, 0)),
            (
                json!({"updateStrategy": {"type": "RollingUpdate"}}),
                context(),
                how(1, 0),
            ),
            (
                json!({}),
                RenderContext {
                    most_rolling: 4,
                    ..context()
                },
                how(4, 0),
            ),
            (
                json!({"updateStrategy": {"type": "OnDelete"}}),
                context(),
                json!({"type": "OnDelete"}),
            ),
            (json!({"datapathType": "netdev"}), context(), how(0, 1)),
            (
                json!({}),
                RenderContext {
                    held_up,
                    ..context()
                },
                how(3, 0),
            ),
            (
                json!({"datapathType": "netdev", "updateStrategy": {"maxUnavailable": 2}}),
                context(),
                how(0, 2),
            ),
        ] {
            for set in both(spec, &context) {
                assert_eq!(set["updateStrategy"], wanted);
            }
        }
    }

    #[test]
    fn five_percent_of_the_nodes_roll_together_and_at_least_one() {
        let of =
            |strategy, nodes| most_rolling(&chassis(json!({ "updateStrategy": strategy })), nodes);
        assert_eq!(
            [of(json!({}), 1), of(json!({}), 39), of(json!({}), 2500)],
            [1, 1, 125]
        );
        assert_eq!(
            (
                of(json!({"maxUnavailable": 3}), 100),
                of(json!({"maxUnavailable": "20%"}), 100)
            ),
            (3, 20)
        );
    }

    #[test]
    fn field50_no_taint_keeps_a_pod_away_whatever_the_specification_tolerates() {
        let named = json!({"tolerations": [{"key": "dedicated", "operator": "Exists", "effect": "NoSchedule"}]});
        for set in both(named, &context()) {
            assert_eq!(
                set["template"]["spec"]["tolerations"],
                json!([{"operator": "Exists"}])
            );
        }
    }

    #[test]
    fn an_image_of_the_users_runs_everything_but_the_init_container_that_brings_our_binary() {
        let image = json!({"image": {"repository": "registry.example/ovn", "tag": "24.03"}});
        for set in both(image.clone(), &context()) {
            assert_eq!(
                set["template"]["spec"]["initContainers"][0]["name"], "binary",
                "the agent needs it, too"
            );
        }
        let all = containers(image, &context());
        assert_eq!(all.len(), 5);
        for (name, container) in all {
            let wanted = match name.as_str() {
                "binary" => ["registry.example/ovn-chassis:1", "ovn-chassis"],
                _ => ["registry.example/ovn:24.03", "/opt/ovn-chassis/ovn-chassis"],
            };
            assert_eq!(
                [&container["image"], &container["command"][0]],
                wanted,
                "{name}"
            );
        }
    }

    #[test]
    fn a_daemon_has_a_share_of_the_processor_unless_the_user_names_one() {
        let of = |resources: Value| {
            let all = containers(
                json!({"ovs": {"resources": resources}, "controller": {"resources": resources}}),
                &context(),
            );
            ["ovsdb-server", "ovs-vswitchd", "ovn-controller"]
                .map(|name| all[name]["resources"].clone())
        };
        let memory = json!({"memory": "1Gi"});
        let share = |cpu: &str| json!({"limits": memory, "requests": {"cpu": cpu}});
        assert_eq!(
            of(json!({"limits": memory})),
            [share("10m"), share("100m"), share("100m")]
        );
        for named in [
            json!({"requests": {"cpu": "0"}}),
            json!({"limits": {"cpu": "2"}}),
        ] {
            assert_eq!(of(named.clone()), [named.clone(), named.clone(), named]);
        }
    }

    #[test]
    fn field54_the_sockets_belong_to_the_group_that_is_named() {
        let named = json!({"ovs": {"socketGroup": 7}, "datapathType": "netdev"});
        for (spec, group) in [(json!({}), 42424), (named, 7)] {
            let is_userspace = group == 7;
            let all = containers(spec, &context());
            let [database, switch] =
                ["ovsdb-server", "ovs-vswitchd"].map(|name| &all[name]["securityContext"]);
            assert_eq!([&database["runAsGroup"], &switch["runAsGroup"]], [group; 2]);
            // The API refuses a privileged container that must not gain privileges.
            assert_eq!(switch["privileged"], is_userspace);
            assert_eq!(switch["allowPrivilegeEscalation"].is_null(), is_userspace);
        }
    }

    #[test]
    fn an_own_api_server_address_reaches_the_agent_alone() {
        let api_server = Some(("10.0.2.2".to_owned(), 6443));
        let mut all = containers(
            json!({}),
            &RenderContext {
                api_server,
                ..context()
            },
        );
        all.retain(|_, container| {
            container["env"]
                .to_string()
                .contains("KUBERNETES_SERVICE_HOST")
        });
        assert_eq!(all.into_keys().collect::<Vec<_>>(), ["agent"]);
    }
}
