//! Network devices and namespaces of the real kernel.

use std::fs::File;
use std::process::{Child, Command};

use nix::sched::{CloneFlags, setns};

use crate::daemon::{CommandError, run};
use crate::world::DEFAULT_TIMEOUT;
use crate::{poll_until, poll_until_true};

fn try_ip(command: &str) -> Result<String, CommandError> {
    let mut ip = Command::new("ip");
    run(ip.args(command.split_whitespace()), DEFAULT_TIMEOUT)
}

/// Runs `ip` in the host's namespace, and returns its output.
#[track_caller]
pub fn ip(command: &str) -> String {
    try_ip(command).unwrap()
}

/// A network device that is deleted on drop.
pub struct Device(String);

impl Device {
    /// Runs the `ip` command that creates the device `name`.
    pub fn create(name: &str, command: &str) -> Self {
        // A killed test may have left it behind.
        drop(Self(name.to_owned()));
        ip(command);
        Self(name.to_owned())
    }

    /// Creates a veth pair. The peer is up, and has the suffix `-p`.
    pub fn veth(name: &str) -> Self {
        let command = format!("link add name {name} type veth peer name {name}-p");
        let device = Self::create(name, &command);
        ip(&format!("link set {name}-p up"));
        device
    }

    pub fn is_up(&self) -> bool {
        !ip(&format!("link show dev {} up", self.0))
            .trim()
            .is_empty()
    }

    #[track_caller]
    pub fn wait_up(&self) {
        poll_until(&format!("{} to be up", self.0), DEFAULT_TIMEOUT, || {
            self.is_up().then_some(()).ok_or("down")
        });
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        let _ = try_ip(&format!("link del {}", self.0));
    }
}

/// A process that holds a network namespace.
pub struct Namespace(Child);

impl Namespace {
    pub fn create() -> Self {
        let process = Command::new("unshare")
            .args(["--net", "sleep", "3600"])
            .spawn();
        let namespace = Self(process.unwrap());
        let identify = |path: &str| std::fs::read_link(path).unwrap();
        poll_until_true("the namespace", DEFAULT_TIMEOUT, || {
            identify(&namespace.path()) != identify("/proc/thread-self/ns/net")
        });
        namespace
    }

    /// Moves the peer of the veth `uplink` into a new namespace, as `eth0`.
    pub fn behind(uplink: &str) -> Self {
        let router = Self::create();
        ip(&format!(
            "link set {uplink}-p down netns {} name eth0",
            router.pid()
        ));
        router.ip("link set eth0 up");
        router
    }

    /// What `ip link` accepts after `netns`.
    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.pid())
    }

    /// Runs `ip` in the namespace, and returns its output.
    #[track_caller]
    pub fn ip(&self, command: &str) -> String {
        self.sh(&format!("ip {command}"))
    }

    /// Runs a shell script in the namespace, and returns its output.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        let mut shell = Command::new("nsenter");
        shell.args([&format!("--net={}", self.path()), "sh", "-ec", script]);
        run(&mut shell, DEFAULT_TIMEOUT).unwrap()
    }

    /// Calls `work` in the namespace. The sockets and threads that it creates stay there.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        let previous = File::open("/proc/thread-self/ns/net").unwrap();
        setns(File::open(self.path()).unwrap(), CloneFlags::CLONE_NEWNET).unwrap();
        let result = work();
        setns(previous, CloneFlags::CLONE_NEWNET).unwrap();
        result
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
