//! Runs Neutron with the ML2/OVN driver against the test's OVN databases.
//!
//! This comprises the API server, which also reschedules gateways, the OVN maintenance worker and
//! MariaDB. There is no Keystone and no message bus.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_support::central::Central;
use test_support::daemon::{CommandError, Daemon, DaemonCommand, run};
use test_support::{poll_until, scratch};

const PROJECT_ID: &str = "0123456789abcdef0123456789abcdef";

/// Importing Neutron's Python modules is slow on a loaded machine.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// See EXIT CODES in curl(1).
const CURL_COULDNT_CONNECT: i32 = 7;
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Creates the database and its tables. The only argument is the SQLAlchemy URL.
const CREATE_SCHEMA: &str = "\
import sys, sqlalchemy
from neutron.db.migration.models import head
server = sqlalchemy.create_engine(sys.argv[1].replace('/neutron?', '/?'))
with server.begin() as connection:
    connection.execute(sqlalchemy.text('CREATE DATABASE neutron CHARACTER SET utf8mb3'))
head.get_metadata().create_all(sqlalchemy.create_engine(sys.argv[1]))
";

/// A running Neutron. Its processes are killed on drop.
pub struct Neutron {
    api: Daemon,
    _maintenance_worker: Daemon,
    _mariadb: Daemon,
    port: u16,
    directory: PathBuf,
    venv: PathBuf,
}

impl Neutron {
    /// Starts Neutron with an empty database and waits until its API responds.
    pub fn start(directory: PathBuf, central: &Central) -> Self {
        let venv: PathBuf = std::env::var_os("NEUTRON_VENV")
            .expect("NEUTRON_VENV must be set to the output of tests/neutron/install")
            .into();
        fs::create_dir_all(directory.join("state/lock")).unwrap();

        let (mariadb, database_url) = start_mariadb(&directory);
        let config_file = directory.join("neutron.conf");
        let config = render_config(&directory, &database_url, &venv, central);
        fs::write(&config_file, config).unwrap();

        let mut python = Command::new(venv.join("bin/python"));
        python.args(["-W", "ignore", "-c", CREATE_SCHEMA, &database_url]);
        run(&mut python, STARTUP_TIMEOUT).expect("failed to create Neutron's tables");

        let port = scratch::free_port();
        let api = DaemonCommand::new("neutron-api", venv.join("bin/uwsgi"), &directory)
            .args(["--http-socket", &format!("127.0.0.1:{port}")])
            .args(["--module", "neutron.wsgi.api:application"])
            .args(["--master", "--die-on-term", "--lazy-apps"])
            .args(["--enable-threads", "--processes", "1", "--threads", "1"])
            .args(["--set-ph", "start-time=%t"])
            .path_env("OS_NEUTRON_CONFIG_DIR", &directory)
            .env("OS_NEUTRON_CONFIG_FILES", "neutron.conf")
            .start();
        poll_until("the Neutron API to respond", STARTUP_TIMEOUT, || {
            try_request(port, "GET", "networks", None)
                .map_err(|error| format!("{error}; {}", api.log_tail(5)))
        });

        // Started after the API, because both populate the database at startup.
        let binary = venv.join("bin/neutron-ovn-maintenance-worker");
        let maintenance_worker = DaemonCommand::new("neutron-maintenance", binary, &directory)
            .path_arg("--config-file", &config_file)
            .start();
        Self {
            api,
            _maintenance_worker: maintenance_worker,
            _mariadb: mariadb,
            port,
            directory,
            venv,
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
            match try_request(self.port, method, path, body) {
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
    fn create(&self, kind: &str, mut fields: Value) -> String {
        fields["project_id"] = json!(PROJECT_ID);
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

    pub fn delete_router(&self, id: &str) {
        self.request("DELETE", &format!("routers/{id}"), None);
    }

    /// Returns the inconsistencies between Neutron and OVN that `neutron-ovn-db-sync-util` reports.
    pub fn inconsistencies(&self) -> BTreeSet<String> {
        let log_file = self.directory.join("sync.log");
        let _ = fs::remove_file(&log_file);

        let mut command = Command::new(self.venv.join("bin/neutron-ovn-db-sync-util"));
        command
            .arg("--config-file")
            .arg(self.directory.join("neutron.conf"))
            .args(["--ovn-neutron_sync_mode", "log"])
            .arg("--log-file")
            .arg(&log_file);
        run(&mut command, STARTUP_TIMEOUT).expect("neutron-ovn-db-sync-util failed");

        let log = fs::read_to_string(log_file).unwrap();
        assert!(log.contains("sync"), "the check did not run: {log}");
        log.lines().filter_map(parse_inconsistency).collect()
    }
}

fn parse_inconsistency(line: &str) -> Option<String> {
    if !line.contains(" WARNING ") && !line.contains(" ERROR ") {
        return None;
    }
    // Skip the request ID in brackets, which differs between runs.
    let (_, rest) = line.split_once("ovn_db_sync [")?;
    let (_, message) = rest.split_once("] ")?;

    // Neutron maintains host mappings itself, in response to chassis registrations.
    if message.contains("SegmentHostMapping") {
        return None;
    }
    Some(message.to_owned())
}

/// Starts MariaDB on a Unix socket, and returns it with the SQLAlchemy URL of Neutron's database.
fn start_mariadb(directory: &Path) -> (Daemon, String) {
    let data_dir = directory.join("mariadb");
    fs::create_dir_all(&data_dir).unwrap();
    let data_dir_flag = format!("--datadir={}", data_dir.display());

    let mut install = Command::new("mariadb-install-db");
    install
        .args(["--no-defaults", "--user=root", &data_dir_flag])
        .args(["--skip-test-db", "--auth-root-authentication-method=normal"]);
    run(&mut install, STARTUP_TIMEOUT).expect("failed to initialize MariaDB");

    let socket = data_dir.join("socket");
    let mariadb = DaemonCommand::new("mariadb", "/usr/sbin/mariadbd", directory)
        .args(["--no-defaults", "--user=root", &data_dir_flag])
        .args(["--skip-networking", "--skip-grant-tables"])
        // Test data does not need to survive a crash.
        .arg("--innodb-flush-log-at-trx-commit=0")
        .arg("--innodb-buffer-pool-size=64M")
        .arg(format!("--socket={}", socket.display()))
        .start();
    poll_until("MariaDB to listen", STARTUP_TIMEOUT, || {
        UnixStream::connect(&socket)
    });

    let url = format!(
        "mysql+pymysql://root@localhost/neutron?unix_socket={}",
        socket.display()
    );
    (mariadb, url)
}

fn render_config(directory: &Path, database_url: &str, venv: &Path, central: &Central) -> String {
    let directory = directory.display();
    let venv = venv.display();
    let northbound = central.northbound.members[0].socket.display();
    let southbound = central.southbound.members[0].socket.display();
    format!(
        "\
[DEFAULT]
core_plugin = ml2
service_plugins = ovn-router
auth_strategy = noauth
transport_url = fake://
state_path = {directory}/state
api_paste_config = {venv}/etc/neutron/api-paste.ini

[database]
connection = {database_url}

[oslo_concurrency]
lock_path = {directory}/state/lock

[ml2]
mechanism_drivers = ovn
type_drivers = geneve,flat
tenant_network_types = geneve
extension_drivers = port_security

[ml2_type_flat]
flat_networks = physnet1

[ml2_type_geneve]
vni_ranges = 1:1000
max_header_size = 38

[ovn]
ovn_l3_scheduler = leastloaded
ovn_nb_connection = unix:{northbound}
ovn_sb_connection = unix:{southbound}
"
    )
}

fn try_request(
    port: u16,
    method: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<Value, CommandError> {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--fail-with-body", "--max-time", "150", "-X", method])
        .args(["-H", "X-Roles: admin"])
        .args(["-H", &format!("X-Project-Id: {PROJECT_ID}")])
        .arg(format!("http://127.0.0.1:{port}/v2.0/{path}"));
    if let Some(body) = body {
        curl.args(["-H", "Content-Type: application/json"])
            .args(["-d", &body.to_string()]);
    }

    let response = run(&mut curl, Duration::from_secs(155))?;
    if response.trim().is_empty() {
        return Ok(Value::Null);
    }
    Ok(serde_json::from_str(&response).expect("Neutron responds with JSON"))
}
