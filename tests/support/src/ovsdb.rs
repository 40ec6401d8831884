//! Bare `ovsdb-server` processes for the OVSDB client tests and the database benchmark.
//!
//! Each server listens on its own loopback address and is killed when its handle is dropped.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::binaries;
use crate::pki::{CertificateAuthority, Identity};
use crate::poll_until;

const CLIENT_PORT: u16 = 6641;
const RAFT_PORT: u16 = 6643;
const STARTUP_TIMEOUT: Duration = Duration::from_secs(90);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// One of the OVN databases.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Database {
    pub name: &'static str,
    schema: &'static str,
    ctl_binary: &'static str,
}

pub const NORTHBOUND: Database = Database {
    name: "OVN_Northbound",
    schema: "ovn-nb",
    ctl_binary: "ovn-nbctl",
};
pub const SOUTHBOUND: Database = Database {
    name: "OVN_Southbound",
    schema: "ovn-sb",
    ctl_binary: "ovn-sbctl",
};

/// Returns a loopback address that no concurrent test uses.
///
/// The address is in 127.128.0.0/9, which avoids 127.0.0.1. The host part consists of 14 bits of
/// the PID and a 9-bit counter.
pub fn unique_loopback_ip() -> IpAddr {
    static COUNTER: AtomicU16 = AtomicU16::new(1);
    let counter = u32::from(COUNTER.fetch_add(1, Ordering::Relaxed)) & 0x1ff;
    let pid = std::process::id() & 0x3fff;
    Ipv4Addr::from(0x7f80_0000 | pid << 9 | counter).into()
}

/// Runs a command and returns its stdout. Panics if it fails.
#[track_caller]
fn run(command: &mut Command) -> String {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The protocol that servers use with clients and with each other.
#[derive(Clone, Copy)]
pub enum Transport<'a> {
    Tcp,
    /// TLS, with a certificate that this CA issues for the server's IP address.
    Tls(&'a CertificateAuthority),
}

/// An `ovsdb-server` that serves one database on a Unix socket and a TCP port.
pub struct Server {
    directory: PathBuf,
    ip: IpAddr,
    database: Database,
    tls_arguments: Option<[String; 3]>,
    /// The upstream servers, if this is a relay.
    relay_source: Option<String>,
    process: Option<Child>,
}

impl Server {
    fn new(directory: &Path, database: Database, transport: Transport) -> Self {
        fs::create_dir_all(directory).unwrap();
        let mut server = Self {
            directory: directory.to_owned(),
            ip: unique_loopback_ip(),
            database,
            tls_arguments: None,
            relay_source: None,
            process: None,
        };
        if let Transport::Tls(ca) = transport {
            server.configure_tls(ca, &ca.identity_for(&server.ip.to_string()));
        }
        server
    }

    fn configure_tls(&mut self, ca: &CertificateAuthority, identity: &Identity) {
        let files = ca.write(&self.directory, "server", identity);
        self.tls_arguments = Some(files.ovs_arguments());
    }

    /// Starts a standalone server with an empty database.
    pub fn standalone(directory: &Path, database: Database, transport: Transport) -> Self {
        let mut server = Self::new(directory, database, transport);
        server.ovsdb_tool("create", &[&binaries::schema(database.schema)]);
        server.start();
        server
    }

    /// Starts a standalone Northbound server that presents `identity` and trusts `ca`.
    pub fn with_identity(directory: &Path, ca: &CertificateAuthority, identity: &Identity) -> Self {
        let mut server = Self::new(directory, NORTHBOUND, Transport::Tcp);
        server.configure_tls(ca, identity);
        server.ovsdb_tool("create", &[&binaries::schema(NORTHBOUND.schema)]);
        server.start();
        server
    }

    /// Starts a relay of the database at `remotes`.
    pub fn relay(
        directory: &Path,
        database: Database,
        remotes: &str,
        transport: Transport,
    ) -> Self {
        let mut server = Self::new(directory, database, transport);
        server.relay_source = Some(remotes.to_owned());
        server.start();
        server
    }

    /// Returns the path of the database file.
    pub fn database_file(&self) -> PathBuf {
        self.directory.join("db")
    }

    fn socket_path(&self) -> PathBuf {
        self.directory.join("db.sock")
    }

    fn control_path(&self) -> PathBuf {
        self.directory.join("ctl")
    }

    fn scheme(&self) -> &'static str {
        if self.tls_arguments.is_some() {
            "ssl"
        } else {
            "tcp"
        }
    }

    /// Returns the TCP address for clients.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, CLIENT_PORT)
    }

    /// Returns the `unix:` remote.
    pub fn unix_remote(&self) -> String {
        format!("unix:{}", self.socket_path().display())
    }

    /// Returns the `tcp:` or `ssl:` remote.
    pub fn remote(&self) -> String {
        format!("{}:{}", self.scheme(), self.address())
    }

    fn raft_remote(&self) -> String {
        format!("{}:{}:{RAFT_PORT}", self.scheme(), self.ip)
    }

    /// Starts the process and waits until it accepts connections.
    pub fn start(&mut self) {
        self.kill();
        let socket = self.socket_path();
        let _ = fs::remove_file(&socket);

        let log = self.directory.join("log");
        let mut command = Command::new("ovsdb-server");
        command
            .args(["--no-chdir", "-vconsole:off", "-vsyslog:off"])
            .arg(format!("--unixctl={}", self.control_path().display()))
            .arg(format!("--log-file={}", log.display()))
            .arg(format!("--remote=punix:{}", socket.display()))
            .arg(format!(
                "--remote=p{}:{CLIENT_PORT}:{}",
                self.scheme(),
                self.ip
            ))
            .args(self.tls_arguments.iter().flatten())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        match &self.relay_source {
            Some(remotes) => command.arg(format!("relay:{}:{remotes}", self.database.name)),
            None => command.arg(self.database_file()),
        };
        self.process = Some(command.spawn().expect("failed to start ovsdb-server"));

        poll_until("the Unix socket", STARTUP_TIMEOUT, || {
            UnixStream::connect(&socket)
        });
        poll_until("the TCP port", STARTUP_TIMEOUT, || {
            TcpStream::connect(self.address())
        });
        poll_until("the control socket", STARTUP_TIMEOUT, || {
            UnixStream::connect(self.control_path())
        });
    }

    /// Kills the process, if it is running, and waits for it to exit.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Suspends the process with `SIGSTOP`.
    pub fn pause(&self) {
        self.signal(Signal::SIGSTOP);
    }

    /// Resumes the process with `SIGCONT`.
    pub fn resume(&self) {
        self.signal(Signal::SIGCONT);
    }

    fn signal(&self, signal: Signal) {
        let process = self.process.as_ref().expect("the server is not running");
        kill(Pid::from_raw(process.id().cast_signed()), signal).unwrap();
    }

    /// Runs an `ovsdb-tool` subcommand on the database file.
    pub fn ovsdb_tool(&self, subcommand: &str, arguments: &[&str]) {
        run(Command::new("ovsdb-tool")
            .arg(subcommand)
            .arg(self.database_file())
            .args(arguments));
    }

    /// Runs `ovs-appctl` against this server and returns its output.
    pub fn appctl(&self, arguments: &[&str]) -> String {
        run(Command::new("ovs-appctl")
            .arg("-t")
            .arg(self.control_path())
            .args(arguments))
    }

    fn cluster_status(&self) -> String {
        self.appctl(&["cluster/status", self.database.name])
    }

    /// Returns `true` if the server is running and is the Raft leader.
    pub fn is_leader(&self) -> bool {
        self.process.is_some() && self.cluster_status().contains("Role: leader")
    }

    /// Runs `ovn-nbctl` or `ovn-sbctl` against this server and returns its output.
    pub fn ctl(&self, arguments: &[&str]) -> String {
        run(Command::new(self.database.ctl_binary)
            .arg("--no-leader-only")
            .arg(format!("--db={}", self.unix_remote()))
            .args(arguments))
    }

    /// Like [`Self::ctl`], for a command line whose arguments are separated by whitespace.
    pub fn ctl_line(&self, command_line: &str) -> String {
        self.ctl(&Vec::from_iter(command_line.split_whitespace()))
    }

    /// Returns the UUIDs of the rows that match `condition`, separated by whitespace.
    pub fn find_uuid(&self, table: &str, condition: &str) -> String {
        let output = self.ctl(&["--bare", "--columns=_uuid", "find", table, condition]);
        output.trim().to_owned()
    }

    /// Dumps the database as one line of JSON per table.
    pub fn dump(&self) -> String {
        run(Command::new("ovsdb-client").args([
            "-f",
            "json",
            "dump",
            &self.unix_remote(),
            self.database.name,
        ]))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The members of one Raft cluster.
pub struct Cluster {
    pub members: Vec<Server>,
}

impl Cluster {
    /// Starts `size` members, and waits until all have joined and a leader is elected.
    pub fn start(directory: &Path, database: Database, size: usize, transport: Transport) -> Self {
        let mut members: Vec<Server> = Vec::new();
        for index in 0..size {
            let mut server = Server::new(&directory.join(index.to_string()), database, transport);
            let local = server.raft_remote();
            match members.first() {
                None => server.ovsdb_tool(
                    "create-cluster",
                    &[&binaries::schema(database.schema), &local],
                ),
                Some(first) => server.ovsdb_tool(
                    "join-cluster",
                    &[database.name, &local, &first.raft_remote()],
                ),
            }
            server.start();
            members.push(server);
        }

        for member in &members {
            poll_until("cluster membership", ELECTION_TIMEOUT, || {
                let status = member.cluster_status();
                if status.contains("Status: cluster member") {
                    Ok(())
                } else {
                    Err(status)
                }
            });
        }

        let cluster = Self { members };
        cluster.leader();
        cluster
    }

    /// Returns the comma-separated remotes of all members.
    pub fn remotes(&self) -> String {
        let remotes: Vec<String> = self.members.iter().map(Server::remote).collect();
        remotes.join(",")
    }

    /// Waits for a leader and returns its index in [`Self::members`].
    pub fn leader(&self) -> usize {
        poll_until("a leader", ELECTION_TIMEOUT, || {
            self.members
                .iter()
                .position(Server::is_leader)
                .ok_or("no leader")
        })
    }
}
