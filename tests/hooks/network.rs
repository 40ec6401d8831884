//! Network namespaces.

use std::path::PathBuf;
use std::process::Command;

use crate::node::run;

/// A network namespace that is deleted on drop.
pub struct Network(String);

impl Network {
    pub fn new(name: &str) -> Self {
        let name = format!("{name}-{}", std::process::id());
        ip(&["netns", "add", &name]);
        ip(&["-n", &name, "link", "set", "lo", "up"]);
        Self(name)
    }

    pub fn name(&self) -> &str {
        &self.0
    }

    pub fn path(&self) -> PathBuf {
        PathBuf::from("/run/netns").join(&self.0)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _ = Command::new("ip")
            .args(["netns", "delete", &self.0])
            .status();
    }
}

#[track_caller]
pub fn ip(arguments: &[&str]) {
    run(Command::new("ip").args(arguments));
}
