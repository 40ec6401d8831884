//! Another program has filled the file system of the run directory.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;
use test_support::daemon::run;
use test_support::poll_until_true;
use test_support::sidecar::system_id;
use test_support::world::DEFAULT_TIMEOUT;

use crate::fixture::{Fixture, NODE};

/// A small tmpfs on the node's run directory.
struct RunDirectory(PathBuf);

impl RunDirectory {
    fn mount(fixture: &Fixture) -> Self {
        let path = fixture.world.node(NODE).run_dir.clone();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=4m", "tmpfs"]);
        run(mount.arg(&path), DEFAULT_TIMEOUT).unwrap();
        Self(path)
    }

    fn fill(&self, name: &str) {
        fs::write(self.0.join(name), vec![0; 4 << 20]).unwrap_err();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.join(name)).unwrap_or_default()
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        let _ = run(
            Command::new("umount").arg("-l").arg(&self.0),
            DEFAULT_TIMEOUT,
        );
    }
}

fn start(test: &str) -> (Fixture, RunDirectory) {
    let fixture = Fixture::new(test);
    let directory = RunDirectory::mount(&fixture);
    let fixture = fixture.apply(&system_id(NODE));
    poll_until_true("the agent to write its files", DEFAULT_TIMEOUT, || {
        directory.read("has-gateway-rows") == "false"
    });
    (fixture, directory)
}

fn add_gateway_rows(fixture: &Fixture) {
    let status = json!({"lifecycle": {"hasGatewayRows": true}});
    fixture.world.merge_node_status(NODE, status);
}

#[test]
fn hooks_still_protect_the_traffic() {
    let (fixture, directory) = start("agent-full");
    fixture.vsctl("add-br br-int");
    directory.fill("other");

    add_gateway_rows(&fixture);
    poll_until_true("the hooks to learn of the rows", DEFAULT_TIMEOUT, || {
        directory.read("has-gateway-rows") == "true"
    });
    directory.fill("more");
    let _switch = fixture.start_vswitchd(&[]);
    poll_until_true("flow-restore-wait to be set", DEFAULT_TIMEOUT, || {
        let settings = fixture.vsctl("get open_vswitch . other_config");
        settings.contains("flow-restore-wait")
    });

    let condition = fixture.wait_condition("ChecksPassed", "False/ProblemsFound");
    assert!(condition.contains("is full"), "{condition}");
    fs::remove_file(directory.0.join("other")).unwrap();
    fixture.wait_condition("ChecksPassed", "True");
}

#[test]
fn agent_keeps_reporting_without_its_reserve() {
    let (mut fixture, directory) = start("agent-no-reserve");
    directory.fill("other");
    let _ = fs::remove_file(directory.0.join("reserve"));
    directory.fill("more");

    add_gateway_rows(&fixture);
    poll_until_true("two heartbeats", DEFAULT_TIMEOUT, || {
        fixture.chassis_node()["status"]["heartbeat"].as_i64() > Some(1)
    });
    fixture.wait_condition("ChecksPassed", "False/ProblemsFound");

    let log = fixture.agent_log();
    assert_eq!(log.matches("is full").count(), 1, "{log:.2000}");
    assert!(!log.contains("No space left"), "{log:.2000}");
    let agent = fixture.world.node_mut(NODE).agent.as_mut().unwrap();
    assert!(agent.terminate(DEFAULT_TIMEOUT).success());
}
