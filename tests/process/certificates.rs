//! A certificate for each node: a real cert-manager signs it, and real databases judge what it opens.
use std::process::Command;
use std::time::Duration;

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use serde_json::{Value, json};

use crate::host_options::annotate_hostname;
use test_support::central::Shape;
use test_support::control_plane::base64;
use test_support::daemon::{Daemon, Program, run};
use test_support::kube_api::{self, Kind, OVN_CHASSIS_NODE, SECRET};
use test_support::node::SimNode;
use test_support::pki::{CertificateAuthority, TlsFiles};
use test_support::world::{CHASSIS_LABEL, SOON, World};
use test_support::{binaries, scratch, until};

const ISSUER: Kind = Kind {
    api_version: "cert-manager.io/v1",
    kind: "Issuer",
    plural: "issuers",
    namespaced: true,
};
const REQUEST: Kind = Kind {
    api_version: "cert-manager.io/v1",
    kind: "CertificateRequest",
    plural: "certificaterequests",
    namespaced: true,
};

/// Databases as docs/security.md wants them, and an OVNChassis whose nodes have certificates of their own.
struct Scene {
    world: World,
    /// Signs the nodes' certificates.
    authority: CertificateAuthority,
    /// Of the Southbound's connection with the role.
    port: u16,
    cert_manager: Option<Daemon>,
}

impl Scene {
    fn new(test: &str, nodes: &[&str]) -> Self {
        let world = World::new(test, Shape::default());
        let port = scratch::free_port();
        let mut scene = Self {
            world,
            authority: CertificateAuthority::new("nodes"),
            port,
            cert_manager: None,
        };
        scene.let_nodes_in();
        let role = format!("pssl:{port}:127.0.0.1");
        scene
            .world
            .central
            .sbctl(&["set-connection", "role=ovn-controller", &role]);
        let world = &mut scene.world;
        world.create_chassis(json!({
            "centralRef": {"name": "central", "southboundForNodes": format!("ssl:127.0.0.1:{port}")},
            "nodeCertificates": {"issuerRef": {"name": "nodes"}},
        }));
        for node in nodes {
            world.add_node(node, true, false);
        }
        world.start_controller(&[], &[]);
        for node in nodes {
            world.start_agent(node);
            world.wait_applied(node);
        }
        scene
    }

    /// The Southbound trusts the nodes' authority as well, the Northbound does not.
    fn let_nodes_in(&mut self) {
        let trusted = self.world.folder.join("southbound-ca.crt");
        std::fs::write(
            &trusted,
            format!(
                "{}{}",
                self.world.central.authority.certificate, self.authority.certificate
            ),
        )
        .unwrap();
        for member in &mut self.world.central.southbound.members {
            member.daemon.kill();
            let arguments = &mut member.daemon.program.arguments;
            arguments.retain(|argument| {
                !argument.starts_with("--ca-cert=") && !argument.starts_with("--remote=db:")
            });
            arguments.push(format!("--ca-cert={}", trusted.display()));
            arguments.push("--remote=db:OVN_Southbound,SB_Global,connections".to_owned());
            member.daemon.start_again();
        }
        until("the Southbound to serve", SOON, || {
            self.world.central.try_sbctl(&["show"])
        });
    }

    fn install_cert_manager(&mut self) {
        let (program, plane) = (binaries::cert_manager(), &self.world.lane);
        let crds = program.with_file_name("crds").display().to_string();
        plane
            .kubectl(&["apply", "--server-side", "-f", &crds])
            .expect("the API server takes cert-manager's CRDs");
        plane
            .kubectl(&[
                "wait",
                "--for=condition=established",
                "crd",
                "--all",
                "--timeout=30s",
            ])
            .expect("established");
        let daemon = Program::new("cert-manager", program, self.world.folder.path())
            .env("KUBECONFIG", plane.admin_kubeconfig.display().to_string())
            .start();
        self.cert_manager = Some(daemon);
    }

    /// The Issuer `nodes`, with the authority that the scene has now.
    fn write_issuer(&self) {
        let (kube, namespace) = (&self.world.kube, &self.world.namespace);
        let [certificate, key] = [self.authority.certificate.clone(), self.authority.key()]
            .map(|pem| base64(pem.as_bytes()));
        let data = json!({"tls.crt": certificate, "tls.key": key});
        if kube.get(SECRET, namespace, "nodes-ca").is_some() {
            kube.merge(SECRET, namespace, "nodes-ca", json!({ "data": data }));
            return;
        }
        kube.create(
            SECRET,
            namespace,
            json!({"metadata": {"name": "nodes-ca"}, "type": "Opaque", "data": data}),
        );
        kube.create(
            ISSUER,
            namespace,
            json!({"metadata": {"name": "nodes"}, "spec": {"ca": {"secretName": "nodes-ca"}}}),
        );
    }

    fn condition(&self, node: &str) -> String {
        kube_api::show_condition(
            &self.world.chassis_node(node).unwrap_or_default(),
            "CertificateReady",
        )
    }

    #[track_caller]
    fn wait_certificate(&self, node: &str) {
        until(&format!("{node} to have a certificate"), SOON, || {
            let (shown, record) = (
                self.condition(node),
                self.world.record(node).unwrap_or_default(),
            );
            if shown.starts_with("CertificateReady=True") {
                Ok(())
            } else {
                Err(format!("{shown}; {record}"))
            }
        });
    }

    /// Waits until the controller says why a node has no certificate.
    #[track_caller]
    fn wait_said(&self, node: &str, words: &str) {
        until(&format!("{node} to say {words:?}"), SOON, || {
            let record = self.world.record(node).unwrap_or_default();
            let said = record["message"].as_str().unwrap_or_default();
            if record["reason"] == "CertificateNotSigned" && said.contains(words) {
                Ok(())
            } else {
                Err(record.to_string())
            }
        });
    }

    #[track_caller]
    fn wait_registered(&self, id: &str) {
        until(&format!("{id} to register"), SOON, || {
            let names = self.world.central.chassis_names();
            if names.iter().any(|name| name == id) {
                Ok(())
            } else {
                Err(format!("{names:?}"))
            }
        });
    }

    /// ovn-sbctl on the nodes' connection, with somebody's certificate.
    fn sbctl_as(&self, who: &TlsFiles, arguments: &[&str]) -> Result<String, String> {
        let mut tool = Command::new("ovn-sbctl");
        tool.arg(format!("--db=ssl:127.0.0.1:{}", self.port))
            .args(who.ovs_arguments())
            .arg("--timeout=5")
            .args(arguments);
        run(&mut tool, Duration::from_secs(7))
    }

    /// The chassis that has a port, by its system-id.
    fn holder(&self, port: &str) -> String {
        let (central, port) = (&self.world.central, format!("logical_port={port}"));
        let chassis = central
            .sbctl(&[
                "--bare",
                "--no-headings",
                "--columns=chassis",
                "find",
                "port_binding",
                &port,
            ])
            .trim()
            .to_owned();
        if chassis.is_empty() {
            chassis
        } else {
            central.sbctl(&["get", "chassis", &chassis, "name"])
        }
    }

    #[track_caller]
    fn wait_holder(&self, port: &str, id: &str) {
        until(&format!("{id} to have {port}"), SOON, || {
            let holder = self.holder(port);
            if holder.trim().trim_matches('"') == id {
                Ok(())
            } else {
                Err(format!("{holder:?} has it"))
            }
        });
    }
}

/// The container of ovn-controller, as the DaemonSet starts it.
fn start_ovn_controller(node: &SimNode) -> Daemon {
    let path = |path: &std::path::Path| path.display().to_string();
    Program::new("ovn-controller", binaries::ovn_chassis(), &node.folder)
        .args(["hook", "start", "ovn-controller"])
        .env("POD_UID", &node.pod_uid)
        .env("OVS_RUNDIR", path(&node.ovs_rundir))
        .env("OVN_RUNDIR", path(&node.ovn_rundir))
        .env("OVS_DBDIR", path(&node.folder))
        .env("OVN_CHASSIS_RUN_DIR", path(&node.run_dir))
        .env(
            "OVN_CHASSIS_CERTIFICATE_DIR",
            path(&node.run_dir.join("tls")),
        )
        .start()
}

#[track_caller]
fn refused(what: &str, answer: Result<String, String>, words: &str) {
    let said = answer.expect_err(what);
    assert!(said.contains(words), "{what}: {said}");
}

#[test]
fn a_node_registers_with_a_key_of_its_own_that_opens_nothing_but_its_own_rows() {
    let [a, b] = ["own-a", "own-b"];
    let mut scene = Scene::new("own", &[a, b]);
    let [id_a, id_b] = [a, b].map(|node| scene.world.recorded_system_id(node));
    let _switch = scene.world.node(a).start_vswitchd();
    let controllers = [a, b].map(|node| start_ovn_controller(scene.world.node(node)));
    until("the first start to wait for its certificate", SOON, || {
        let log = controllers[0].log();
        if log.contains("waiting for this node's own certificate") {
            Ok(())
        } else {
            Err(log)
        }
    });
    assert!(
        scene.condition(a).contains("WaitingForCertificate"),
        "{}",
        scene.condition(a)
    );
    assert!(scene.world.central.chassis_names().is_empty());
    scene.install_cert_manager();
    scene.write_issuer();
    for (node, id) in [(a, &id_a), (b, &id_b)] {
        scene.wait_certificate(node);
        scene.wait_registered(id);
    }

    // It works: a virtual machine's port and a gateway port.
    let world = &scene.world;
    world
        .central
        .nbctl(&["ls-add", "ls0", "--", "lsp-add", "ls0", "vm0"]);
    let port = [
        "--may-exist",
        "add-port",
        "br-int",
        "vm0",
        "--",
        "set",
        "interface",
        "vm0",
        "external_ids:iface-id=vm0",
    ];
    until("br-int to take a port", SOON, || {
        world.node(a).try_vsctl(&port)
    });
    scene.wait_holder("vm0", &id_a);
    world.seed_gateway_ports("lr0", 1, &[(&id_a, 1)]);
    scene.wait_holder("cr-lr0-p0", &id_a);

    // What the key of another node opens, and the administrator's on the same connection.
    let stolen = world.node(b).own_certificate();
    let change = |id: &str| scene.sbctl_as(&stolen, &["set", "chassis", id, "other_config:test=1"]);
    change(&id_b).expect("a node may change its own row");
    refused("another node's row is changed", change(&id_a), "RBAC rules");
    let delete = |who: &TlsFiles| scene.sbctl_as(who, &["chassis-del", &id_a]);
    refused(
        "another node's row is deleted",
        delete(&stolen),
        "prohibit row deletion",
    );
    refused(
        "the administrator deletes it on the nodes' connection",
        delete(&world.central.client),
        "prohibit row deletion",
    );
    let northbound = |who: &TlsFiles| {
        let mut tool = Command::new("ovn-nbctl");
        tool.arg(format!("--db={}", world.central.northbound.addresses()))
            .args(who.ovs_arguments());
        run(
            tool.args(["--timeout=5", "ls-list"]),
            Duration::from_secs(7),
        )
    };
    northbound(&world.central.client).expect("the administrator reads the Northbound");
    northbound(&stolen).expect_err("a node reads the Northbound");

    // Neither the key nor the Secret of the central is where others could read them.
    let object = world.chassis_node(a).unwrap().to_string();
    assert!(
        object.contains("BEGIN CERTIFICATE") && !object.contains("PRIVATE KEY"),
        "{object}"
    );
    let set = format!("{}-ovn-controller", world.chassis);
    let set = world
        .kube
        .get(kube_api::DAEMON_SET, &world.namespace, &set)
        .unwrap();
    assert!(
        !set["spec"]["template"].to_string().contains("secretName"),
        "{set}"
    );
}

#[test]
fn a_node_leaves_and_gets_its_role_back_with_its_own_certificate() {
    let node = "back-a";
    let mut scene = Scene::new("back", &[node]);
    let id = scene.world.recorded_system_id(node);
    scene.install_cert_manager();
    scene.write_issuer();
    let mut controller = start_ovn_controller(scene.world.node(node));
    scene.wait_registered(&id);
    let key = || std::fs::read_to_string(scene.world.node(node).own_certificate().key).unwrap();
    let before = key();
    // No kubelet ends it here once the node leaves.
    controller.terminate(SOON);
    scene.world.label(node, &[(CHASSIS_LABEL, None)]);
    scene.world.wait_forgotten(node);
    assert!(
        scene.world.central.chassis_names().is_empty(),
        "the controller deletes rows on a connection without the role"
    );

    scene.world.label(node, &[(CHASSIS_LABEL, Some("true"))]);
    scene.world.wait_applied(node);
    controller.start_again();
    scene.wait_registered(&id);
    scene.wait_certificate(node);
    assert_eq!(
        key(),
        before,
        "a certificate that is good for long is used again"
    );
}

#[test]
fn a_node_waits_for_an_issuer_that_is_away_and_says_for_which() {
    let node = "away-a";
    let mut scene = Scene::new("away", &[node]);
    // Another test may have installed it on this API server.
    let crd = [
        "delete",
        "crd",
        "certificaterequests.cert-manager.io",
        "--ignore-not-found",
    ];
    scene
        .world
        .lane
        .kubectl(&crd)
        .expect("kubectl deletes a CRD");
    scene.wait_said(node, "cert-manager is not installed");
    scene.install_cert_manager();
    scene.wait_said(node, "Issuer.cert-manager.io/nodes");
    let request = || scene.world.kube.list(REQUEST, &scene.world.namespace, "");
    let first = request()[0]["metadata"]["uid"].clone();
    assert!(scene.world.controllers[0].is_running());
    scene.write_issuer();
    scene.wait_certificate(node);
    let all = request();
    assert!(
        all.len() == 1 && all[0]["metadata"]["uid"] == first,
        "one request was enough: {all:?}"
    );
    until("the node to be as desired", SOON, || {
        let record = scene.world.record(node).unwrap_or_default();
        if record["reason"] == "UpToDate" {
            Ok(())
        } else {
            Err(record.to_string())
        }
    });
}

#[test]
fn an_agent_gets_no_certificate_for_another_nodes_id() {
    let [thief, victim] = ["thief-a", "victim-a"];
    let mut scene = Scene::new("thief", &[thief, victim]);
    scene.install_cert_manager();
    scene.write_issuer();
    scene.wait_certificate(thief);
    let world = &mut scene.world;
    let id = world.recorded_system_id(victim);
    world.node_mut(thief).agent.as_mut().unwrap().kill();
    let signed = world.chassis_node(thief).unwrap()["spec"]["certificate"]["signed"].clone();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, id.as_str());
    let request = params
        .serialize_request(&KeyPair::generate().unwrap())
        .unwrap()
        .pem()
        .unwrap();
    let status = json!({"certificateRequest": request});
    world
        .kube
        .merge_status(OVN_CHASSIS_NODE, &world.namespace, thief, status);
    scene.wait_said(thief, &id);
    let world = &scene.world;
    assert_eq!(
        world.chassis_node(thief).unwrap()["spec"]["certificate"]["signed"],
        signed
    );
    let passed_on = |found: &Value| found["spec"]["request"] == json!(base64(request.as_bytes()));
    assert!(
        !world
            .kube
            .list(REQUEST, &world.namespace, "")
            .iter()
            .any(passed_on),
        "it went to cert-manager"
    );
}

#[test]
fn a_certificate_is_renewed_and_ovn_controller_uses_the_new_one() {
    let node = "renewal-a";
    let mut scene = Scene::new("renewal", &[node]);
    let id = scene.world.recorded_system_id(node);
    scene.install_cert_manager();
    scene.write_issuer();
    let controller = start_ovn_controller(scene.world.node(node));
    scene.wait_registered(&id);
    let files = scene.world.node(node).own_certificate();
    let before = std::fs::read_to_string(&files.key).unwrap();

    // Another authority signs the next one, and two thirds of the first one's life are over.
    scene.authority = CertificateAuthority::new("the next nodes");
    scene.write_issuer();
    let old = std::time::SystemTime::now() - Duration::from_secs(61 * 86_400);
    std::fs::File::options()
        .write(true)
        .open(&files.key)
        .unwrap()
        .set_modified(old)
        .unwrap();
    let agent = scene.world.node_mut(node).agent.as_mut().unwrap();
    agent.kill();
    agent.start_again();
    until("another certificate", SOON, || {
        let now = std::fs::read_to_string(&files.key).unwrap();
        if now != before {
            Ok(())
        } else {
            Err(scene.condition(node))
        }
    });
    scene.wait_certificate(node);
    // The old authority is worth nothing any more: only with the new certificate does it get in again.
    scene.let_nodes_in();
    until(
        "ovn-controller to be connected with the new certificate",
        SOON,
        || {
            scene
                .world
                .central
                .sbctl(&["--if-exists", "chassis-del", &id]);
            std::thread::sleep(Duration::from_millis(500));
            let names = scene.world.central.chassis_names();
            if names == [id.clone()] {
                Ok(())
            } else {
                Err(format!("{names:?}: {}", controller.log_tail(5)))
            }
        },
    );
    assert!(controller.pid().is_some() && !controller.log().contains("exited unexpectedly"));
}

/// OVN's RBAC does not let the node update the hostname in its own row.
#[test]
fn port_binds_after_hostname_change() {
    let scene = Scene::new("rename", &["rename-a"]);
    let world = &scene.world;
    let node = world.node("rename-a");
    let id = node.system_id();
    let identity = scene.authority.identity(&id, None);
    let mut files = scene.authority.write(&node.folder, "node", &identity);
    files
        .ca_certificate
        .clone_from(&world.central.client.ca_certificate);
    let _switch = node.start_vswitchd();
    let _controller = Program::new("ovn-controller", "ovn-controller", &node.folder)
        .args(files.ovs_arguments())
        .env("OVS_RUNDIR", node.ovs_rundir.display().to_string())
        .env("OVN_RUNDIR", node.ovn_rundir.display().to_string())
        .start();
    scene.wait_registered(&id);

    let central = &world.central;
    central.nbctl(&["ls-add", "ls0", "--", "lsp-add", "ls0", "vm0"]);
    central.nbctl(&["lsp-set-options", "vm0", "requested-chassis=a.example.org"]);
    until("br-int", SOON, || {
        node.try_vsctl(&["add-port", "br-int", "vm0"])
    });
    node.vsctl(&["set", "interface", "vm0", "external_ids:iface-id=vm0"]);

    annotate_hostname(world, &node.name, Some("a.example.org"));
    scene.wait_holder("vm0", &id);
}
