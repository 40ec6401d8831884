//! Measures the CPU usage of the agent and the entrypoints on an idle node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::fixture::{Fixture, NODE};

const MEASUREMENT_PERIOD: Duration = Duration::from_secs(60);
/// `USER_HZ`, the unit of the times in `/proc/PID/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

fn read(process: &Path, name: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(process.join(name)).unwrap_or_default())
        .replace('\0', " ")
}

/// Finds the node's `ovn-chassis` and `ovn-controller` processes.
fn find_processes(node_dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir("/proc")
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|process| belongs_to_node(process, node_dir))
        .collect()
}

fn belongs_to_node(process: &Path, node_dir: &Path) -> bool {
    let invocation = read(process, "environ") + &read(process, "cmdline");
    let is_ours = ["ovn-chassis", "ovn-controller"].contains(&read(process, "comm").trim());
    is_ours && invocation.contains(&node_dir.display().to_string())
}

/// The CPU time of a process and its reaped children, in seconds.
fn cpu_seconds(process: &Path) -> f64 {
    let stat = read(process, "stat");
    let (_, rest) = stat.rsplit_once(") ").unwrap();

    // utime, stime, cutime and cstime are fields 14 to 17; `rest` starts at field 3.
    let ticks = rest
        .split_whitespace()
        .skip(11)
        .take(4)
        .map(|ticks| ticks.parse::<f64>().unwrap());
    ticks.sum::<f64>() / TICKS_PER_SECOND
}

#[test]
#[ignore = "a one-minute measurement; run with `--ignored --nocapture`"]
fn idle_cpu_usage() {
    let fixture = Fixture::applied("agent-idle");
    let _vswitchd = fixture.start_vswitchd_as_pid_1(&fixture.pod_uid());
    let _controller = fixture.start_ovn_controller();
    fixture.wait_condition("ControllerReady", "True/Connected");
    fixture.wait_condition("OVSReady", "True/Running");

    let processes = find_processes(&fixture.world.node(NODE).dir);
    let before: Vec<f64> = processes
        .iter()
        .map(|process| cpu_seconds(process))
        .collect();
    std::thread::sleep(MEASUREMENT_PERIOD);
    for (process, before) in processes.iter().zip(before) {
        let command = read(process, "cmdline");
        let args: Vec<&str> = command.split(' ').take(4).collect();
        println!("{:.2} s  {}", cpu_seconds(process) - before, args.join(" "));
    }
}
