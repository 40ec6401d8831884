//! Network devices and namespaces of the real kernel.

use std::process::{Child, Command};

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

/// A process that holds a network namespace, with the device `eth0` in it.
pub struct Router(Child);

impl Router {
    /// Moves the peer of the veth `uplink` into a new namespace.
    pub fn behind(uplink: &str) -> Self {
        let process = Command::new("unshare")
            .args(["--net", "sleep", "3600"])
            .spawn();
        let router = Self(process.unwrap());
        let pid = router.0.id().to_string();
        let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net")).unwrap();
        poll_until_true("the namespace", DEFAULT_TIMEOUT, || {
            namespace(&pid) != namespace("self")
        });

        ip(&format!("link set {uplink}-p down netns {pid} name eth0"));
        router.ip("link set eth0 up");
        router
    }

    /// Runs `ip` in the namespace, and returns its output.
    pub fn ip(&self, command: &str) -> String {
        let mut ip = Command::new("nsenter");
        ip.args(["--net", "--target", &self.0.id().to_string(), "ip"]);
        run(ip.args(command.split_whitespace()), DEFAULT_TIMEOUT).unwrap()
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
