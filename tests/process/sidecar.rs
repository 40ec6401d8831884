//! The agent beside real daemons that somebody else has started, and mistakes in that setup.

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::daemon::{Daemon, DaemonCommand};
use test_support::kube_api::{
    DAEMON_SET, NODE as NODE_KIND, OVN_CHASSIS, ROLE, ROLE_BINDING, SECRET, format_condition,
};
use test_support::sidecar::{pod_name, read_example};
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, GATEWAY_LABEL, World};
use test_support::{poll_until, poll_until_true, repository_root};

use crate::cli::assert_command;
use crate::docs_examples::{adapt_block, prepare_home, read_code_blocks, run_script};
use crate::gateways::{has_gateway_flag, patch_spec, wait_for_message};

pub const NODE: &str = "node-a";
pub const ID: &str = "their-id";
const ZONES: &str = "availability-zones=nova";

/// One gateway whose daemons run before ovn-chassis is installed.
pub struct Cloud {
    pub vswitchd: Daemon,
    pub pod: Value,
    pub world: World,
}

impl Cloud {
    pub fn new() -> Self {
        Self::with_topology(Topology::default())
    }

    /// For a test that binds ports by hand.
    pub fn without_northd() -> Self {
        Self::with_topology(Topology::default().without_northd())
    }

    fn with_topology(topology: Topology) -> Self {
        let mut world = World::with_guide_names(topology);
        world.keep_pods();
        world.add_node(NODE, true, true);
        let pod = world.ensure_pod(NODE);

        let node = world.nodes.get_mut(NODE).unwrap();
        let options = format!("{ZONES},enable-chassis-as-gw");
        node.set_external_ids(&[("system-id", ID), ("ovn-cms-options", &options)]);
        let vswitchd = node.start_vswitchd();
        node.start_ovn_controller(&world.central);
        poll_until_true("the chassis to register", DEFAULT_TIMEOUT, || {
            world.central.chassis_names() == [ID]
        });
        Self {
            vswitchd,
            pod,
            world,
        }
    }

    /// Starts the controller, with an OVNChassis that selects the pods with this `app` label.
    pub fn install(&mut self, app: &str) {
        self.world.create_chassis(selecting(app));
        self.world.start_controller(&[], &[]);
    }

    pub fn start_agent(&mut self) {
        self.world.start_agent(NODE);
    }

    pub fn pre_stop(&self, daemon: &str) -> DaemonCommand {
        self.world.pre_stop(NODE, daemon)
    }

    /// Acts as the kubelet.
    pub fn delete_pod(&mut self) {
        let daemons = ["ovn-controller", "ovs-vswitchd", "ovsdb-server"];
        for mut hook in daemons.map(|daemon| self.pre_stop(daemon).start()) {
            assert!(hook.wait(DEFAULT_TIMEOUT).success(), "{}", hook.log());
        }
        let node = self.world.node_mut(NODE);
        let controller = node.ovn_controller.as_mut().unwrap();
        for daemon in [controller, &mut self.vswitchd, &mut node.database] {
            assert!(daemon.wait(DEFAULT_TIMEOUT).success());
        }
        node.agent = None;
        self.world.force_delete_pod(&pod_name(NODE));
    }

    /// Returns everything in the node's database that somebody else has configured.
    fn configuration(&self) -> String {
        let node = self.world.node(NODE);
        let columns = "--columns=external_ids,other_config,bridges";
        node.vsctl(&[columns, "list", "open", "--", "list-br"])
    }

    #[track_caller]
    pub fn wait_node_condition(&self, type_: &str, fragments: &[&str]) {
        poll_until(&format!("{type_} {fragments:?}"), DEFAULT_TIMEOUT, || {
            let node = self.world.chassis_node(NODE).unwrap_or_default();
            let text = format_condition(&node, type_);
            let is_found = fragments.iter().all(|fragment| text.contains(fragment));
            is_found.then_some(()).ok_or(text)
        });
    }
}

pub fn selecting(app: &str) -> Value {
    json!({"externalPods": {"selector": {"matchLabels": {"app": app}}}})
}

fn apply(world: &World, manifest: &str) {
    let path = world.dir.join("manifest.yaml");
    std::fs::write(&path, manifest).unwrap();
    let arguments = ["apply", "-f", path.to_str().unwrap()];
    world.control_plane.kubectl(&arguments).unwrap();
}

#[test]
fn drains_with_minimal_permissions() {
    let mut cloud = Cloud::new();
    let world = &cloud.world;
    let binding = "ovn-chassis-client-certificate";
    world.kube.delete(ROLE_BINDING, &world.namespace, binding);
    cloud.world.seed_gateway_ports("lr0", 2, &[(ID, 5)]);
    poll_until_true("ovn-controller to create br-int", DEFAULT_TIMEOUT, || {
        cloud.configuration().contains("br-int")
    });
    let before = cloud.configuration();
    cloud.install("chassis");
    cloud.start_agent();

    let world = &cloud.world;
    world.wait_condition("CentralReady", "False", "ClientSecretReadError");
    apply(
        world,
        &read_example("secret-rbac.yaml").replace("[ovn-client]", "[central-client]"),
    );
    world.wait_gateway(NODE);
    world.wait_condition("Ready", "True", "AllReady");
    assert_eq!(world.recorded_system_id(NODE), ID);
    assert_eq!(cloud.configuration(), before);
    assert_command(world, "status", 0, &["1 of 1 nodes ready"]);

    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    world.wait_job("apply", NODE, "Complete");
    world.wait_job("evacuate", NODE, "Complete");
    assert!(world.central.gateway_rows().is_empty());
    assert_eq!(world.node(NODE).external_id("ovn-cms-options"), ZONES);

    world.label(NODE, &[(CHASSIS_LABEL, None)]);
    wait_for_message(world, NODE, &["have not been deleted", &pod_name(NODE)]);
    cloud.world.controllers[0].pause();
    cloud.delete_pod();
    let world = &cloud.world;
    assert_eq!(
        world.central.chassis_names(),
        [ID],
        "the hook keeps the row"
    );
    world.controllers[0].resume();
    world.wait_job("chassis-del", NODE, "Complete");
    assert!(world.central.chassis_names().is_empty());

    for kind in [DAEMON_SET, SECRET] {
        let ours = "app.kubernetes.io/managed-by=ovn-chassis-controller";
        assert_eq!(
            world.kube.list(kind, &world.namespace, ours),
            [] as [Value; 0]
        );
    }
}

#[test]
fn chassis_that_needs_the_operator_says_so() {
    let mut world = World::new("no-operator", Topology::default().without_northd());
    world.create_chassis(json!({"externalPods": null}));
    world.create_node_object(NODE, true, false);
    world.start_controller(&[], &[]);

    let fragments = [
        "helm upgrade ovn-chassis CHART --version ",
        "-n ovn-chassis-system",
        "operator.enabled=true",
        "recreate it with spec.externalPods",
    ];
    world.wait_condition_message("SpecAccepted", "False", "OperatorDisabled", &fragments);
    assert_command(&world, "status", 1, &fragments);
    assert_eq!(world.owner_label(NODE), None);
}

#[test]
fn wrong_selector_deletes_no_live_chassis() {
    let mut cloud = Cloud::new();
    cloud.install("typo");
    cloud.start_agent();
    let world = &cloud.world;
    world.wait_condition_message("NodesReady", "False", "PodsNotSelected", &["app=typo"]);
    assert_command(world, &format!("drain {NODE}"), 3, &["app=typo"]);
    assert_command(world, &format!("drain {NODE} --dry-run"), 0, &["app=typo"]);

    let row = world.central.sbctl(&["get", "chassis", ID, "_uuid"]);
    world.label(NODE, &[(GATEWAY_LABEL, None), (CHASSIS_LABEL, None)]);
    wait_for_message(world, NODE, &["app=typo", "force-drain=true"]);
    world.wait_reconciled();
    assert_eq!(world.central.sbctl(&["get", "chassis", ID, "_uuid"]), row);

    patch_spec(world, selecting("chassis"));
    wait_for_message(world, NODE, &["have not been deleted", &pod_name(NODE)]);
    patch_spec(world, selecting("another-typo"));
    wait_for_message(world, NODE, &["app=another-typo"]);
    cloud.delete_pod();

    let world = &cloud.world;
    let annotation = "ovn.openstack.c5c3.io/force-drain";
    let patch = json!({"metadata": {"annotations": {annotation: "true"}}});
    world.kube.merge(NODE_KIND, "", NODE, patch);
    world.wait_removed(NODE);
    assert!(world.central.chassis_names().is_empty());
    let node = world.kube.get(NODE_KIND, "", NODE).unwrap();
    assert_eq!(node["metadata"]["annotations"][annotation], Value::Null);
}

#[test]
fn mistakes_on_the_node_are_explained() {
    let mut cloud = Cloud::new();
    cloud.install("chassis");
    let set = |cloud: &Cloud, setting: &str| {
        let node = cloud.world.node(NODE);
        node.vsctl(&["set", "open", ".", &format!("external_ids:{setting}")]);
    };

    let socket = cloud.world.node(NODE).ovs_rundir.join("db.sock");
    let hidden = socket.with_extension("hidden");
    set(&cloud, r#"system-id="""#);
    std::fs::rename(&socket, &hidden).unwrap();
    cloud.start_agent();
    let fragments = ["db.sock", "mounts its run directory"];
    cloud
        .world
        .wait_condition_message("OVSReady", "False", "", &fragments);

    std::fs::rename(&hidden, &socket).unwrap();
    let fragments = ["set external_ids:system-id"];
    cloud
        .world
        .wait_condition_message("NodesReady", "False", "InvalidSystemID", &fragments);
    assert_eq!(cloud.world.node(NODE).system_id(), "");
    set(&cloud, &format!("system-id={ID}"));
    cloud.world.wait_gateway(NODE);

    // An init container runs before the sidecar does.
    cloud.world.node_mut(NODE).agent = None;
    set(&cloud, &format!("ovn-cms-options=\"{ZONES}\""));
    cloud.start_agent();
    cloud.wait_node_condition("ChecksPassed", &["False", "If an init script writes"]);
    assert!(has_gateway_flag(&cloud.world, NODE));

    set(&cloud, "system-id=other");
    cloud.wait_node_condition("Applied", &["False", "from their-id to other"]);
    for command in ["drain", "park"] {
        assert_command(
            &cloud.world,
            &format!("{command} {NODE}"),
            3,
            &["system-id"],
        );
    }
    cloud.world.label(NODE, &[(GATEWAY_LABEL, None)]);
    wait_for_message(&cloud.world, NODE, &["cannot be moved", "force-drain=true"]);
}

#[test]
fn examples_are_valid() {
    let world = World::with_guide_names(Topology::default().without_northd());
    for example in ["sidecar", "sidecar-openstack-helm"] {
        let directory = repository_root().join("manifests").join(example);
        let arguments = ["apply", "--dry-run=server", "-o", "name", "-f"];
        let arguments = [&arguments[..], &[directory.to_str().unwrap()]].concat();
        let created = world.control_plane.kubectl(&arguments).unwrap();
        assert!(
            created.contains(&OVN_CHASSIS.kind.to_lowercase()),
            "{created}"
        );
    }
}

#[test]
fn documented_commands_run() {
    let mut world = World::with_guide_names(Topology::default().without_northd());
    world.control_plane.discard_on_drop = true;
    prepare_home(&world);
    world.create_node_object(NODE, false, false);
    world
        .kube
        .delete(ROLE, &world.namespace, "ovn-chassis-job-log");
    for file in ["tls.crt", "tls.key", "node.crt", "node.key", "ca.crt"] {
        std::fs::write(world.dir.join(file), "").unwrap();
    }

    for (page, language) in [("README.md", "bash"), ("docs/sidecar.md", "sh")] {
        let blocks = read_code_blocks(page, language);
        run_script(&world, &adapt_block(&blocks.concat(), &[])).unwrap();
        // A reader follows only one of the two.
        let secrets = "kubectl delete secret ovn-client ovn-node-client -n openstack";
        run_script(&world, secrets).unwrap();
    }
    assert!(world.chassis_object()["spec"]["externalPods"].is_object());

    let role = "kubectl get role -n openstack ovn-chassis-job-log --ignore-not-found";
    assert_eq!(
        run_script(&world, role).unwrap(),
        "",
        "this right is optional"
    );

    // The page shows the same agent as the example that runs on real nodes.
    let example: Value = serde_saphyr::from_str(&read_example("daemonset.yaml")).unwrap();
    let pod = &example["spec"]["template"]["spec"];
    let snippets = read_code_blocks("docs/sidecar.md", "yaml");
    let [with_agent, with_hooks]: [Value; 2] =
        [0, 1].map(|index| serde_saphyr::from_str(&snippets[index]).unwrap());
    assert_eq!(with_agent["priorityClassName"], pod["priorityClassName"]);

    // Only the resources differ: these must leave a user's Guaranteed pod in that class.
    for (index, snippet) in [with_agent, with_hooks].iter().enumerate() {
        let mut container = pod["initContainers"][index].clone();
        container["resources"] = json!({"limits": {"cpu": "500m", "memory": "128Mi"}});
        assert_eq!(snippet["initContainers"][0], container);
    }
}
