//! The central OVN databases, either standalone or as Raft clusters.
//!
//! Clients connect over TLS through one proxy per member, so that tests can interrupt connections.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::daemon::{CommandError, Daemon, DaemonCommand, LOG_TO_CONSOLE, run};
use crate::pki::{CertificateAuthority, TlsFiles};
use crate::proxy::{Proxy, ProxyMode};
use crate::{binaries, poll_until, scratch};

const CREATE_TIMEOUT: Duration = Duration::from_secs(10);
const STARTUP_TIMEOUT: Duration = Duration::from_secs(20);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);

/// Identifies one of the two OVN databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schema {
    Northbound,
    Southbound,
}

impl Schema {
    /// Returns the name of the database.
    pub fn database(self) -> &'static str {
        match self {
            Self::Northbound => "OVN_Northbound",
            Self::Southbound => "OVN_Southbound",
        }
    }

    fn abbreviation(self) -> &'static str {
        match self {
            Self::Northbound => "nb",
            Self::Southbound => "sb",
        }
    }

    fn path(self) -> String {
        binaries::schema(&format!("ovn-{}", self.abbreviation()))
    }
}

/// One `ovsdb-server` and the proxy in front of it.
pub struct Member {
    pub daemon: Daemon,
    pub proxy: Proxy,
    /// The Unix socket, which bypasses the proxy.
    pub socket: PathBuf,
    /// The socket for `ovs-appctl`.
    pub control: PathBuf,
}

impl Member {
    /// Starts a server for `database`, which is a file name or a `relay:` specification.
    fn start(name: &str, directory: &Path, tls: &TlsFiles, database: &str) -> Self {
        let socket = directory.join(format!("{name}.sock"));
        let control = directory.join(format!("{name}.ctl"));
        let port = scratch::free_port();

        let daemon = DaemonCommand::new(name, "ovsdb-server", directory)
            .arg(database)
            .arg(format!("--remote=punix:{}", socket.display()))
            .arg(format!("--remote=pssl:{port}:127.0.0.1"))
            .arg(format!("--unixctl={}", control.display()))
            .args(tls.ovs_arguments())
            .args(LOG_TO_CONSOLE)
            .start();
        Self {
            daemon,
            proxy: Proxy::for_port(port),
            socket,
            control,
        }
    }

    fn unix_remote(&self) -> String {
        format!("unix:{}", self.socket.display())
    }

    fn cluster_status(&self, schema: Schema) -> Result<String, CommandError> {
        let mut command = Command::new("ovs-appctl");
        command
            .args(["--timeout=1", "-t"])
            .arg(&self.control)
            .args(["cluster/status", schema.database()]);
        run(&mut command, Duration::from_secs(2))
    }

    fn is_leader(&self, schema: Schema) -> bool {
        self.daemon.is_active()
            && self
                .cluster_status(schema)
                .is_ok_and(|status| status.contains("Role: leader"))
    }
}

/// The Northbound or the Southbound database.
pub struct Database {
    pub schema: Schema,
    pub members: Vec<Member>,
    clustered: bool,
}

impl Database {
    fn start(schema: Schema, size: usize, directory: &Path, tls: &TlsFiles) -> Self {
        let raft_remotes: Vec<String> = (0..size)
            .map(|_| format!("ssl:127.0.0.1:{}", scratch::free_port()))
            .collect();
        let clustered = size > 1;

        let mut members = Vec::new();
        for (index, raft_remote) in raft_remotes.iter().enumerate() {
            let name = format!("{}{index}", schema.abbreviation());
            let file = directory.join(format!("{name}.db")).display().to_string();

            let mut tool = Command::new("ovsdb-tool");
            if !clustered {
                tool.args(["create", &file, &schema.path()]);
            } else if index == 0 {
                tool.args(["create-cluster", &file, &schema.path(), raft_remote]);
            } else {
                tool.args(["join-cluster", &file, schema.database()]);
                tool.args([raft_remote, &raft_remotes[0]]);
            }
            run(&mut tool, CREATE_TIMEOUT).expect("failed to create the database");

            members.push(Member::start(&name, directory, tls, &file));
        }

        let database = Self {
            schema,
            members,
            clustered,
        };
        for member in &database.members {
            poll_until("the database to be ready", STARTUP_TIMEOUT, || {
                database.check_ready(member)
            });
        }
        database
    }

    fn check_ready(&self, member: &Member) -> anyhow::Result<()> {
        if self.clustered {
            let status = member.cluster_status(self.schema)?;
            if !status.to_lowercase().contains("status: cluster member") {
                anyhow::bail!(status);
            }
        }

        let mut command = Command::new("ovsdb-client");
        command.args(["--timeout=2", "list-dbs", &member.unix_remote()]);
        run(&mut command, Duration::from_secs(3))?;
        Ok(())
    }

    /// Returns the comma-separated remotes of the proxies, as an OVNCentral's status lists them.
    pub fn addresses(&self) -> String {
        self.members
            .iter()
            .map(|member| format!("ssl:127.0.0.1:{}", member.proxy.port))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Returns the comma-separated Unix remotes of the members that are neither killed nor paused.
    pub fn sockets(&self) -> String {
        self.members
            .iter()
            .filter(|member| member.daemon.is_active())
            .map(Member::unix_remote)
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Sets the mode of every member's proxy.
    pub fn set_proxy_mode(&self, mode: ProxyMode) {
        for member in &self.members {
            member.proxy.set_mode(mode);
        }
    }

    /// Waits until a member reports that it is the leader, and returns its index.
    pub fn leader(&self) -> usize {
        if !self.clustered {
            return 0;
        }
        poll_until("a Raft leader", ELECTION_TIMEOUT, || {
            self.members
                .iter()
                .position(|member| member.is_leader(self.schema))
                .ok_or("no member is the leader")
        })
    }

    /// Returns the indexes of all members except the leader.
    pub fn followers(&self) -> Vec<usize> {
        let leader = self.leader();
        (0..self.members.len())
            .filter(|index| *index != leader)
            .collect()
    }

    /// Dumps `table` as JSON, or all tables if `table` is empty.
    pub fn dump(&self, table: &str) -> String {
        let leader = &self.members[self.leader()];
        let mut command = Command::new("ovsdb-client");
        command
            .args(["--timeout=10", "-f", "json", "dump"])
            .arg(leader.unix_remote())
            .arg(self.schema.database());
        if !table.is_empty() {
            command.arg(table);
        }
        run(&mut command, Duration::from_secs(15)).expect("failed to dump the database")
    }

    /// Runs `ovn-nbctl` or `ovn-sbctl` and returns its output.
    fn try_ctl(&self, arguments: &[&str]) -> Result<String, CommandError> {
        let mut command = Command::new(format!("ovn-{}ctl", self.schema.abbreviation()));
        command
            .arg(format!("--db={}", self.sockets()))
            .arg("--timeout=15")
            .args(arguments);
        run(&mut command, Duration::from_secs(20))
    }

    /// Like [`Self::try_ctl`], but waits for a leader first and panics on failure.
    #[track_caller]
    fn ctl(&self, arguments: &[&str]) -> String {
        self.leader();
        self.try_ctl(arguments)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Returns the values of one column, in no particular order.
    fn list_column(&self, table: &str, column: &str) -> Vec<String> {
        let columns = format!("--columns={column}");
        self.ctl(&["--bare", "--no-headings", &columns, "list", table])
            .split_whitespace()
            .map(str::to_owned)
            .collect()
    }
}

/// Selects the processes that [`Central`] runs.
#[derive(Clone, Copy, Debug)]
pub struct Topology {
    /// The number of servers per database. More than one form a Raft cluster.
    pub members: usize,
    /// Whether to run a Southbound relay.
    pub relay: bool,
    /// Whether to run `ovn-northd`.
    pub northd: bool,
}

impl Default for Topology {
    fn default() -> Self {
        Self {
            members: 1,
            relay: false,
            northd: true,
        }
    }
}

impl Topology {
    /// Runs each database as a Raft cluster of three members.
    pub fn raft() -> Self {
        Self {
            members: 3,
            ..Self::default()
        }
    }

    pub fn with_relay(mut self) -> Self {
        self.relay = true;
        self
    }

    pub fn without_northd(mut self) -> Self {
        self.northd = false;
        self
    }
}

/// Writes the certificates that CobaltCore issues for the Northbound, Southbound and relay of the
/// OVNCentral `name`.
pub fn write_server_certificates(
    authority: &CertificateAuthority,
    directory: &Path,
    name: &str,
    namespace: &str,
) -> [TlsFiles; 3] {
    ["nb", "sb", "sb-relay"].map(|suffix| {
        let identity = authority.service_identity(&format!("{name}-{suffix}"), namespace);
        authority.write(directory, suffix, &identity)
    })
}

/// The processes and certificates that an OVNCentral stands for.
pub struct Central {
    pub northbound: Database,
    pub southbound: Database,
    pub relay: Option<Member>,
    pub northd: Option<Daemon>,
    pub authority: CertificateAuthority,
    /// The client certificate, as stored in the Secret that `clientSecretName` refers to.
    pub client: TlsFiles,
}

impl Central {
    /// Starts the databases of the OVNCentral `openstack/central`.
    pub fn start(topology: Topology, directory: &Path) -> Self {
        Self::start_named(topology, directory, "central", "openstack")
    }

    /// Starts the databases with the certificates that CobaltCore issues for this OVNCentral.
    pub fn start_named(topology: Topology, directory: &Path, name: &str, namespace: &str) -> Self {
        let authority = CertificateAuthority::new("ovn-central");
        let [nb_tls, sb_tls, relay_tls] =
            write_server_certificates(&authority, directory, name, namespace);
        let client = authority.write(directory, "client", &authority.identity("client", None));

        let northbound = Database::start(Schema::Northbound, topology.members, directory, &nb_tls);
        let southbound = Database::start(Schema::Southbound, topology.members, directory, &sb_tls);
        let relay = topology.relay.then(|| {
            let source = format!("relay:OVN_Southbound:{}", southbound.addresses());
            Member::start("relay", directory, &relay_tls, &source)
        });
        northbound.ctl(&["init"]);
        southbound.ctl(&["init"]);

        let northd = topology.northd.then(|| {
            let control = directory.join("northd.ctl");
            DaemonCommand::new("northd", "ovn-northd", directory)
                .arg(format!("--ovnnb-db={}", northbound.sockets()))
                .arg(format!("--ovnsb-db={}", southbound.sockets()))
                .arg(format!("--unixctl={}", control.display()))
                .args(LOG_TO_CONSOLE)
                .start()
        });
        Self {
            northbound,
            southbound,
            relay,
            northd,
            authority,
            client,
        }
    }

    /// Runs `ovn-sbctl` and returns its output, or a description of the failure.
    pub fn try_sbctl(&self, arguments: &[&str]) -> Result<String, CommandError> {
        self.southbound.try_ctl(arguments)
    }

    /// Waits for a leader, runs `ovn-nbctl` and returns its output. Panics on failure.
    #[track_caller]
    pub fn nbctl(&self, arguments: &[&str]) -> String {
        self.northbound.ctl(arguments)
    }

    /// Waits for a leader, runs `ovn-sbctl` and returns its output. Panics on failure.
    #[track_caller]
    pub fn sbctl(&self, arguments: &[&str]) -> String {
        self.southbound.ctl(arguments)
    }

    /// Returns the `chassis_name` of every Northbound `Gateway_Chassis` and `HA_Chassis` row,
    /// sorted.
    pub fn gateway_rows(&self) -> Vec<String> {
        let mut names = Vec::new();
        for table in ["gateway_chassis", "ha_chassis"] {
            names.extend(self.northbound.list_column(table, "chassis_name"));
        }
        names.sort();
        names
    }

    /// Returns the sorted names in the Southbound `Chassis` table.
    pub fn chassis_names(&self) -> Vec<String> {
        self.southbound_names("chassis")
    }

    /// Returns the sorted chassis names in a Southbound table.
    pub fn southbound_names(&self, table: &str) -> Vec<String> {
        let column = match table {
            "encap" => "chassis_name",
            _ => "name",
        };
        let mut names = self.southbound.list_column(table, column);
        names.sort();
        names
    }
}
