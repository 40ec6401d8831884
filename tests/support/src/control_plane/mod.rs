//! A Kubernetes control plane that consists of etcd and kube-apiserver.

mod pool;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use axum::http::Request;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

pub use self::pool::PooledControlPlane;
use crate::daemon::{CommandError, Daemon, DaemonCommand, run};
use crate::kube_api::{CONFIG_MAP, CRD, JSON, KubeApi, NAMESPACE};
use crate::pki::{self, CertificateAuthority};
use crate::world::{CONTROLLER_SERVICE_ACCOUNT, IMAGE, SYSTEM_NAMESPACE};
use crate::{Mode, binaries, poll_until, poll_until_true, repository_root, runtime, scratch};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(90);
const READINESS_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const KUBECTL_TIMEOUT: Duration = Duration::from_secs(120);

/// A running etcd and kube-apiserver, with an administrator's credentials.
pub struct ControlPlane {
    pub dir: PathBuf,
    pub url: String,
    pub admin: KubeApi,
    pub admin_kubeconfig: PathBuf,
    pub authority: CertificateAuthority,
    etcd: Daemon,
    etcd_url: String,
    pub api_server: Daemon,
    /// Which permissions [`Self::set_mode`] has given the controller.
    mode: Mode,
}

impl ControlPlane {
    /// Starts a control plane and waits until it is ready. `extra_flags` go to kube-apiserver.
    pub fn start(name: &str, extra_flags: &[&str]) -> Self {
        let directory = scratch::root().join(name);
        fs::create_dir_all(&directory).expect("failed to create the control plane directory");
        let authority = CertificateAuthority::new("process-test");

        let etcd_url = format!("http://127.0.0.1:{}", scratch::free_port());
        let etcd = etcd_command(&directory, &etcd_url).start();

        let port = scratch::free_port();
        let api_server = api_server_command(&directory, &authority, &etcd_url, port)
            .args(extra_flags.iter().copied())
            .start();

        let url = format!("https://127.0.0.1:{port}");
        let admin_kubeconfig = directory.join("admin.kubeconfig");
        write_kubeconfig(&admin_kubeconfig, &url, &authority, admin_user(&authority));

        let mut control_plane = Self {
            dir: directory,
            url,
            admin: KubeApi::from_kubeconfig(&admin_kubeconfig),
            admin_kubeconfig,
            authority,
            etcd,
            etcd_url,
            api_server,
            mode: Mode::Sidecar,
        };
        control_plane.wait_until_ready();
        control_plane
    }

    /// Waits until `/readyz` succeeds. Panics at once if etcd or kube-apiserver exits.
    pub fn wait_until_ready(&mut self) {
        poll_until("kube-apiserver to be ready", STARTUP_TIMEOUT, || {
            self.etcd.assert_running();
            self.api_server.assert_running();
            runtime().block_on(self.probe_readiness())
        });
    }

    async fn probe_readiness(&self) -> Result<(), Box<dyn std::error::Error>> {
        let request = Request::get("/readyz").body(Vec::new())?;
        let response = self.admin.client.request_text(request);
        tokio::time::timeout(READINESS_PROBE_TIMEOUT, response).await??;
        Ok(())
    }

    /// Writes a kubeconfig with `user` as its credentials, and returns a client that uses it.
    pub fn kubeconfig(&self, path: &Path, user: Value) -> KubeApi {
        write_kubeconfig(path, &self.url, &self.authority, user);
        KubeApi::from_kubeconfig(path)
    }

    /// Writes a kubeconfig that impersonates `user`, and is therefore subject to that user's RBAC
    /// permissions.
    pub fn kubeconfig_as(&self, path: &Path, user: &str, groups: &[&str]) {
        let mut credentials = admin_user(&self.authority);
        credentials["as"] = json!(user);
        credentials["as-groups"] = json!(groups);
        write_kubeconfig(path, &self.url, &self.authority, credentials);
    }

    /// Returns a client that impersonates the kubelet of a node.
    pub fn kubelet(&self, node: &str) -> KubeApi {
        let kubeconfig = self.dir.join(format!("{node}.kubeconfig"));
        let groups = ["system:nodes", "system:authenticated"];
        self.kubeconfig_as(&kubeconfig, &format!("system:node:{node}"), &groups);
        KubeApi::from_kubeconfig(&kubeconfig)
    }

    /// Saves a snapshot of etcd, and returns its path.
    pub fn save_snapshot(&self) -> PathBuf {
        let snapshot = self.dir.join("snapshot.db");
        let mut command = Command::new(binaries::tool("etcdctl"));
        command.args(["--endpoints", &self.etcd_url, "snapshot", "save"]);
        run(command.arg(&snapshot), STARTUP_TIMEOUT).expect("failed to save the snapshot");
        snapshot
    }

    /// Stops both servers, restores etcd with the revision of the snapshot, and starts them again.
    pub fn restore_snapshot(&mut self, snapshot: &Path) {
        self.api_server.kill();
        self.etcd.kill();

        let data = self.dir.join("etcd");
        fs::remove_dir_all(&data).expect("failed to delete the data of etcd");
        let mut command = Command::new(binaries::tool("etcdctl"));
        command.args(["snapshot", "restore"]).arg(snapshot);
        run(command.arg("--data-dir").arg(data), STARTUP_TIMEOUT).expect("failed to restore etcd");

        self.etcd.respawn();
        self.api_server.respawn();
        self.wait_until_ready();
    }

    /// Runs kubectl as the administrator.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String, CommandError> {
        let mut command = Command::new(binaries::tool("kubectl"));
        command
            .args(arguments)
            .env("KUBECONFIG", &self.admin_kubeconfig)
            .env("HOME", &self.dir);
        run(&mut command, KUBECTL_TIMEOUT)
    }

    fn apply_file(&self, path: &Path) {
        self.kubectl(&["apply", "--server-side", "-f", &path.display().to_string()])
            .unwrap_or_else(|error| panic!("{error}"));
    }

    /// Returns the output of `ovn-chassis crd`.
    pub fn crds() -> String {
        let mut command = Command::new(binaries::ovn_chassis());
        run(command.arg("crd"), Duration::from_secs(10)).expect("failed to print the CRDs")
    }

    /// Applies CRDs that are given as YAML.
    pub fn apply_crds(&self, crds: &str) {
        let path = self.dir.join("crds.yaml");
        fs::write(&path, crds).expect("failed to write the CRDs");
        self.apply_file(&path);
    }

    /// Waits until all CRDs are established.
    pub fn wait_for_crds(&self) {
        // `kubectl wait` fails at once for a CRD that has no conditions yet.
        poll_until("the CRDs", Duration::from_secs(60), || {
            self.kubectl(&["wait", "--for=condition=established", "crd", "--all"])
        });
    }

    /// Installs the CRDs, roles and admission policies of a default installation, and a schemaless
    /// OVNCentral CRD. Returns once they are in effect.
    pub fn install_product(&self) {
        self.apply_crds(&Self::crds());
        let central = schemaless_crd("ovn.openstack.c5c3.io", "v1alpha1", "OVNCentral");
        self.admin.create(CRD, "", central);
        self.wait_for_crds();

        let namespace = json!({"metadata": {"name": "ovn-chassis-system"}});
        self.admin.create(NAMESPACE, "", namespace);
        for file in [
            "chart/templates/kept/agent.yaml",
            "chart/templates/kept/agent-own-node.yaml",
            "chart/templates/kept/crd-protection.yaml",
            "chart/templates/kept/node-account.yaml",
            "manifests/base/rbac.yaml",
            // It owns the drain blockers. Nothing runs its pods.
            "manifests/base/controller.yaml",
        ] {
            self.apply_file(&repository_root().join(file));
        }

        let policy = repository_root().join("manifests/base/confinement.yaml");
        let policy = fs::read_to_string(policy).expect("failed to read the policy");
        let (before, rest) = policy.split_once("\"'ovn-chassis:").expect("no image");
        let (_, after) = rest.split_once('\n').expect("no image");
        let path = self.dir.join("confinement.yaml");
        fs::write(&path, format!("{before}\"'{IMAGE}'\"\n{after}"))
            .expect("failed to write the policy");
        self.apply_file(&path);
        self.wait_for_policies();
    }

    /// Grants or revokes the permissions of the operator, and waits until that is in effect.
    fn set_mode(&mut self, mode: Mode) {
        if self.mode == mode {
            return;
        }
        let path = repository_root().join("manifests/operator/operator.yaml");
        match mode {
            Mode::Operator => self.apply_file(&path),
            Mode::Sidecar => {
                self.kubectl(&["delete", "--wait=false", "-f", &path.display().to_string()])
                    .unwrap_or_else(|error| panic!("{error}"));
            }
        }

        poll_until_true("the permissions to change", STARTUP_TIMEOUT, || {
            let kinds = [("apps", "daemonsets"), ("", "secrets")];
            kinds.into_iter().all(|(group, resource)| {
                self.controller_may_create(group, resource) == (mode == Mode::Operator)
            })
        });
        self.mode = mode;
    }

    fn controller_may_create(&self, group: &str, resource: &str) -> bool {
        let review = json!({"spec": {
            "user": format!("system:serviceaccount:{SYSTEM_NAMESPACE}:{CONTROLLER_SERVICE_ACCOUNT}"),
            "resourceAttributes": {"verb": "create", "group": group, "resource": resource},
        }});
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        let response = self.admin.request("POST", path, JSON, Some(&review));
        response.expect("failed to review the access")["status"]["allowed"] == true
    }

    /// Waits until the admission policies are enforced.
    ///
    /// The API server loads them asynchronously, but in the order in which they were written. It is
    /// therefore enough to add one more, and to wait until that rejects a request.
    fn wait_for_policies(&self) {
        self.apply_file(&repository_root().join("tests/support/policy-probe.yaml"));

        let path = format!("{}?dryRun=All", CONFIG_MAP.path("ovn-chassis-system", ""));
        let probe = json!({"metadata": {"name": "policy-probe"}});
        poll_until(
            "the admission policies to be enforced",
            STARTUP_TIMEOUT,
            || match self.admin.request("POST", &path, JSON, Some(&probe)) {
                Err(error) if error.message.contains("the policies are enforced") => Ok(()),
                other => Err(format!("{other:?}")),
            },
        );
    }
}

/// With Go's defaults, many small servers spend much of their CPU time on garbage collection and on
/// waking idle threads. A benchmark keeps the defaults, because the servers are part of its result.
fn server_command(name: &str, directory: &Path) -> DaemonCommand {
    let command = DaemonCommand::new(name, binaries::tool(name), directory);
    if binaries::is_benchmark() {
        return command;
    }
    command.env("GOGC", "400").env("GOMAXPROCS", "1")
}

fn etcd_command(directory: &Path, client_url: &str) -> DaemonCommand {
    let peer_url = format!("http://127.0.0.1:{}", scratch::free_port());
    server_command("etcd", directory)
        .path_arg("--data-dir", &directory.join("etcd"))
        .args(["--listen-client-urls", client_url])
        .args(["--advertise-client-urls", client_url])
        .args(["--listen-peer-urls", &peer_url])
        .args(["--initial-advertise-peer-urls", &peer_url])
        .args(["--initial-cluster", &format!("default={peer_url}")])
        .args(["--log-level", "warn"])
        .arg("--unsafe-no-fsync")
}

/// Writes the keys that kube-apiserver needs, and returns its command line.
fn api_server_command(
    directory: &Path,
    authority: &CertificateAuthority,
    etcd_url: &str,
    port: u16,
) -> DaemonCommand {
    let identity = authority.identity("kube-apiserver", None);
    let tls = authority.write(directory, "apiserver", &identity);

    let (private_key, public_key) = pki::token_signing_keys();
    let private_key_file = directory.join("sa.key");
    let public_key_file = directory.join("sa.pub");
    fs::write(&private_key_file, private_key).expect("failed to write the private key");
    fs::write(&public_key_file, public_key).expect("failed to write the public key");

    server_command("kube-apiserver", directory)
        .args(["--etcd-servers", etcd_url])
        .args(["--secure-port", &port.to_string()])
        .args(["--bind-address", "127.0.0.1"])
        .args(["--advertise-address", "127.0.0.1"])
        .path_arg("--client-ca-file", &tls.ca_certificate)
        .path_arg("--tls-cert-file", &tls.certificate)
        .path_arg("--tls-private-key-file", &tls.key)
        .path_arg("--service-account-key-file", &public_key_file)
        .path_arg("--service-account-signing-key-file", &private_key_file)
        .args(["--service-account-issuer", "https://kubernetes.default.svc"])
        .args(["--service-cluster-ip-range", "10.96.0.0/16"])
        .args(["--authorization-mode", "Node,RBAC"])
        // OpenShift enables the second one, which requires more RBAC permissions.
        .arg("--enable-admission-plugins=NodeRestriction,OwnerReferencesPermissionEnforcement")
        .arg("--allow-privileged=true")
        .arg("--endpoint-reconciler-type=none")
        .arg("--profiling=false")
        // WatchList needs etcd 3.4.31. With older ones, watches from resourceVersion 0 would fail.
        .arg("--feature-gates=WatchList=false")
}

/// Returns kubeconfig credentials for a member of `system:masters`.
fn admin_user(authority: &CertificateAuthority) -> Value {
    let identity = authority.identity("admin", Some("system:masters"));
    json!({
        "client-certificate-data": base64(identity.certificate.as_bytes()),
        "client-key-data": base64(identity.key.as_bytes()),
    })
}

fn write_kubeconfig(path: &Path, url: &str, authority: &CertificateAuthority, user: Value) {
    let cluster = json!({
        "server": url,
        "certificate-authority-data": base64(authority.certificate.as_bytes()),
    });
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": user}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    });
    fs::write(path, config.to_string()).expect("failed to write the kubeconfig");
}

/// Returns a CRD that accepts any spec and status, as a stand-in for another operator's.
pub fn schemaless_crd(group: &str, version: &str, kind: &str) -> Value {
    let any = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let singular = kind.to_lowercase();
    let plural = format!("{singular}s");
    json!({
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {
                "plural": plural,
                "singular": singular,
                "kind": kind,
                "listKind": format!("{kind}List"),
            },
            "versions": [{
                "name": version,
                "served": true,
                "storage": true,
                "subresources": {"status": {}},
                "schema": {
                    "openAPIV3Schema": {
                        "type": "object",
                        "properties": {"spec": any, "status": any},
                    },
                },
            }],
        },
    })
}

/// Encodes bytes the way Kubernetes does in Secrets and kubeconfigs.
pub fn base64(bytes: &[u8]) -> String {
    serde_json::from_value(json!(ByteString(bytes.to_vec())))
        .expect("a ByteString serializes to a string")
}
