//! What the agent and the entrypoints cost a node on which nothing happens.
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::fixture::{NODE, Stage};

const MINUTE: Duration = Duration::from_secs(60);
/// Of `/proc/PID/stat`: a hundredth of a second on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;

fn read(process: &Path, name: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(process.join(name)).unwrap_or_default())
        .replace('\0', " ")
}

/// The processes of this program and of the daemons on the node.
fn processes(node: &Path) -> Vec<PathBuf> {
    let of_node = |process: &PathBuf| {
        let told = read(process, "environ") + &read(process, "cmdline");
        let is_one = ["ovn-chassis", "ovn-controller"].contains(&read(process, "comm").trim());
        is_one && told.contains(&node.display().to_string())
    };
    std::fs::read_dir("/proc")
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(of_node)
        .collect()
}

/// The processor time of a process and of the tools that it ran, in seconds.
fn cpu(process: &Path) -> f64 {
    let stat = read(process, "stat");
    let (_, rest) = stat.rsplit_once(") ").unwrap();
    // utime, stime, cutime and cstime are the fields 14 to 17; the first of `rest` is the third.
    let ticks = rest
        .split_whitespace()
        .skip(11)
        .take(4)
        .map(|ticks| ticks.parse::<f64>().unwrap());
    ticks.sum::<f64>() / TICKS_PER_SECOND
}

#[test]
#[ignore = "a measurement, it takes a minute: `cargo test --test agent idle -- --ignored --nocapture`"]
fn what_an_idle_node_costs() {
    let stage = Stage::applied("agent-idle");
    let _vswitchd = stage.start_vswitchd_as_process_1(&stage.pod_uid());
    let _controller = stage.start_ovn_controller();
    stage.wait_condition("ControllerReady", "True/Connected");
    stage.wait_condition("OVSReady", "True/Running");
    let processes = processes(&stage.world.node(NODE).folder);
    let before: Vec<f64> = processes.iter().map(|process| cpu(process)).collect();
    std::thread::sleep(MINUTE);
    for (process, before) in processes.iter().zip(before) {
        let command = read(process, "cmdline");
        let words: Vec<&str> = command.split(' ').take(4).collect();
        println!("{:.2} s  {}", cpu(process) - before, words.join(" "));
    }
}
