//! A node whose agent and daemons run as in the operator's pods.

use serde_json::json;
use test_support::central::Topology;
use test_support::daemon::{Daemon, DaemonCommand};
use test_support::kube_api::{ROLE_BINDING, SERVICE_ACCOUNT};
use test_support::namespaces::UNSHARE;
use test_support::timers::VERIFICATION_PERIOD;
use test_support::world::World;

use crate::fixture::{DUMMY_DATAPATH, Fixture, NODE};

/// A node with an empty database, without an agent or an OVNChassisNode.
pub fn empty_node(test: &str) -> Fixture {
    create(test, Topology::default().without_northd())
}

/// A node whose agent is running and has applied the initial spec.
pub fn applied_node(test: &str) -> Fixture {
    empty_node(test).apply("id-a")
}

/// Like [`applied_node`], for a test that needs the logical flows of `ovn-northd`.
pub fn applied_node_with(test: &str, topology: Topology) -> Fixture {
    let mut fixture = create(test, topology);
    // A real ovn-controller shows some symptoms only after timers of its own.
    fixture.world.use_default_timer(VERIFICATION_PERIOD);
    fixture.apply("id-a")
}

fn create(test: &str, topology: Topology) -> Fixture {
    let mut world = World::with_operator(test, topology);
    grant_permissions(&world);
    world.add_node(NODE, true, false);

    let initial_spec = json!({
        "ovnRemote": world.central.southbound.addresses(),
        "remoteProbeIntervalMs": 60000,
    });
    Fixture {
        world,
        initial_spec,
    }
}

/// Creates the agent's ServiceAccount and its RoleBinding, as the operator would.
fn grant_permissions(world: &World) {
    let name = format!("{}-agent", world.chassis);
    let namespace = &world.namespace;
    let service_account = json!({"metadata": {"name": name}});
    world
        .kube
        .create(SERVICE_ACCOUNT, namespace, service_account);

    let binding = json!({
        "metadata": {"name": name},
        "roleRef": {
            "apiGroup": "rbac.authorization.k8s.io",
            "kind": "ClusterRole",
            "name": "ovn-chassis-agent",
        },
        "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": namespace}],
    });
    world.kube.create(ROLE_BINDING, namespace, binding);
}

/// A pod of the operator, which is a UID and the processes that run with it.
pub struct Pod<'a> {
    fixture: &'a Fixture,
    uid: &'a str,
}

impl Fixture {
    pub fn pod<'a>(&'a self, uid: &'a str) -> Pod<'a> {
        Pod { fixture: self, uid }
    }

    /// The UID of the pod that holds the node lock.
    pub fn pod_uid(&self) -> String {
        std::fs::read_to_string(self.world.node(NODE).run_dir.join("ovs.holder"))
            .unwrap()
            .trim()
            .to_owned()
    }
}

impl Pod<'_> {
    fn hook(&self, wrapper: &[&str], name: &str, daemon: &str) -> DaemonCommand {
        self.fixture
            .hook(&format!("{name}-{daemon}"), wrapper)
            .args([name, "--operator", daemon])
            .env("POD_UID", self.uid)
            .path_env("OVS_DBDIR", &self.fixture.world.node(NODE).dir)
    }

    pub fn start_database(&self) -> Daemon {
        self.hook(&["env"], "start", "ovsdb-server").start()
    }

    /// Starts the entrypoint as PID 1, because only then does it preserve tunnels.
    pub fn start_vswitchd(&self) -> Daemon {
        self.hook(&UNSHARE, "start", "ovs-vswitchd")
            .arg("--")
            .args(DUMMY_DATAPATH)
            .start()
    }

    pub fn start_ovn_controller(&self) -> Daemon {
        let world = &self.fixture.world;
        self.hook(&["env"], "start", "ovn-controller")
            .arg("--")
            .args(world.central.client.ovs_arguments())
            .timers(&world.timers)
            .start()
    }

    pub fn start_pre_stop(&self, daemon: &str) -> Daemon {
        self.hook(&["env"], "pre-stop", daemon).start()
    }
}
