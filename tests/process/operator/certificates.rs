//! Per-node certificates, signed by a real cert-manager and checked by real OVN databases.

use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::control_plane::base64;
use test_support::daemon::{CommandError, Daemon, DaemonCommand, run};
use test_support::kube_api::{self, DAEMON_SET, Kind, SECRET};
use test_support::node::SimNode;
use test_support::pki::{CertificateAuthority, TlsFiles};
use test_support::world::{CHASSIS_LABEL, DEFAULT_TIMEOUT, World};
use test_support::{binaries, poll_until, scratch, timers};

use super::host_options::annotate_hostname;
use crate::gateways::patch_spec;

const ISSUER: Kind = Kind {
    api_version: "cert-manager.io/v1",
    kind: "Issuer",
    plural: "issuers",
    namespaced: true,
};
const CERTIFICATE_REQUEST: Kind = Kind {
    api_version: "cert-manager.io/v1",
    kind: "CertificateRequest",
    plural: "certificaterequests",
    namespaced: true,
};

/// Longer than the `--timeout` that the commands get.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(7);
/// More than two thirds of a certificate's lifetime, so the agent renews a key of this age.
const RENEWAL_THRESHOLD: Duration = Duration::from_secs(61 * 86_400);

/// Databases set up as in `docs/operator/security.md`, and an OVNChassis with `spec.nodeCertificates`.
struct Fixture {
    world: World,
    /// Signs the nodes' certificates.
    node_ca: CertificateAuthority,
    /// The Southbound listener with the RBAC role `ovn-controller`.
    rbac_port: u16,
    cert_manager: Option<Daemon>,
}

impl Fixture {
    fn new(test: &str, nodes: &[&str]) -> Self {
        Self::with_world(World::with_operator(test, Topology::default()), nodes)
    }

    fn with_world(world: World, nodes: &[&str]) -> Self {
        let rbac_port = scratch::free_port();
        let mut fixture = Self {
            world,
            node_ca: CertificateAuthority::new("nodes"),
            rbac_port,
            cert_manager: None,
        };
        fixture.trust_node_ca();

        let world = &mut fixture.world;
        let listener = format!("pssl:{rbac_port}:127.0.0.1");
        world
            .central
            .sbctl(&["set-connection", "role=ovn-controller", &listener]);
        world.create_chassis(json!({
            "centralRef": {
                "name": "central",
                "southboundForNodes": format!("ssl:127.0.0.1:{rbac_port}"),
            },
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
        fixture
    }

    /// Restarts the Southbound database so that it trusts the central's CA and the current node CA.
    /// The Northbound database trusts only the former.
    fn trust_node_ca(&mut self) {
        let bundle_path = self.world.dir.join("southbound-ca.crt");
        let bundle = format!(
            "{}{}",
            self.world.central.authority.certificate, self.node_ca.certificate
        );
        fs::write(&bundle_path, bundle).unwrap();

        for member in &mut self.world.central.southbound.members {
            member.daemon.kill();
            let args = &mut member.daemon.command.arguments;
            args.retain(|arg| !arg.starts_with("--ca-cert=") && !arg.starts_with("--remote=db:"));
            args.push(format!("--ca-cert={}", bundle_path.display()));
            args.push("--remote=db:OVN_Southbound,SB_Global,connections".to_owned());
            member.daemon.respawn();
        }
        poll_until(
            "the Southbound database to respond",
            DEFAULT_TIMEOUT,
            || self.world.central.try_sbctl(&["show"]),
        );
    }

    fn install_cert_manager(&mut self) {
        let binary = binaries::cert_manager();
        let control_plane = &self.world.control_plane;

        let crds = binary.with_file_name("crds").display().to_string();
        control_plane
            .kubectl(&["apply", "--server-side", "-f", &crds])
            .unwrap();
        control_plane.wait_for_crds();

        let daemon = DaemonCommand::new("cert-manager", binary, self.world.dir.path())
            .env(
                "KUBECONFIG",
                control_plane.admin_kubeconfig.display().to_string(),
            )
            .start();
        self.cert_manager = Some(daemon);
    }

    /// Creates or updates the Issuer `nodes` so that it signs with the current node CA.
    fn apply_issuer(&self) {
        let kube = &self.world.kube;
        let namespace = &self.world.namespace;
        let data = json!({
            "tls.crt": base64(self.node_ca.certificate.as_bytes()),
            "tls.key": base64(self.node_ca.key().as_bytes()),
        });

        if kube.get(SECRET, namespace, "nodes-ca").is_some() {
            kube.merge(SECRET, namespace, "nodes-ca", json!({"data": data}));
            return;
        }

        let secret = json!({"metadata": {"name": "nodes-ca"}, "type": "Opaque", "data": data});
        kube.create(SECRET, namespace, secret);
        let spec = json!({"ca": {"secretName": "nodes-ca"}});
        let issuer = json!({"metadata": {"name": "nodes"}, "spec": spec});
        kube.create(ISSUER, namespace, issuer);
    }

    fn list_requests(&self) -> Vec<Value> {
        self.world
            .kube
            .list(CERTIFICATE_REQUEST, &self.world.namespace, "")
    }

    /// Returns the node's `CertificateReady` condition as text.
    fn certificate_condition(&self, node: &str) -> String {
        let chassis_node = self.world.chassis_node(node).unwrap_or_default();
        kube_api::format_condition(&chassis_node, "CertificateReady")
    }

    #[track_caller]
    fn wait_for_certificate(&self, node: &str) {
        poll_until(
            &format!("{node} to have a certificate"),
            DEFAULT_TIMEOUT,
            || {
                let condition = self.certificate_condition(node);
                if condition.starts_with("CertificateReady=True") {
                    return Ok(());
                }
                let record = self.world.node_status(node).unwrap_or_default();
                Err(format!("{condition}; {record}"))
            },
        );
    }

    /// Waits until the controller reports why the node's certificate is not signed.
    #[track_caller]
    fn wait_for_signing_error(&self, node: &str, expected: &str) {
        poll_until(
            &format!("{node} to report {expected:?}"),
            DEFAULT_TIMEOUT,
            || {
                let record = self.world.node_status(node).unwrap_or_default();
                let message = record["message"].as_str().unwrap_or_default();
                if record["reason"] == "CertificateNotSigned" && message.contains(expected) {
                    Ok(())
                } else {
                    Err(record.to_string())
                }
            },
        );
    }

    #[track_caller]
    fn wait_for_registration(&self, id: &str) {
        poll_until(&format!("{id} to register"), DEFAULT_TIMEOUT, || {
            let names = self.world.central.chassis_names();
            if names.iter().any(|name| name == id) {
                Ok(())
            } else {
                Err(format!("{names:?}"))
            }
        });
    }

    /// Runs `ovn-sbctl` on the nodes' listener with the given client certificate.
    fn sbctl_as(&self, client: &TlsFiles, args: &[&str]) -> Result<String, CommandError> {
        let mut command = Command::new("ovn-sbctl");
        command
            .arg(format!("--db=ssl:127.0.0.1:{}", self.rbac_port))
            .args(client.ovs_arguments())
            .arg("--timeout=5")
            .args(args);
        run(&mut command, COMMAND_TIMEOUT)
    }

    /// Lists the Northbound database's switches with the given client certificate.
    fn read_northbound_as(&self, client: &TlsFiles) -> Result<String, CommandError> {
        let addresses = self.world.central.northbound.addresses();
        let mut command = Command::new("ovn-nbctl");
        command
            .arg(format!("--db={addresses}"))
            .args(client.ovs_arguments())
            .args(["--timeout=5", "ls-list"]);
        run(&mut command, COMMAND_TIMEOUT)
    }

    /// Returns the system-id of the chassis to which a port is bound.
    fn bound_chassis(&self, port: &str) -> Option<String> {
        let central = &self.world.central;
        let uuid = central.sbctl(&[
            "--bare",
            "--no-headings",
            "--columns=chassis",
            "find",
            "port_binding",
            &format!("logical_port={port}"),
        ]);
        let uuid = uuid.trim();
        if uuid.is_empty() {
            return None;
        }

        let name = central.sbctl(&["get", "chassis", uuid, "name"]);
        Some(name.trim().trim_matches('"').to_owned())
    }

    #[track_caller]
    fn wait_for_binding(&self, port: &str, id: &str) {
        poll_until(
            &format!("{id} to bind {port}"),
            DEFAULT_TIMEOUT,
            || match self.bound_chassis(port) {
                Some(chassis) if chassis == id => Ok(()),
                other => Err(format!("bound to {other:?}")),
            },
        );
    }
}

/// Starts the entrypoint of the ovn-controller container, as the DaemonSet does.
fn start_ovn_controller(node: &SimNode) -> Daemon {
    let mut container = DaemonCommand::new("ovn-controller", binaries::ovn_chassis(), &node.dir)
        .args(["hook", "start", "--operator", "ovn-controller"])
        .env("POD_UID", &node.pod_uid);
    for (variable, path) in [
        ("OVS_RUNDIR", &node.ovs_rundir),
        ("OVN_RUNDIR", &node.ovn_rundir),
        ("OVS_DBDIR", &node.dir),
        ("OVN_CHASSIS_RUN_DIR", &node.run_dir),
        ("OVN_CHASSIS_CERTIFICATE_DIR", &node.run_dir.join("tls")),
    ] {
        container = container.env(variable, path.display().to_string());
    }
    container.start()
}

fn read_private_key(node: &SimNode) -> String {
    fs::read_to_string(node.tls_files().key).unwrap()
}

/// Returns a PEM certificate signing request for a new key.
fn generate_csr(common_name: &str) -> String {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);

    let key = KeyPair::generate().unwrap();
    params.serialize_request(&key).unwrap().pem().unwrap()
}

#[track_caller]
fn assert_rejected(result: Result<String, CommandError>, expected: &str) {
    let error = result.expect_err("the transaction should be rejected");
    assert!(error.to_string().contains(expected), "{error}");
}

#[test]
#[ignore = "needs cert-manager: run `make test-full`"]
fn key_grants_access_to_own_rows_only() {
    let node_a = "own-a";
    let node_b = "own-b";
    let mut fixture = Fixture::new("own", &[node_a, node_b]);
    let id_a = fixture.world.recorded_system_id(node_a);
    let id_b = fixture.world.recorded_system_id(node_b);
    let _vswitchd = fixture.world.node(node_a).start_vswitchd();
    let controllers = [node_a, node_b].map(|node| start_ovn_controller(fixture.world.node(node)));

    poll_until(
        "the entrypoint to wait for a certificate",
        DEFAULT_TIMEOUT,
        || {
            let log = controllers[0].log();
            if log.contains("waiting for this node's own certificate") {
                Ok(())
            } else {
                Err(log)
            }
        },
    );
    let condition = fixture.certificate_condition(node_a);
    assert!(condition.contains("WaitingForCertificate"), "{condition}");
    assert!(fixture.world.central.chassis_names().is_empty());

    fixture.install_cert_manager();
    fixture.apply_issuer();
    for (node, id) in [(node_a, &id_a), (node_b, &id_b)] {
        fixture.wait_for_certificate(node);
        fixture.wait_for_registration(id);
    }

    // The node can bind a VM port and a gateway port.
    let world = &fixture.world;
    world
        .central
        .nbctl(&["ls-add", "ls0", "--", "lsp-add", "ls0", "vm0"]);
    let add_port = "--may-exist add-port br-int vm0 -- set interface vm0 external_ids:iface-id=vm0";
    let add_port: Vec<&str> = add_port.split(' ').collect();
    poll_until("br-int to exist", DEFAULT_TIMEOUT, || {
        world.node(node_a).try_vsctl(&add_port)
    });
    fixture.wait_for_binding("vm0", &id_a);
    world.seed_gateway_ports("lr0", 1, &[(&id_a, 1)]);
    fixture.wait_for_binding("cr-lr0-p0", &id_a);

    // A node can change its own row, but not that of another node.
    let key_b = world.node(node_b).tls_files();
    let setting = "other_config:test=1";
    fixture
        .sbctl_as(&key_b, &["set", "chassis", &id_b, setting])
        .unwrap();
    assert_rejected(
        fixture.sbctl_as(&key_b, &["set", "chassis", &id_a, setting]),
        "RBAC rules",
    );

    // On the nodes' listener, not even the administrator can delete a row.
    let admin_key = &world.central.client;
    for client in [&key_b, admin_key] {
        assert_rejected(
            fixture.sbctl_as(client, &["chassis-del", &id_a]),
            "prohibit row deletion",
        );
    }

    fixture.read_northbound_as(admin_key).unwrap();
    fixture.read_northbound_as(&key_b).unwrap_err();

    // The private key stays on the node, and the pods do not mount the central's Secret.
    let chassis_node = world.chassis_node(node_a).unwrap().to_string();
    assert!(chassis_node.contains("BEGIN CERTIFICATE"), "{chassis_node}");
    assert!(!chassis_node.contains("PRIVATE KEY"), "{chassis_node}");
    let name = format!("{}-ovn-controller", world.chassis);
    let daemon_set = world.kube.get(DAEMON_SET, &world.namespace, &name).unwrap();
    let template = daemon_set["spec"]["template"].to_string();
    assert!(!template.contains("secretName"), "{template}");
}

#[test]
#[ignore = "needs cert-manager: run `make test-full`"]
fn rejoining_node_reuses_its_key() {
    let node = "rejoin-a";
    let mut fixture = Fixture::new("rejoin", &[node]);
    let id = fixture.world.recorded_system_id(node);
    fixture.install_cert_manager();
    fixture.apply_issuer();
    let world = &fixture.world;
    let mut controller = start_ovn_controller(world.node(node));
    fixture.wait_for_registration(&id);
    let key = read_private_key(world.node(node));

    // There is no kubelet to stop the container when the node leaves.
    controller.terminate(DEFAULT_TIMEOUT);
    world.label(node, &[(CHASSIS_LABEL, None)]);
    world.wait_removed(node);
    // The controller can delete the row because it uses the listener without an RBAC role.
    assert!(world.central.chassis_names().is_empty());

    world.label(node, &[(CHASSIS_LABEL, Some("true"))]);
    world.wait_applied(node);
    controller.respawn();
    fixture.wait_for_registration(&id);
    fixture.wait_for_certificate(node);
    assert_eq!(read_private_key(world.node(node)), key);
}

#[test]
#[ignore = "needs cert-manager: run `make test-full`"]
fn missing_issuer_is_reported() {
    let node = "no-issuer-a";
    let mut fixture = Fixture::new("no-issuer", &[node]);
    // An earlier test may have installed the CRD on this API server.
    let crd = "certificaterequests.cert-manager.io";
    fixture
        .world
        .control_plane
        .kubectl(&["delete", "crd", crd, "--ignore-not-found"])
        .unwrap();
    fixture.wait_for_signing_error(node, "cert-manager is not installed");

    fixture.install_cert_manager();
    fixture.wait_for_signing_error(node, "Issuer.cert-manager.io/nodes");
    let first_uid = fixture.list_requests()[0]["metadata"]["uid"].clone();
    assert!(fixture.world.controllers[0].is_running());

    // The pending request is signed, and no second one is created.
    fixture.apply_issuer();
    fixture.wait_for_certificate(node);
    let requests = fixture.list_requests();
    assert_eq!(requests.len(), 1, "{requests:?}");
    assert_eq!(requests[0]["metadata"]["uid"], first_uid);

    poll_until("the node to be up to date", DEFAULT_TIMEOUT, || {
        let record = fixture.world.node_status(node).unwrap_or_default();
        if record["reason"] == "UpToDate" {
            Ok(())
        } else {
            Err(record.to_string())
        }
    });
}

#[test]
#[ignore = "needs cert-manager: run `make test-full`"]
fn rejects_csr_for_another_node() {
    let attacker = "attacker-a";
    let victim = "victim-a";
    let mut fixture = Fixture::new("forged-csr", &[attacker, victim]);
    fixture.install_cert_manager();
    fixture.apply_issuer();
    fixture.wait_for_certificate(attacker);
    let victim_id = fixture.world.recorded_system_id(victim);
    let agent = fixture.world.node_mut(attacker).agent.as_mut().unwrap();
    agent.kill();

    let world = &fixture.world;
    let before = world.chassis_node(attacker).unwrap();
    let csr = generate_csr(&victim_id);
    let status = json!({"certificateRequest": csr});
    world.merge_node_status(attacker, status);
    fixture.wait_for_signing_error(attacker, &victim_id);

    let after = world.chassis_node(attacker).unwrap();
    assert_eq!(
        after["spec"]["certificate"]["signed"],
        before["spec"]["certificate"]["signed"]
    );
    // The request never reached cert-manager.
    for request in fixture.list_requests() {
        assert_ne!(request["spec"]["request"], base64(csr.as_bytes()));
    }
}

#[test]
#[ignore = "needs cert-manager: run `make test-full`"]
fn renewed_certificate_is_used() {
    let node = "renewal-a";
    let mut fixture = Fixture::new("renewal", &[node]);
    let id = fixture.world.recorded_system_id(node);
    fixture.install_cert_manager();
    fixture.apply_issuer();
    let mut controller = start_ovn_controller(fixture.world.node(node));
    fixture.wait_for_registration(&id);
    let old_key = read_private_key(fixture.world.node(node));

    // Switch the issuer to a new CA, and backdate the key so that it is due for renewal.
    fixture.node_ca = CertificateAuthority::new("rotated nodes");
    fixture.apply_issuer();
    let key_path = fixture.world.node(node).tls_files().key;
    let key_file = File::options().write(true).open(&key_path).unwrap();
    key_file
        .set_modified(SystemTime::now() - RENEWAL_THRESHOLD)
        .unwrap();
    let agent = fixture.world.node_mut(node).agent.as_mut().unwrap();
    agent.kill();
    agent.respawn();

    poll_until("a new key", DEFAULT_TIMEOUT, || {
        if fs::read_to_string(&key_path).unwrap() == old_key {
            Err(fixture.certificate_condition(node))
        } else {
            Ok(())
        }
    });
    fixture.wait_for_certificate(node);

    // The old CA is no longer trusted, so only the new certificate can register the chassis again.
    fixture.trust_node_ca();
    let central = &fixture.world.central;
    central.sbctl(&["--if-exists", "chassis-del", &id]);
    poll_until("ovn-controller to register again", DEFAULT_TIMEOUT, || {
        let names = central.chassis_names();
        if names == [id.as_str()] {
            Ok(())
        } else {
            Err(format!("{names:?}: {}", controller.log_tail(5)))
        }
    });
    assert!(controller.is_running());
    assert!(!controller.log().contains("exited unexpectedly"));
}

/// OVN's RBAC does not let the node update the hostname in its own row.
#[test]
fn port_binds_after_hostname_change_and_revert() {
    let mut world = World::with_operator("rename", Topology::default());
    world.use_default_timer(timers::VERIFICATION_PERIOD);
    let fixture = Fixture::with_world(world, &["rename-a"]);
    let world = &fixture.world;
    let node = world.node("rename-a");
    let id = node.system_id();

    let identity = fixture.node_ca.identity(&id, None);
    let mut files = fixture.node_ca.write(&node.dir, "node", &identity);
    files
        .ca_certificate
        .clone_from(&world.central.client.ca_certificate);
    let _vswitchd = node.start_vswitchd();
    let pidfile = node.ovn_rundir.join("ovn-controller.pid");
    let _controller = DaemonCommand::new("ovn-controller", "ovn-controller", &node.dir)
        .args(files.ovs_arguments())
        .arg(format!("--pidfile={}", pidfile.display()))
        .env("OVS_RUNDIR", node.ovs_rundir.display().to_string())
        .env("OVN_RUNDIR", node.ovn_rundir.display().to_string())
        .start();
    world.wait_condition("ControllerReady", "True", "DaemonSetReady");

    let central = &world.central;
    central.nbctl(&["ls-add", "ls0", "--", "lsp-add", "ls0", "vm0"]);
    central.nbctl(&["lsp-set-options", "vm0", "requested-chassis=rename-a"]);
    poll_until("br-int to exist", DEFAULT_TIMEOUT, || {
        node.try_vsctl(&["add-port", "br-int", "vm0"])
    });
    node.vsctl(&["set", "interface", "vm0", "external_ids:iface-id=vm0"]);
    poll_until("vm0 to be installed", DEFAULT_TIMEOUT, || {
        node.try_vsctl(&["get", "interface", "vm0", "external_ids:ovn-installed"])
    });

    patch_spec(world, json!({"hostnameTemplate": "{nodeName}.wrong"}));
    world.wait_condition("RolloutReady", "False", "SettingsFailed");
    fixture.wait_for_binding("vm0", &id);

    central.nbctl(&["lsp-add", "ls0", "vm1"]);
    central.nbctl(&["lsp-set-options", "vm1", "requested-chassis=a.example.org"]);
    node.vsctl(&["set", "interface", "vm0", "external_ids:iface-id=vm1"]);
    annotate_hostname(world, &node.name, Some("a.example.org"));
    fixture.wait_for_binding("vm1", &id);
}
