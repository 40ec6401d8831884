//! Runs Neutron against the test's OVN databases, through the script `run`.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_support::central::Central;
use test_support::daemon::{CommandError, Daemon, DaemonCommand, run};
use test_support::{poll_until, scratch};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/neutron/run");

/// Importing Neutron's Python modules is slow on a loaded machine.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Exceeds the script's own timeout for a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(155);
/// See EXIT CODES in curl(1).
const CURL_COULDNT_CONNECT: i32 = 7;
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A running Neutron. Its processes are killed on drop.
pub struct Neutron {
    api: Daemon,
    _maintenance_worker: Daemon,
    _mariadb: Daemon,
    port: u16,
    directory: PathBuf,
}

impl Neutron {
    /// Starts Neutron with an empty database and waits until its API responds.
    pub fn start(directory: PathBuf, central: &Central) -> Self {
        fs::create_dir_all(&directory).unwrap();
        let mariadb = start_service(&directory, "mariadb", &[]);
        let northbound = central.northbound.sockets();
        let southbound = central.southbound.sockets();
        run_command(
            &directory,
            &["init", &northbound, &southbound],
            STARTUP_TIMEOUT,
        )
        .expect("failed to create Neutron's tables");

        let port = scratch::free_port();
        let api = start_service(&directory, "api", &[&port.to_string()]);
        poll_until("the Neutron API to respond", STARTUP_TIMEOUT, || {
            try_request(&directory, port, "GET", "networks", None)
                .map_err(|error| format!("{error}; {}", api.log_tail(5)))
        });

        Self {
            api,
            _maintenance_worker: start_service(&directory, "maintenance", &[]),
            _mariadb: mariadb,
            port,
            directory,
        }
    }

    /// Kills the API server and starts it again, without waiting for it to respond.
    pub fn restart_api(&mut self) {
        self.api.kill();
        // The uWSGI worker exits slightly later than the master.
        poll_until("the port to be released", STARTUP_TIMEOUT, || {
            TcpListener::bind(("127.0.0.1", self.port))
        });
        self.api.respawn();
    }

    /// Sends a request, retrying while the connection is refused. Other errors are not retried,
    /// because requests are not idempotent.
    #[track_caller]
    fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Value {
        let start = Instant::now();
        loop {
            match try_request(&self.directory, self.port, method, path, body) {
                Ok(response) => return response,
                Err(error)
                    if error.exit_code() == Some(CURL_COULDNT_CONNECT)
                        && start.elapsed() < STARTUP_TIMEOUT =>
                {
                    std::thread::sleep(CONNECT_RETRY_INTERVAL);
                }
                Err(error) => panic!("{method} {path}: {error}; {}", self.api.log_tail(20)),
            }
        }
    }

    /// Creates a resource and returns its ID.
    #[track_caller]
    fn create(&self, kind: &str, fields: Value) -> String {
        let response = self.request("POST", &format!("{kind}s"), Some(&json!({kind: fields})));
        match response[kind]["id"].as_str() {
            Some(id) => id.to_owned(),
            None => panic!("failed to create a {kind}: {response}"),
        }
    }

    /// Creates an external network with a subnet, and returns the network's ID.
    pub fn create_external_network(&self) -> String {
        let network = json!({
            "name": "external",
            "router:external": true,
            "provider:network_type": "flat",
            "provider:physical_network": "physnet1",
        });
        let network_id = self.create("network", network);

        let subnet = json!({
            "network_id": network_id,
            "ip_version": 4,
            "cidr": "198.51.100.0/24",
            "enable_dhcp": false,
        });
        self.create("subnet", subnet);
        network_id
    }

    /// Creates a router with a gateway on an external network, and returns its ID.
    pub fn create_router(&self, name: &str, network_id: &str) -> String {
        let router = json!({"name": name, "external_gateway_info": {"network_id": network_id}});
        self.create("router", router)
    }

    /// Creates a VLAN network with a subnet, and returns the IDs of both.
    pub fn create_vlan_network(&self, cidr: &str) -> (String, String) {
        let network = json!({
            "provider:network_type": "vlan",
            "provider:physical_network": "physnet1",
        });
        let network_id = self.create("network", network);
        let subnet = json!({"network_id": network_id, "ip_version": 4, "cidr": cidr});
        (network_id, self.create("subnet", subnet))
    }

    /// Creates the port of a bare-metal host, and returns its ID. In OVN, it has the type `external`.
    pub fn create_bare_metal_port(&self, network_id: &str) -> String {
        let port = json!({"network_id": network_id, "binding:vnic_type": "baremetal"});
        self.create("port", port)
    }

    pub fn add_router_interface(&self, router_id: &str, subnet_id: &str) {
        let path = format!("routers/{router_id}/add_router_interface");
        self.request("PUT", &path, Some(&json!({"subnet_id": subnet_id})));
    }

    pub fn delete_router(&self, id: &str) {
        self.request("DELETE", &format!("routers/{id}"), None);
    }

    /// Returns the inconsistencies between Neutron and OVN that `neutron-ovn-db-sync-util` reports.
    pub fn inconsistencies(&self) -> BTreeSet<String> {
        let output = run_command(&self.directory, &["inconsistencies"], STARTUP_TIMEOUT).unwrap();
        output.lines().map(str::to_owned).collect()
    }
}

fn start_service(directory: &Path, service: &str, arguments: &[&str]) -> Daemon {
    DaemonCommand::new(service, SCRIPT, directory)
        .args([&directory.display().to_string(), service])
        .args(arguments.iter().copied())
        .start()
}

fn run_command(
    directory: &Path,
    arguments: &[&str],
    timeout: Duration,
) -> Result<String, CommandError> {
    run(Command::new(SCRIPT).arg(directory).args(arguments), timeout)
}

fn try_request(
    directory: &Path,
    port: u16,
    method: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<Value, CommandError> {
    let body = body.map(Value::to_string).unwrap_or_default();
    let response = run_command(
        directory,
        &["request", &port.to_string(), method, path, &body],
        REQUEST_TIMEOUT,
    )?;
    if response.trim().is_empty() {
        return Ok(Value::Null);
    }
    Ok(serde_json::from_str(&response).expect("Neutron responds with JSON"))
}
