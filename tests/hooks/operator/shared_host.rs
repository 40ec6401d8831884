//! Hosts that are shared with other software, and hosts after a power failure.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::{Child, Command, Stdio};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::network::{Network, ip};
use crate::node::{Node, OVSDB, VSWITCHD, run, wait_until};

/// A daemon that none of our entrypoints started. It is killed on drop.
pub struct Foreign(Child);

impl Foreign {
    pub fn start(program: &str, arguments: &[String]) -> Self {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .args(["-vsyslog:off", "-vconsole:off"])
            .stdin(Stdio::null());
        Self(command.spawn().unwrap())
    }

    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    pub fn is_running(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }
}

impl Drop for Foreign {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Asserts that our `ovsdb-server` waits, names the foreign daemon and leaves the database alone.
#[track_caller]
fn assert_blocked(node: &Node, foreign: &mut Foreign, names: &[&str]) {
    let database = std::fs::read(node.path("etc/conf.db")).ok();
    let mut ours = node.pod("pod-a").start(OVSDB);
    ours.wait_for_log("is running on this host");
    assert_eq!(ours.terminate(), 0, "{}", ours.log());
    let pid = foreign.pid().to_string();

    for name in names.iter().chain(&[pid.as_str()]) {
        assert!(ours.log().contains(name), "{name}: {}", ours.log());
    }
    assert!(foreign.is_running());
    assert_eq!(std::fs::read(node.path("etc/conf.db")).ok(), database);
}

#[test]
fn detects_foreign_ovsdb_server() {
    for (database, socket, pid_file) in [
        ("cni.db", "ovs/db.sock", "ovs/cni.pid"),
        ("cni.db", "ovs/db.sock", "cni.pid"),
        ("etc/conf.db", "cni.sock", "ovs/ovsdb-server.pid"),
        ("etc/conf.db", "cni.sock", "ovs/cni.pid"),
    ] {
        let node = Node::new();
        run(Command::new("ovsdb-tool")
            .arg("create")
            .arg(node.path(database)));
        let arguments = [
            path(&node, database),
            format!("--remote=punix:{}", path(&node, socket)),
            format!("--pidfile={}", path(&node, pid_file)),
            "--unixctl=none".into(),
        ];
        let mut foreign = Foreign::start(OVSDB, &arguments);
        wait_until("it listens", || {
            std::os::unix::net::UnixStream::connect(node.path(socket)).is_ok()
        });
        assert_blocked(
            &node,
            &mut foreign,
            &["another ovsdb-server", &path(&node, pid_file)],
        );
    }
}

#[test]
fn detects_vswitchd_without_server() {
    let node = Node::new();
    let arguments = [
        format!("unix:{}", path(&node, "ovs/db.sock")),
        format!("--pidfile={}", path(&node, "cni.pid")),
        format!("--unixctl={}", path(&node, "ovs/ovs-vswitchd.77.ctl")),
        "--enable-dummy=system".into(),
        "--disable-system".into(),
    ];
    let mut foreign = Foreign::start(VSWITCHD, &arguments);
    wait_until("it answers", || {
        std::os::unix::net::UnixStream::connect(node.path("ovs/ovs-vswitchd.77.ctl")).is_ok()
    });
    assert_blocked(&node, &mut foreign, &["another ovs-vswitchd"]);
}

#[test]
fn detects_vswitchd_in_other_directory() {
    let mut node = Node::new();
    let network = Network::new("shared-datapath");
    node.network = Some(network.path());
    let theirs = node.path("theirs");
    std::fs::create_dir(&theirs).unwrap();
    let arguments = [
        format!("--net={}", network.path().display()),
        "env".into(),
        format!("OVS_RUNDIR={}", theirs.display()),
        VSWITCHD.into(),
        format!("unix:{}", path(&node, "theirs/db.sock")),
        "--enable-dummy=system".into(),
        "--disable-system".into(),
    ];
    let mut foreign = Foreign::start("nsenter", &arguments);
    let socket = path(
        &node,
        &format!("theirs/ovs-vswitchd.{}.ctl", foreign.0.id()),
    );
    wait_until("it answers", || {
        std::os::unix::net::UnixStream::connect(&socket).is_ok()
    });

    // This device indicates that the kernel datapath is in use.
    let name = network.name();
    ip(&[
        "-n",
        name,
        "link",
        "add",
        "ovs-system",
        "type",
        "veth",
        "peer",
        "name",
        "peer",
    ]);
    assert_blocked(&node, &mut foreign, &["another ovs-vswitchd", &socket]);
    drop(foreign);
    let _server = node.pod("pod-a").start(OVSDB);
    wait_until("the database responds", || {
        node.try_vsctl("--no-wait show").is_ok()
    });
}

#[test]
fn follows_database_symlink() {
    let node = Node::new();
    let link = node.path("etc/conf.db");
    let real = node.path("lib/conf.db");
    std::fs::create_dir(node.path("lib")).unwrap();
    std::os::unix::fs::symlink("../lib/conf.db", &link).unwrap();
    let pod = node.pod("pod-a");

    for round in ["first start", "restart"] {
        let mut server = pod.start(OVSDB);
        wait_until("the database responds", || {
            node.try_vsctl("--no-wait init").is_ok()
        });
        if round == "restart" {
            assert_eq!(node.vsctl("get open_vswitch . external_ids:theirs"), "kept");
        }
        node.configure("unix:/nonexistent");
        assert!(link.is_symlink() && real.is_file(), "{round}");
        assert_eq!(pod.pre_stop(OVSDB).code, 0);
        server.terminate();
    }
}

#[test]
fn replaces_corrupt_database() {
    let node = Node::new();
    let database = node.path("etc/conf.db");
    run(Command::new("ovsdb-tool").arg("create").arg(&database));
    let intact = std::fs::read(&database).unwrap();
    let zeros = vec![0; 8192];
    let broken: [&[u8]; 5] = [
        b"",
        &intact[..intact.len() / 2],
        &zeros,
        b"not a database\n",
        &[&zeros[..100], &intact[100..]].concat(),
    ];

    for (number, content) in (1..).zip(broken) {
        std::fs::write(&database, content).unwrap();
        let pod = node.pod("pod-a");
        let mut server = pod.start(OVSDB);
        node.configure("unix:/nonexistent");
        let backup = node.path(&format!("etc/conf.db.broken-{number}"));
        assert!(
            server.log().contains(&backup.display().to_string()),
            "{}",
            server.log()
        );
        assert_eq!(std::fs::read(&backup).unwrap(), content);
        assert_eq!(pod.pre_stop(OVSDB).code, 0);
        server.terminate();
    }

    // A file with a truncated last record is still usable.
    let settings = std::fs::read(&database).unwrap();
    std::fs::write(&database, &settings[..settings.len() - 10]).unwrap();
    let _server = node.pod("pod-a").start(OVSDB);
    wait_until("the database responds", || {
        node.try_vsctl("--no-wait show").is_ok()
    });
    assert!(!node.path("etc/conf.db.broken-6").exists());
}

#[test]
fn raises_the_open_file_limit() {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    assert!(hard > 1024, "the machine allows only {hard}");
    setrlimit(Resource::RLIMIT_NOFILE, 1024, hard).unwrap();
    let node = Node::new();
    let _containers = node.pod("pod-a").start_ovs();

    for daemon in [OVSDB, VSWITCHD] {
        let limits =
            std::fs::read_to_string(format!("/proc/{}/limits", node.pid(daemon).unwrap())).unwrap();
        let line = limits
            .lines()
            .find(|line| line.starts_with("Max open files"))
            .unwrap();
        assert_eq!(
            line.split_whitespace().nth(3),
            Some(hard.to_string().as_str()),
            "{daemon}: {line}"
        );
    }
}

#[test]
fn socket_group_keeps_access() {
    let node = Node::new();
    std::fs::set_permissions(node.path(""), std::fs::Permissions::from_mode(0o755)).unwrap();

    for uid in ["pod-a", "pod-b"] {
        let mut pod = node.pod(uid);
        pod.group = 42424;
        let mut containers = pod.start_ovs();
        let socket = format!("--db=unix:{}", node.path("ovs/db.sock").display());
        run_as_neutron(
            &node,
            &[
                "ovs-vsctl",
                "--timeout=5",
                &socket,
                "--may-exist",
                "add-br",
                "br-int",
            ],
        );
        run_as_neutron(&node, &["ovs-ofctl", "dump-flows", "br-int"]);
        assert_eq!(node.path("ovs/db.sock").metadata().unwrap().gid(), 42424);
        for daemon in [VSWITCHD, OVSDB] {
            assert_eq!(pod.pre_stop(daemon).code, 0);
        }
        for container in &mut containers {
            assert_eq!(container.terminate(), 0);
        }
    }
}

#[test]
fn ovs_appctl_finds_the_daemons_by_name() {
    let node = Node::new();
    let _containers = node.pod("first").start_ovs();

    for target in ["ovs-vswitchd", "ovsdb-server"] {
        let mut appctl = Command::new("ovs-appctl");
        appctl
            .env("OVS_RUNDIR", node.path("ovs"))
            .args(["-t", target, "version"]);
        wait_until(target, || appctl.output().unwrap().status.success());
    }
}

#[test]
fn local_port_listens_on_loopback_only() {
    let mut node = Node::new();
    let network = Network::new("local-port");
    let name = network.name();
    ip(&["-n", name, "link", "set", "lo", "up"]);
    node.network = Some(network.path());
    let _server = node.pod("first").start_with(OVSDB, &["--local-port=6640"]);

    wait_until("os-vif can connect", || {
        can_connect(name, "tcp:127.0.0.1:6640")
    });
    assert!(!can_connect(name, "tcp:127.0.0.2:6640"));
}

/// Runs a command as an unprivileged member of the socket group.
fn run_as_neutron(node: &Node, command: &[&str]) {
    run(Command::new("setpriv")
        .args(["--reuid=42424", "--regid=42424", "--clear-groups", "--"])
        .args(command)
        // That user may have no access to the tools of another Debian release in our cache.
        .env("PATH", "/usr/bin")
        .env("OVS_RUNDIR", node.path("ovs")));
}

fn path(node: &Node, name: &str) -> String {
    node.path(name).display().to_string()
}

fn can_connect(namespace: &str, remote: &str) -> bool {
    let arguments = [
        "netns",
        "exec",
        namespace,
        "ovsdb-client",
        "list-dbs",
        remote,
    ];
    Command::new("ip")
        .args(arguments)
        .output()
        .unwrap()
        .status
        .success()
}
