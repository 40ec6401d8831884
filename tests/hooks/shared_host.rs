//! Hosts that are not ours alone, and hosts after a power failure.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::{Child, Command, Stdio};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::node::{Node, OVSDB, VSWITCHD, until};
use super::userspace_datapath::{Network, ip};

/// A daemon that none of our entrypoints started. It ends with the test.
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

/// Our `ovsdb-server` does not start, says whom it met, and changes no file of the database.
#[track_caller]
fn refuses(node: &Node, foreign: &mut Foreign, names: &[&str]) {
    let database = std::fs::read(node.path("etc/conf.db")).ok();
    let mut ours = node.pod("pod-a").start(OVSDB);
    ours.wait_for_log("is running on this host");
    assert_eq!(ours.terminate(), 0, "{}", ours.log());
    let pid = foreign.0.id().to_string();
    for name in names.iter().chain(&[pid.as_str()]) {
        assert!(ours.log().contains(name), "{name}: {}", ours.log());
    }
    assert!(foreign.is_running());
    assert_eq!(std::fs::read(node.path("etc/conf.db")).ok(), database);
}

#[test]
fn field33_somebody_elses_ovsdb_server_is_met_whatever_its_files_are_called() {
    // (its database, its socket, its pid file), in the node's folders
    for (database, socket, pid_file) in [
        ("cni.db", "ovs/db.sock", "ovs/cni.pid"),
        ("cni.db", "ovs/db.sock", "cni.pid"),
        ("etc/conf.db", "cni.sock", "ovs/ovsdb-server.pid"),
        ("etc/conf.db", "cni.sock", "ovs/cni.pid"),
    ] {
        let node = Node::new();
        let path = |name: &str| node.path(name).display().to_string();
        assert!(
            Command::new("ovsdb-tool")
                .args(["create", &path(database)])
                .status()
                .unwrap()
                .success()
        );
        let arguments = [
            path(database),
            format!("--remote=punix:{}", path(socket)),
            format!("--pidfile={}", path(pid_file)),
            "--unixctl=none".into(),
        ];
        let mut foreign = Foreign::start(OVSDB, &arguments);
        until("it listens", || {
            std::os::unix::net::UnixStream::connect(node.path(socket)).is_ok()
        });
        refuses(
            &node,
            &mut foreign,
            &["another ovsdb-server", &path(pid_file)],
        );
    }
}

#[test]
fn field33_an_ovs_vswitchd_whose_server_is_away_does_not_get_ours_instead() {
    let node = Node::new();
    let path = |name: &str| node.path(name).display().to_string();
    let arguments = [
        format!("unix:{}", path("ovs/db.sock")),
        format!("--pidfile={}", path("cni.pid")),
        format!("--unixctl={}", path("ovs/ovs-vswitchd.77.ctl")),
        "--enable-dummy=system".into(),
        "--disable-system".into(),
    ];
    let mut foreign = Foreign::start(VSWITCHD, &arguments);
    until("it answers", || {
        std::os::unix::net::UnixStream::connect(node.path("ovs/ovs-vswitchd.77.ctl")).is_ok()
    });
    refuses(&node, &mut foreign, &["another ovs-vswitchd"]);
}

#[test]
fn field33_an_ovs_vswitchd_with_folders_of_its_own_has_the_same_kernel() {
    let mut node = Node::new();
    let network = Network::new("field33");
    node.network = Some(network.path());
    let theirs = node.path("theirs");
    std::fs::create_dir(&theirs).unwrap();
    let path = |name: &str| theirs.join(name).display().to_string();
    let arguments = [
        format!("--net={}", network.path().display()),
        "env".into(),
        format!("OVS_RUNDIR={}", theirs.display()),
        VSWITCHD.into(),
        format!("unix:{}", path("db.sock")),
        "--enable-dummy=system".into(),
        "--disable-system".into(),
    ];
    let mut foreign = Foreign::start("nsenter", &arguments);
    let socket = path(&format!("ovs-vswitchd.{}.ctl", foreign.0.id()));
    until("it answers", || {
        std::os::unix::net::UnixStream::connect(&socket).is_ok()
    });
    // This device tells that the kernel forwards for it.
    let network = network.path();
    let name = network.file_name().unwrap().to_str().unwrap();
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
    refuses(&node, &mut foreign, &["another ovs-vswitchd", &socket]);
    drop(foreign);
    let _server = node.pod("pod-a").start(OVSDB);
    until("the database answers", || {
        node.try_vsctl(&["--no-wait", "show"]).is_ok()
    });
}

#[test]
fn field58_a_database_behind_a_link_is_the_one_that_is_used() {
    let node = Node::new();
    let (link, real) = (node.path("etc/conf.db"), node.path("lib/conf.db"));
    std::fs::create_dir(node.path("lib")).unwrap();
    std::os::unix::fs::symlink("../lib/conf.db", &link).unwrap();
    let pod = node.pod("pod-a");
    for round in ["made where the link leads", "found there"] {
        let mut server = pod.start(OVSDB);
        until("the database answers", || {
            node.try_vsctl(&["--no-wait", "init"]).is_ok()
        });
        if round == "found there" {
            assert_eq!(
                node.vsctl(&["get", "open_vswitch", ".", "external_ids:theirs"]),
                "kept"
            );
        }
        node.configure("unix:/nonexistent");
        assert!(link.is_symlink() && real.is_file(), "{round}");
        assert_eq!(pod.pre_stop(OVSDB).code, 0);
        server.terminate();
    }
}

#[test]
fn field49_an_unreadable_database_is_kept_aside_and_a_new_one_takes_its_place() {
    let node = Node::new();
    let database = node.path("etc/conf.db");
    assert!(
        Command::new("ovsdb-tool")
            .arg("create")
            .arg(&database)
            .status()
            .unwrap()
            .success()
    );
    let whole = std::fs::read(&database).unwrap();
    let zeros = vec![0; 8192];
    let broken: [&[u8]; 5] = [
        b"",
        &whole[..whole.len() / 2],
        &zeros,
        b"not a database\n",
        &[&zeros[..100], &whole[100..]].concat(),
    ];
    for (number, content) in (1..).zip(broken) {
        std::fs::write(&database, content).unwrap();
        let pod = node.pod("pod-a");
        let mut server = pod.start(OVSDB);
        node.configure("unix:/nonexistent");
        let aside = node.path(&format!("etc/conf.db.broken-{number}"));
        assert!(
            server.log().contains(&aside.display().to_string()),
            "{}",
            server.log()
        );
        assert_eq!(std::fs::read(&aside).unwrap(), content);
        assert_eq!(pod.pre_stop(OVSDB).code, 0);
        server.terminate();
    }
    // A file whose last change was cut off is a good one.
    let settings = std::fs::read(&database).unwrap();
    std::fs::write(&database, &settings[..settings.len() - 10]).unwrap();
    let _server = node.pod("pod-a").start(OVSDB);
    until("the database answers", || {
        node.try_vsctl(&["--no-wait", "show"]).is_ok()
    });
    assert!(!node.path("etc/conf.db.broken-6").exists());
}

#[test]
fn field53_daemons_may_open_as_many_files_as_the_host_allows() {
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
fn field54_the_sockets_serve_their_group_after_each_start() {
    let mut node = Node::new();
    node.group = 42424;
    std::fs::set_permissions(node.path(""), std::fs::Permissions::from_mode(0o755)).unwrap();
    let as_neutron = |tool: &[&str]| {
        let mut command = Command::new("setpriv");
        command
            .args(["--reuid=42424", "--regid=42424", "--clear-groups", "--"])
            .args(tool);
        let output = command
            .env("OVS_RUNDIR", node.path("ovs"))
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{tool:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    };
    for uid in ["pod-a", "pod-b"] {
        let pod = node.pod(uid);
        let mut containers = pod.start_ovs();
        let socket = format!("--db=unix:{}", node.path("ovs/db.sock").display());
        as_neutron(&[
            "ovs-vsctl",
            "--timeout=5",
            &socket,
            "--may-exist",
            "add-br",
            "br-int",
        ]);
        as_neutron(&["ovs-ofctl", "dump-flows", "br-int"]);
        assert_eq!(node.path("ovs/db.sock").metadata().unwrap().gid(), 42424);
        for daemon in [VSWITCHD, OVSDB] {
            assert_eq!(pod.pre_stop(daemon).code, 0);
        }
        containers
            .iter_mut()
            .for_each(|container| assert_eq!(container.terminate(), 0));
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
        until(target, || appctl.output().unwrap().status.success());
    }
}

#[test]
fn local_port_listens_on_loopback_only() {
    let mut node = Node::new();
    let network = Network::new("local-port");
    let path = network.path();
    let name = path.file_name().unwrap().to_str().unwrap();
    ip(&["-n", name, "link", "set", "lo", "up"]);
    node.network = Some(network.path());
    let _server = node.pod("first").start_with(OVSDB, &["--local-port=6640"]);

    until("os-vif can connect", || {
        can_connect(name, "tcp:127.0.0.1:6640")
    });
    assert!(!can_connect(name, "tcp:127.0.0.2:6640"));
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
