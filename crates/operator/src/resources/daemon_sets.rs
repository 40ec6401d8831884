//! The manifests of the two DaemonSets.
//!
//! Their strategy is always `OnDelete`, because a rollout replaces the pods itself. The new pod
//! waits beside the old one, and starts its daemons when the old ones exit.
//!
//! No container declares a port. On the host network it would be a host port, which would prevent
//! the replacement pod from being scheduled.

#![expect(
    clippy::indexing_slicing,
    reason = "assigning to a missing key of a JSON object inserts it"
)]

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{PodTemplateSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use ovn_chassis_api::names::{
    COMPONENT_OVN_CONTROLLER, COMPONENT_OVS, DEFAULT_DATABASE_DIRECTORY, OWNER_LABEL, ObjectKey,
    VERSION_CONTAINER,
};
use ovn_chassis_api::{DEFAULT_SOCKET_GROUP, DatapathType, ImageRef, OVNChassis};
use ovn_chassis_controller::resources::{labels, manifest, metadata, selector_labels};
use serde_json::{Value, json};

use super::RenderContext;
use super::pod_options::PodOptions;

/// Where an init container installs our binary if the daemons use another image.
const BINARY_DIRECTORY: &str = "/opt/ovn-chassis";
/// The script `hooks/pre-stop`. Our image contains it, and the init container installs it.
const PRE_STOP_HOOK: &str = "/opt/ovn-chassis/hooks/pre-stop";
/// Tells the agent and the hooks that they run in the operator's pods.
const OPERATOR_FLAG: &str = "--operator";
/// Volume names and host paths that every pod mounts. The default database directory is mounted
/// even if another one is used, because Debian's /etc/openvswitch/conf.db is a link into it.
const HOST_DIRECTORIES: [(&str, &str); 4] = [
    ("run-openvswitch", "/run/openvswitch"),
    ("run-ovn", "/run/ovn"),
    ("var-lib-openvswitch", DEFAULT_DATABASE_DIRECTORY),
    ("run-ovn-chassis", "/run/ovn-chassis"),
];

/// Where the agent stores the node's private key and certificate.
const CERTIFICATE_DIRECTORY: &str = "/run/ovn-chassis/tls";

/// The capabilities that `ovs-vswitchd` retains when it drops root, plus DAC_OVERRIDE for databases
/// and sockets left behind by daemons that ran as another user. SYS_MODULE is not needed, because
/// the kernel loads `openvswitch` and the tunnel modules on demand.
const VSWITCHD_CAPABILITIES: &[&str] = &[
    "DAC_OVERRIDE",
    "IPC_LOCK",
    "NET_ADMIN",
    "NET_BROADCAST",
    "NET_RAW",
    "SYS_NICE",
];
/// NET_ADMIN is for exchanging routes with the host, which OVN does since 25.03.
const OVN_CONTROLLER_CAPABILITIES: &[&str] = &["DAC_OVERRIDE", "NET_ADMIN"];
/// NET_ADMIN is for setting uplinks up, and NET_RAW for probing through them.
const AGENT_CAPABILITIES: &[&str] = &["DAC_OVERRIDE", "NET_ADMIN", "NET_RAW"];
/// Access to files and Unix sockets regardless of their owner.
const FILE_CAPABILITIES: &[&str] = &["DAC_OVERRIDE"];

/// Quantities by resource name.
type Requests = [(&'static str, &'static str); 2];
/// The memory covers a gateway with 300 routers. See "Daemon memory" in docs/measurements.md.
const OVSDB_SERVER_REQUESTS: Requests = [("cpu", "10m"), ("memory", "16Mi")];
const VSWITCHD_REQUESTS: Requests = [("cpu", "100m"), ("memory", "64Mi")];
const OVN_CONTROLLER_REQUESTS: Requests = [("cpu", "100m"), ("memory", "128Mi")];

/// The percentage of nodes that may be updated at once if `maxUnavailable` is unset.
const DEFAULT_MAX_UNAVAILABLE_PERCENT: usize = 5;

/// Builds `{chassis}-ovs`, which runs ovsdb-server, ovs-vswitchd and the agent.
///
/// The agent is a native sidecar, so it starts before the daemons and is terminated after them.
pub fn ovs_daemon_set(chassis: &OVNChassis, context: &RenderContext) -> DaemonSet {
    let pods = PodBuilder { chassis, context };
    let ovs = chassis.spec.ovs.clone().unwrap_or_default();
    let mut database = pods.daemon(
        "ovsdb-server",
        FILE_CAPABILITIES,
        ovs.resources.as_ref(),
        OVSDB_SERVER_REQUESTS,
    );
    if let Some(port) = ovs.local_port {
        push(
            &mut database["command"],
            json!(format!("--local-port={port}")),
        );
    }
    // The probe of ovs-vswitchd checks both daemons, which saves the kubelet one exec.
    database["startupProbe"] = Value::Null;
    database["readinessProbe"] = Value::Null;

    let mut switch = pods.daemon(
        "ovs-vswitchd",
        VSWITCHD_CAPABILITIES,
        ovs.resources.as_ref(),
        VSWITCHD_REQUESTS,
    );
    if chassis.spec.datapath_type == DatapathType::Netdev {
        // The userspace datapath opens /dev/net/tun and /dev/vfio, which requires privileges.
        switch["securityContext"] = json!({ "runAsUser": 0, "privileged": true });
    }
    for daemon in [&mut database, &mut switch] {
        // A socket is owned by the group of the process that creates it.
        daemon["securityContext"]["runAsGroup"] =
            json!(ovs.socket_group.unwrap_or(DEFAULT_SOCKET_GROUP));
    }
    pods.daemon_set(COMPONENT_OVS, Some(pods.agent()), &[database, switch], None)
}

/// Builds `{chassis}-ovn-controller`, which connects to the Southbound database and has no access
/// to the Kubernetes API.
pub fn ovn_controller_daemon_set(chassis: &OVNChassis, context: &RenderContext) -> DaemonSet {
    let pods = PodBuilder { chassis, context };
    let configured = chassis
        .spec
        .controller
        .as_ref()
        .and_then(|daemon| daemon.resources.as_ref());
    let mut container = pods.daemon(
        "ovn-controller",
        OVN_CONTROLLER_CAPABILITIES,
        configured,
        OVN_CONTROLLER_REQUESTS,
    );
    if chassis.spec.image.is_some() {
        push(&mut container["command"], json!("--allow-downgrade"));
    }
    let mut certificate = None;
    if chassis.spec.node_certificates.is_some() {
        push(
            &mut container["env"],
            variable("OVN_CHASSIS_CERTIFICATE_DIR", CERTIFICATE_DIRECTORY),
        );
    } else if let Some(secret) = &context.node_client_secret {
        push(
            &mut container["volumeMounts"],
            read_only("node-client-tls", "/etc/ovn-chassis/tls"),
        );
        // List the keys, so that a missing one fails the mount with a pod event. Otherwise a
        // replacement pod could become ready with an incomplete certificate.
        let items = ["tls.crt", "tls.key", "ca.crt"].map(|key| json!({ "key": key, "path": key }));
        let secret = json!({ "secretName": secret, "defaultMode": 0o400, "items": items });
        certificate = Some(json!({ "name": "node-client-tls", "secret": secret }));
    }
    pods.daemon_set(COMPONENT_OVN_CONTROLLER, None, &[container], certificate)
}

/// Returns the name of the Secret with the nodes' client certificate that a template mounts.
pub fn client_secret(template: &PodTemplateSpec) -> Option<String> {
    let mut volumes = template.spec.as_ref()?.volumes.iter().flatten();
    volumes.find_map(|volume| volume.secret.as_ref()?.secret_name.clone())
}

/// Returns how many of `nodes` nodes may be updated at once. The result is at least one.
pub fn max_unavailable(chassis: &OVNChassis, nodes: usize) -> usize {
    let max_unavailable = chassis
        .spec
        .update_strategy
        .as_ref()
        .and_then(|strategy| strategy.max_unavailable.as_ref());
    let percentage = match max_unavailable {
        Some(IntOrString::Int(number)) => return usize::try_from(*number).unwrap_or(1).max(1),
        Some(IntOrString::String(text)) => text
            .trim_end_matches('%')
            .parse()
            .unwrap_or(DEFAULT_MAX_UNAVAILABLE_PERCENT),
        None => DEFAULT_MAX_UNAVAILABLE_PERCENT,
    };
    (nodes * percentage / 100).max(1)
}

/// Renders the pods of one OVNChassis.
struct PodBuilder<'a> {
    chassis: &'a OVNChassis,
    context: &'a RenderContext,
}

impl PodBuilder<'_> {
    /// Builds a DaemonSet from its containers and an optional extra volume.
    fn daemon_set(
        &self,
        component: &str,
        agent: Option<Value>,
        daemons: &[Value],
        volume: Option<Value>,
    ) -> DaemonSet {
        let Self { chassis, context } = self;
        let key = ObjectKey::from_object(*chassis);
        let service_account = agent.is_some().then(|| key.resource_name("agent"));

        let mut init_containers = Vec::new();
        let mut volumes = Vec::new();
        if chassis.spec.image.is_none() {
            init_containers.push(self.version_reporter());
        }
        if self.custom_image().is_some() {
            init_containers.push(self.installer());
            volumes.push(json!({ "name": "binary", "emptyDir": {} }));
        }
        // A quota needs resources on every container, and so does the QoS class Guaranteed. Those
        // of a daemon add nothing to the pod's, because these containers exit before it starts.
        let main = daemons.last();
        for container in &mut init_containers {
            container["resources"] = json!(main.map(|daemon| &daemon["resources"]));
        }
        for (name, path) in self.host_directories() {
            let host_path = json!({ "path": path, "type": "DirectoryOrCreate" });
            volumes.push(json!({ "name": name, "hostPath": host_path }));
        }
        if let Some(agent) = agent {
            init_containers.push(agent);
            volumes.push(service_account_volume());
        }
        volumes.extend(volume);

        let main = main.map(|daemon| &daemon["name"]);
        let annotations = json!({ "kubectl.kubernetes.io/default-container": main });
        let pod = json!({
            "hostNetwork": true,
            // Use the node's resolver. Cluster DNS may depend on this datapath, and a node that
            // boots while the API server is down has no route to it.
            "dnsPolicy": "Default",
            "priorityClassName": "system-node-critical",
            "nodeSelector": { OWNER_LABEL: key.owner_label_value() },
            // Tolerate every taint, like other network plugins. A node is removed through its
            // label, which drains it first.
            "tolerations": [{ "operator": "Exists" }],
            "securityContext": { "seccompProfile": { "type": "RuntimeDefault" } },
            // The preStop hooks wait up to 300 s for gateway ports, and 40 s for their daemon.
            "terminationGracePeriodSeconds": 360,
            "serviceAccountName": service_account,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "restartPolicy": "Always",
            "imagePullSecrets": context.image.pull_secrets(),
            "initContainers": init_containers,
            "containers": daemons,
            "volumes": volumes,
        });

        let mut set: DaemonSet = manifest(json!({
            "metadata": metadata(chassis, key.resource_name(component), component),
            "spec": {
                "selector": { "matchLabels": selector_labels(chassis, component) },
                "updateStrategy": { "type": "OnDelete" },
                "template": {
                    "metadata": {
                        "labels": labels(chassis, component),
                        "annotations": annotations,
                    },
                    "spec": pod,
                },
            },
        }));
        if let Some(spec) = &mut set.spec {
            PodOptions::for_component(chassis, component).apply(&mut spec.template);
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

    /// Returns the image of the daemons, unless that is ours.
    fn custom_image(&self) -> Option<String> {
        let configured = self.chassis.spec.image.as_ref().map(ImageRef::reference);
        configured.or_else(|| self.context.central_image.clone())
    }

    fn daemon_image(&self) -> String {
        self.custom_image()
            .unwrap_or_else(|| self.context.image.reference.clone())
    }

    /// Builds the init container that tells the controller the OVN version of the image.
    fn version_reporter(&self) -> Value {
        let command = [
            "/bin/sh",
            "-c",
            "ovn-controller --version >/dev/termination-log",
        ];
        let mut container = self.container(VERSION_CONTAINER, &self.daemon_image(), &command);
        container["securityContext"]["readOnlyRootFilesystem"] = json!(true);
        container
    }

    /// Builds the init container that copies our binary into a volume for a custom image.
    fn installer(&self) -> Value {
        let command = ["ovn-chassis", "install", BINARY_DIRECTORY];
        let mut container = self.container("binary", &self.context.image.reference, &command);
        container["securityContext"]["readOnlyRootFilesystem"] = json!(true);
        container["volumeMounts"] = json!([{ "name": "binary", "mountPath": BINARY_DIRECTORY }]);
        container
    }

    fn container(&self, name: &str, image: &str, command: &[&str]) -> Value {
        json!({
            "name": name,
            "image": image,
            "imagePullPolicy": self.context.image.pull_policy,
            "command": command,
            // Run as root, which owns the run directories and sockets. Each container adds only the
            // capabilities that it needs.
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

    /// Returns the path of our binary inside the containers.
    fn binary(&self) -> &'static str {
        if self.custom_image().is_some() {
            "/opt/ovn-chassis/ovn-chassis"
        } else {
            "/usr/local/bin/ovn-chassis"
        }
    }

    /// Builds a container with the OVS and OVN tools, our binary and the host directories.
    fn host_container(&self, name: &str, command: &[&str], capabilities: &[&str]) -> Value {
        let mut container = self.container(name, &self.daemon_image(), command);
        let configured = self.chassis.spec.image.as_ref();
        if let Some(policy) = configured.and_then(|image| image.pull_policy) {
            container["imagePullPolicy"] = json!(policy);
        }
        container["securityContext"]["capabilities"]["add"] = json!(capabilities);

        let mounts = self
            .host_directories()
            .map(|(name, path)| json!({ "name": name, "mountPath": path }));
        let binary = self
            .custom_image()
            .map(|_| read_only("binary", BINARY_DIRECTORY));
        container["volumeMounts"] = binary.into_iter().chain(mounts).collect();

        container["env"] = json!([
            field_variable("NODE_NAME", "spec.nodeName"),
            field_variable("POD_NAME", "metadata.name"),
            field_variable("POD_NAMESPACE", "metadata.namespace"),
            field_variable("POD_UID", "metadata.uid"),
            field_variable("HOST_IP", "status.hostIP"),
            // OVS and OVN default to paths under /usr/local if they are built from source.
            variable("OVS_RUNDIR", "/run/openvswitch"),
            variable("OVN_RUNDIR", "/run/ovn"),
            variable("OVS_DBDIR", self.chassis.spec.database_directory()),
        ]);
        container
    }

    /// Builds a daemon's container. Our binary is PID 1 and runs the daemon as its child.
    fn daemon(
        &self,
        name: &str,
        capabilities: &[&str],
        configured: Option<&ResourceRequirements>,
        requests: Requests,
    ) -> Value {
        let start = [self.binary(), "hook", "start", OPERATOR_FLAG, name];
        let ready = [self.binary(), "hook", "ready", name];
        let pre_stop = [PRE_STOP_HOOK, OPERATOR_FLAG, name];
        let mut container = self.host_container(name, &start, capabilities);
        container["lifecycle"] = json!({ "preStop": { "exec": { "command": pre_stop } } });
        // Each probe costs an exec, so probe often while the pod starts and rarely later.
        let probe = |period: i32, failures: i32| {
            json!({
                "exec": { "command": ready }, "periodSeconds": period, "timeoutSeconds": 10,
                "failureThreshold": failures, "successThreshold": 1,
            })
        };
        // A failed startup probe would kill the container, and a migration may wait for days.
        container["startupProbe"] = probe(5, i32::MAX);
        // A node whose pod is not ready counts as down, and one that is overloaded for a minute
        // must not. The agent reports failures that need a faster reaction.
        container["readinessProbe"] = probe(60, 3);
        container["resources"] = json!(resources(configured, requests));
        container
    }

    fn agent(&self) -> Value {
        let command = [self.binary(), "agent", OPERATOR_FLAG];
        let mut agent = self.host_container("agent", &command, AGENT_CAPABILITIES);
        agent["restartPolicy"] = json!("Always");
        agent["securityContext"]["readOnlyRootFilesystem"] = json!(true);
        // Unlike the daemons, the agent has a known footprint. The CPU request is its share on a
        // busy node, where it must keep up with them to transfer connections.
        agent["resources"] = json!({
            "requests": { "cpu": "100m", "memory": "16Mi" },
            "limits": { "memory": "128Mi" },
        });
        // The path at which client libraries expect in-cluster credentials.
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

/// Returns the user's resources, with a default request for each one that they do not mention.
///
/// A container without a CPU request is starved on a busy node, and the other gateways consider a
/// daemon dead if it stalls for a few seconds.
fn resources(
    configured: Option<&ResourceRequirements>,
    defaults: Requests,
) -> ResourceRequirements {
    let mut resources = configured.cloned().unwrap_or_default();
    for (name, quantity) in defaults {
        let is_mentioned = [&resources.requests, &resources.limits]
            .into_iter()
            .flatten()
            .any(|quantities| quantities.contains_key(name));
        if !is_mentioned {
            let requests = resources.requests.get_or_insert_default();
            requests.insert(name.to_owned(), Quantity(quantity.to_owned()));
        }
    }
    resources
}

/// Builds the equivalent of the automounted ServiceAccount volume. Only the agent mounts it,
/// because the daemons need no API access.
fn service_account_volume() -> Value {
    let ca = json!({ "key": "ca.crt", "path": "ca.crt" });
    let namespace = json!({
        "path": "namespace",
        "fieldRef": { "apiVersion": "v1", "fieldPath": "metadata.namespace" },
    });
    let sources = json!([
        // The kubelet renews a token at 80% of its lifetime.
        { "serviceAccountToken": { "path": "token", "expirationSeconds": 3607 } },
        { "configMap": { "name": "kube-root-ca.crt", "items": [ca] } },
        { "downwardAPI": { "items": [namespace] } },
    ]);
    json!({ "name": "agent-access", "projected": { "defaultMode": 0o400, "sources": sources } })
}

fn field_variable(name: &str, path: &str) -> Value {
    json!({ "name": name, "valueFrom": { "fieldRef": { "apiVersion": "v1", "fieldPath": path } } })
}

fn push(list: &mut Value, item: Value) {
    if let Value::Array(list) = list {
        list.push(item);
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

    use ovn_chassis_controller::fixtures::chassis;
    use ovn_chassis_controller::resources::ControllerImage;

    use super::*;

    fn context() -> RenderContext {
        RenderContext {
            image: ControllerImage {
                reference: "registry.example/ovn-chassis:1".to_owned(),
                ..ControllerImage::default()
            },
            node_client_secret: Some("ovn-client".to_owned()),
            ..RenderContext::default()
        }
    }

    /// Renders the specs of both DaemonSets.
    fn render_specs(spec: Value, context: &RenderContext) -> [Value; 2] {
        let chassis = chassis(spec);
        [
            ovs_daemon_set(&chassis, context),
            ovn_controller_daemon_set(&chassis, context),
        ]
        .map(|set| json!(set.spec))
    }

    /// Renders the containers of both DaemonSets, by name.
    fn containers(spec: Value, context: &RenderContext) -> BTreeMap<String, Value> {
        let pods = render_specs(spec, context).map(|mut set| set["template"]["spec"].take());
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
    fn limits_concurrent_updates() {
        for (strategy, nodes, expected) in [
            (json!({}), 1, 1),
            (json!({}), 39, 1),
            (json!({}), 2500, 125),
            (json!({"maxUnavailable": 3}), 100, 3),
            (json!({"maxUnavailable": "20%"}), 100, 20),
        ] {
            let chassis = chassis(json!({ "updateStrategy": strategy }));
            assert_eq!(max_unavailable(&chassis, nodes), expected, "{strategy}");
        }
    }

    #[test]
    fn tolerates_every_taint() {
        let configured = json!({
            "tolerations": [{"key": "dedicated", "operator": "Exists", "effect": "NoSchedule"}],
        });
        for set in render_specs(configured, &context()) {
            assert_eq!(
                set["template"]["spec"]["tolerations"],
                json!([{"operator": "Exists"}])
            );
        }
    }

    #[test]
    fn custom_image_gets_installer() {
        let image = json!({"image": {"repository": "registry.example/ovn", "tag": "24.03"}});
        for set in render_specs(image.clone(), &context()) {
            assert_eq!(
                set["template"]["spec"]["initContainers"][0]["name"], "binary",
                "the agent needs it, too"
            );
        }
        let all = containers(image, &context());
        assert_eq!(all.len(), 5);
        for (name, container) in all {
            let expected = match name.as_str() {
                "binary" => ["registry.example/ovn-chassis:1", "ovn-chassis"],
                _ => ["registry.example/ovn:24.03", "/opt/ovn-chassis/ovn-chassis"],
            };
            assert_eq!(
                [&container["image"], &container["command"][0]],
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn central_image_is_only_a_default() {
        let context = RenderContext {
            central_image: Some("central:1".to_owned()),
            ..context()
        };
        let following = containers(json!({}), &context);
        assert_eq!(following["binary"]["image"], context.image.reference);
        for name in ["ovn-version", "agent", "ovs-vswitchd", "ovn-controller"] {
            assert_eq!(following[name]["image"], "central:1", "{name}");
        }
        assert!(
            !following["ovn-controller"]
                .to_string()
                .contains("--allow-downgrade")
        );

        let configured = containers(
            json!({"image": {"repository": "own", "tag": "1"}}),
            &context,
        );
        assert_eq!(configured["ovn-controller"]["image"], "own:1");
        assert_eq!(
            configured["ovn-controller"]["command"][5],
            "--allow-downgrade"
        );
        assert!(!configured.contains_key("ovn-version"));
    }

    #[test]
    fn defaults_requests() {
        fn render(resources: Value) -> [Value; 3] {
            let daemon = json!({"resources": resources});
            let all = containers(json!({"ovs": daemon, "controller": daemon}), &context());
            ["ovsdb-server", "ovs-vswitchd", "ovn-controller"]
                .map(|name| all[name]["resources"].clone())
        }

        let memory = json!({"memory": "1Gi"});
        let expected =
            ["10m", "100m", "100m"].map(|cpu| json!({"limits": memory, "requests": {"cpu": cpu}}));
        assert_eq!(render(json!({"limits": memory})), expected);

        let cpu = json!({"cpu": "2"});
        let expected = ["16Mi", "64Mi", "128Mi"]
            .map(|size| json!({"limits": cpu, "requests": {"memory": size}}));
        assert_eq!(render(json!({"limits": cpu})), expected);

        for configured in [
            json!({"requests": {"cpu": "0", "memory": "0"}}),
            json!({"limits": {"cpu": "2", "memory": "1Gi"}}),
        ] {
            assert_eq!(
                render(configured.clone()),
                [configured.clone(), configured.clone(), configured]
            );
        }
    }

    #[test]
    fn sets_socket_group() {
        let configured = json!({"ovs": {"socketGroup": 7}, "datapathType": "netdev"});
        for (spec, group) in [(json!({}), 42424), (configured, 7)] {
            let is_userspace = group == 7;
            let all = containers(spec, &context());
            let [database, switch] =
                ["ovsdb-server", "ovs-vswitchd"].map(|name| &all[name]["securityContext"]);
            assert_eq!([&database["runAsGroup"], &switch["runAsGroup"]], [group; 2]);
            // The API server rejects `privileged` with `allowPrivilegeEscalation: false`.
            assert_eq!(switch["privileged"], is_userspace);
            assert_eq!(switch["allowPrivilegeEscalation"].is_null(), is_userspace);
        }
    }

    #[test]
    fn api_server_override_is_agent_only() {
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
