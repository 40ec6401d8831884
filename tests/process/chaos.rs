//! Random sequences of changes and faults violate no invariant, and the cluster converges once the
//! faults are lifted. A seed determines the sequence, but not the timing of the processes.
//!
//! The nodes run the pods of `manifests/sidecar`, with their real hooks and readiness. Their
//! datapath is a dummy, so no flows outlast a restart and no connections are transferred.

mod actions;
pub mod cluster;
mod daemon_set;
mod invariants;
mod kubelet;
pub mod pods;
mod snapshot;
pub mod topology;

use std::panic::catch_unwind;
use std::time::{Duration, Instant, SystemTime};

use crate::history;
use actions::{Action, Fault, Labels};
use cluster::Cluster;
use daemon_set::DaemonSet;
use invariants::Invariants;
use pods::Pods;
use snapshot::Snapshot;
use topology::NODES;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Allows for a rollout to all gateways after the longest hold-down that a sequence can cause.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(360);
/// How long [`Action::AwaitRollout`] waits at most. This is enough for one gateway.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(35);
const DEFAULT_DURATION: Duration = Duration::from_secs(300);

/// What a run has done so far. It is printed if the run fails.
struct Journal {
    /// The command that repeats the run.
    command: Option<String>,
    started_at: Instant,
    lines: Vec<String>,
}

impl Journal {
    fn record(&mut self, text: &str) {
        let seconds = self.started_at.elapsed().as_secs_f64();
        self.lines.push(format!("{seconds:6.1} s  {text}"));
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.record("failed");
            eprintln!("--- the sequence failed:\n{}", self.lines.join("\n"));
            if let Some(command) = &self.command {
                eprintln!("to repeat it, run: {command}");
            }
        }
    }
}

// The journal is dropped last, so that it follows the diagnostics of the cluster.
struct Run<P> {
    cluster: Cluster<P>,
    invariants: Invariants,
    journal: Journal,
}

impl<P: Pods> Run<P> {
    fn start(seed: Option<u64>) -> Self {
        let journal = Journal {
            command: seed.map(|seed| format!("{} SEED={seed}", P::COMMAND)),
            started_at: Instant::now(),
            lines: Vec::new(),
        };
        let mut run = Self {
            cluster: Cluster::start(),
            invariants: Invariants::default(),
            journal,
        };
        run.wait_for("the cluster to start", invariants::check_converged);
        run
    }

    /// Keeps the cluster running and checks the invariants until `goal` succeeds. Returns its last
    /// error after `timeout`.
    fn watch(
        &mut self,
        timeout: Duration,
        goal: impl Fn(&Snapshot) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + timeout;
        let mut result = Err(anyhow::anyhow!("a database has no leader"));
        loop {
            self.cluster.supervise();
            if let Some(snapshot) = Snapshot::read(&mut self.cluster) {
                self.invariants.check(&snapshot);
                topology::schedule_gateways(&self.cluster.world, &snapshot);
                result = goal(&snapshot);
            }

            let remaining = deadline.saturating_duration_since(Instant::now());
            if result.is_ok() || remaining.is_zero() {
                return result;
            }
            std::thread::sleep(remaining.min(SAMPLE_INTERVAL));
        }
    }

    fn wait_for(&mut self, description: &str, goal: impl Fn(&Snapshot) -> anyhow::Result<()>) {
        self.journal.record(&format!("waiting for {description}"));
        if let Err(error) = self.watch(CONVERGENCE_TIMEOUT, goal) {
            panic!("timed out waiting for {description}: {error}");
        }
    }

    fn perform(&mut self, action: Action) {
        self.journal.record(&format!("{action:?}"));
        match action {
            Action::AwaitRollout => {
                let _ = self.watch(ROLLOUT_TIMEOUT, invariants::check_rollout_has_ended);
            }
            _ => self.cluster.perform(action),
        }
    }

    /// Makes all nodes healthy gateways with good settings. Killed processes restart by themselves.
    fn lift_faults(&mut self) {
        self.journal.record("lifting all faults");
        for node in NODES {
            self.cluster.perform(Action::Label(node, Labels::Both));
            self.cluster.perform(Action::Unpark(node));
            self.cluster.perform(Action::RestoreUplink(node));
        }
        self.cluster.restore_good_settings();
    }

    fn remove_nodes(&mut self) {
        self.invariants.allow_ports_without_gateway();
        self.cluster.world.let_last_gateway_leave();
        for node in NODES {
            self.perform(Action::Label(node, Labels::Neither));
        }
    }
}

/// Waits until `port-0`, whose gateways are `chaos-a` and `chaos-b`, has this host.
fn wait_for_host(run: &mut Run<DaemonSet>, host: Option<&str>) {
    run.wait_for(&format!("port-0 on {host:?}"), |snapshot| {
        let port = &snapshot.ports["port-0"];
        anyhow::ensure!(port.bound_to == host, "{port:?}");
        Ok(())
    });
}

fn wait_for_parking(run: &mut Run<DaemonSet>, node: &str, cause: &str) {
    run.wait_for(&format!("{node} to be parked for {cause}"), |snapshot| {
        let lifecycle = &snapshot.nodes[node].chassis_node["status"]["lifecycle"];
        anyhow::ensure!(lifecycle["parking"]["cause"] == cause, "{lifecycle}");
        Ok(())
    });
}

/// The invariants excuse an outage beside a gateway that claims nothing, so this test is explicit.
#[test]
#[ignore = "takes minutes: run `make test-full`"]
fn failed_switch_then_unclaimed_return() {
    let mut run = Run::start(None);
    let long = 2 * CONVERGENCE_TIMEOUT;

    run.perform(Action::Fail("chaos-a", Fault::Switch, long));
    wait_for_host(&mut run, Some("chaos-b"));

    run.perform(Action::Fail("chaos-a", Fault::NoClaims, long));
    run.perform(Action::Fail("chaos-a", Fault::Switch, Duration::ZERO));
    wait_for_host(&mut run, None);
    wait_for_host(&mut run, Some("chaos-b"));

    run.perform(Action::Fail("chaos-a", Fault::NoClaims, Duration::ZERO));
    run.wait_for("convergence", invariants::check_converged);
}

/// The invariants limit the outage.
#[test]
#[ignore = "takes minutes: run `make test-full`"]
fn failed_probe_does_not_wait_for_a_long_hold_down() {
    let mut run = Run::start(None);

    // The hold-down time grows to two minutes.
    for _ in 0..4 {
        run.perform(Action::CutUplink("chaos-b"));
        wait_for_parking(&mut run, "chaos-b", "Failure");
        run.perform(Action::RestoreUplink("chaos-b"));
        wait_for_parking(&mut run, "chaos-b", "HoldDown");
    }

    run.perform(Action::Fail("chaos-a", Fault::Switch, CONVERGENCE_TIMEOUT));
    wait_for_parking(&mut run, "chaos-a", "Failure");
    wait_for_host(&mut run, Some("chaos-b"));
}

pub fn run_sequence<P: Pods>(seed: u64) {
    let mut run = Run::<P>::start(Some(seed));
    for (action, delay) in actions::generate(seed) {
        run.perform(action);
        let _ = run.watch(delay, |_| anyhow::bail!("no goal"));
    }

    run.lift_faults();
    let lifted_at = Instant::now();
    run.wait_for("convergence", invariants::check_converged);
    println!("seed {seed} converged in {:.0?}", lifted_at.elapsed());
    run.remove_nodes();
    run.wait_for("the nodes to leave", invariants::check_nothing_is_left);
    history::assert_invariants(&run.cluster.world);
}

// These two seeds give short sequences that do what the names say. Choose new ones when the
// generator changes.
#[test]
#[ignore = "takes minutes: run `make test-full`"]
fn bad_bridge_then_crashes_park_and_pod_deletion() {
    run_sequence::<DaemonSet>(200272);
}

#[test]
#[ignore = "takes minutes: run `make test-full`"]
fn uplink_loss_then_blocked_tunnels_and_flapping() {
    run_sequence::<DaemonSet>(164689);
}

/// Parses an environment variable that holds numbers, separated by spaces.
fn read_numbers(name: &str) -> Vec<u64> {
    let text = std::env::var(name).unwrap_or_default();
    text.split_whitespace()
        .map(|word| word.parse().ok())
        .collect::<Option<_>>()
        .unwrap_or_else(|| panic!("{name} must consist of whole numbers, but is {text:?}"))
}

/// Returns the seeds in `SEED` and `SEEDS`, or else new ones for `DURATION` seconds.
fn select_seeds() -> Box<dyn Iterator<Item = u64>> {
    let listed = [read_numbers("SEED"), read_numbers("SEEDS")].concat();
    if !listed.is_empty() {
        return Box::new(listed.into_iter());
    }

    let seconds = read_numbers("DURATION").pop();
    let deadline = Instant::now() + seconds.map_or(DEFAULT_DURATION, Duration::from_secs);
    let first = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    Box::new((first..).take_while(move |_| Instant::now() < deadline))
}

pub fn run_selected_sequences<P: Pods>() {
    let mut failed = Vec::new();
    for seed in select_seeds() {
        let started_at = Instant::now();
        match catch_unwind(|| run_sequence::<P>(seed)) {
            Ok(()) => println!("seed {seed} passed in {:.0?}", started_at.elapsed()),
            Err(_) => failed.push(seed.to_string()),
        }
    }
    assert!(
        failed.is_empty(),
        "to repeat the failed sequences, run: {} SEEDS='{}'",
        P::COMMAND,
        failed.join(" ")
    );
}

#[test]
#[ignore = "takes minutes: run `make chaos`"]
fn selected_sequences() {
    run_selected_sequences::<DaemonSet>();
}
