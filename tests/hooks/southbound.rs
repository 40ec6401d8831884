//! A Southbound database without `ovn-northd`.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use test_support::binaries;

use crate::node::{Node, run, wait_until};

pub struct Southbound {
    server: Child,
    socket: PathBuf,
}

impl Southbound {
    pub fn start(node: &Node) -> Self {
        let file = node.path("sb.db");
        let socket = node.path("sb.sock");
        let schema = &binaries::schema("ovn-sb");
        run(Command::new("ovsdb-tool")
            .arg("create")
            .arg(&file)
            .arg(schema));

        let server = Command::new("ovsdb-server")
            .arg(&file)
            .arg(format!("--remote=punix:{}", socket.display()))
            .args(["--unixctl=none", "-vsyslog:off", "-vconsole:off"])
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let southbound = Self { server, socket };
        wait_until("the Southbound answers", || {
            southbound.try_sbctl(&["init"]).is_some()
        });
        southbound
    }

    pub fn remote(&self) -> String {
        format!("unix:{}", self.socket.display())
    }

    fn try_sbctl(&self, arguments: &[&str]) -> Option<String> {
        let db = format!("--db=unix:{}", self.socket.display());
        let output = Command::new("ovn-sbctl")
            .args([&db, "--timeout=5"])
            .args(arguments)
            .output()
            .unwrap();
        output
            .status
            .success()
            .then(|| String::from_utf8(output.stdout).unwrap().trim().to_owned())
    }

    /// Returns the UUID of the node's Chassis row.
    pub fn chassis(&self) -> String {
        self.try_sbctl(&["--bare", "--columns=_uuid", "find", "chassis", "name=id-1"])
            .unwrap()
    }
}

impl Drop for Southbound {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
