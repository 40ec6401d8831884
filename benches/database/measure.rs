//! Runs a job with our client, in a worker process so that its memory can be measured.

use std::process::Stdio;
use std::time::{Duration, Instant};

use ovn_chassis_api::ids::SystemId;
use ovn_chassis_ovn::indexed::{Index, Indexed};
use ovn_chassis_ovn::northbound::{GatewayIndex, commit_evacuation};
use ovn_chassis_ovn::southbound::{ChassisIndex, commit_chassis_del};
use ovn_chassis_ovsdb::{Client, ServerVerification, Settings, TlsMaterial};
use serde_json::{Value, json};
use test_support::ovsdb::{Database, NORTHBOUND, SOUTHBOUND};
use test_support::pki::TlsFiles;
use test_support::proxy::Proxy;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdout, Command};

use crate::{TIMEOUT, seed};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Job {
    Evacuate,
    ChassisDel,
}

impl Job {
    fn as_str(self) -> &'static str {
        match self {
            Self::Evacuate => "evacuate",
            Self::ChassisDel => "chassis-del",
        }
    }

    /// Returns the tables from which the job removes the chassis, and the column with its name.
    pub fn affected_tables(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Evacuate => &[
                ("Gateway_Chassis", "chassis_name"),
                ("HA_Chassis", "chassis_name"),
            ],
            Self::ChassisDel => &[
                ("Chassis", "name"),
                ("Chassis_Private", "name"),
                ("Encap", "chassis_name"),
            ],
        }
    }
}

/// A server address and the client's credentials.
pub struct Target {
    pub remote: String,
    pub tls: TlsFiles,
}

impl Target {
    /// Returns the connection options for `ovn-nbctl` and `ovn-sbctl`.
    pub fn tool_arguments(&self) -> Vec<String> {
        // Without a timeout, a tool that loses its connection waits forever.
        let mut arguments = vec![format!("--db={}", self.remote), "--timeout=60".to_owned()];
        arguments.extend(self.tls.ovs_arguments());
        arguments
    }

    /// Starts a client that verifies only the server's certificate chain.
    pub fn spawn_client(&self, database: Database) -> Client {
        let material = TlsMaterial {
            ca: std::fs::read(&self.tls.ca_certificate).unwrap(),
            certificate: std::fs::read(&self.tls.certificate).unwrap(),
            key: std::fs::read(&self.tls.key).unwrap(),
        };
        let credentials = tokio::sync::watch::channel(Some(material)).1;
        let settings = Settings::new(self.remote.parse().unwrap(), database.name);
        Client::spawn(settings.with_tls(credentials, ServerVerification::ChainOnly))
    }
}

/// The cost of one run.
#[derive(Clone, Copy, Default)]
pub struct Measurement {
    pub job: Duration,
    pub job_bytes: u64,
    /// The time to connect and to sync the index.
    pub connect: Duration,
    pub connect_bytes: u64,
    /// The time to list the ports of the chassis and their other candidates.
    pub view: Duration,
    pub view_bytes: u64,
    /// The peak resident set size.
    pub rss_kb: u64,
}

pub fn parse_seconds(report: &Value, key: &str) -> Duration {
    Duration::from_secs_f64(report[key].as_f64().unwrap())
}

/// Runs the job in a [`worker_main`] process. Bytes are only counted if there is a `proxy`.
pub async fn run_ours(job: Job, target: &Target, proxy: Option<&Proxy>) -> Measurement {
    let mut traffic = TrafficMeter::new(proxy);
    let mut worker = Command::new(std::env::current_exe().unwrap())
        .args(["ours", job.as_str(), &target.remote])
        .args([
            &target.tls.ca_certificate,
            &target.tls.certificate,
            &target.tls.key,
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut stdout = BufReader::new(worker.stdout.take().unwrap()).lines();
    let mut stdin = worker.stdin.take().unwrap();

    let report = read_report(&mut stdout).await;
    let mut measurement = Measurement {
        connect: parse_seconds(&report, "connect_s"),
        connect_bytes: traffic.take_bytes(),
        ..Measurement::default()
    };

    // Timed runs skip this step, because its allocations would count towards the job's peak RSS.
    if job == Job::Evacuate && proxy.is_some() {
        stdin.write_all(b"view\n").await.unwrap();
        let report = read_report(&mut stdout).await;
        measurement.view = parse_seconds(&report, "view_s");
        measurement.view_bytes = traffic.take_bytes();
    }

    stdin.write_all(b"go\n").await.unwrap();
    let report = read_report(&mut stdout).await;
    measurement.job = parse_seconds(&report, "job_s");
    measurement.job_bytes = traffic.take_bytes();
    measurement.rss_kb = report["rss_kb"].as_u64().unwrap();

    assert!(worker.wait().await.unwrap().success());
    measurement
}

async fn read_report(stdout: &mut Lines<BufReader<ChildStdout>>) -> Value {
    let line = stdout.next_line().await.unwrap().unwrap();
    serde_json::from_str(&line).unwrap()
}

/// Attributes the traffic of a proxy to consecutive steps.
struct TrafficMeter<'a> {
    proxy: Option<&'a Proxy>,
    last_total: u64,
}

impl<'a> TrafficMeter<'a> {
    fn new(proxy: Option<&'a Proxy>) -> Self {
        Self {
            proxy,
            last_total: proxy.map_or(0, Proxy::total_bytes),
        }
    }

    /// Returns the number of bytes forwarded since the last call.
    fn take_bytes(&mut self) -> u64 {
        let total = self.proxy.map_or(0, Proxy::total_bytes);
        total - std::mem::replace(&mut self.last_total, total)
    }
}

/// The worker process. It connects, then runs one step per line on stdin, and reports each step as
/// a line of JSON on stdout.
pub async fn worker_main(arguments: &[String]) {
    let [job, remote, ca, certificate, key] = arguments else {
        panic!("usage: ours JOB REMOTE CA CERTIFICATE KEY")
    };
    let target = Target {
        remote: remote.clone(),
        tls: TlsFiles {
            ca_certificate: ca.into(),
            certificate: certificate.into(),
            key: key.into(),
        },
    };
    let chassis = SystemId::new(seed::leaving_chassis());

    if job == Job::Evacuate.as_str() {
        evacuate(&target, &chassis).await;
    } else {
        delete_chassis(&target, &chassis).await;
    }
}

async fn evacuate(target: &Target, chassis: &SystemId) {
    let start = Instant::now();
    let (client, gateways) = connect::<GatewayIndex>(target, NORTHBOUND).await;
    println!("{}", json!({"connect_s": start.elapsed().as_secs_f64()}));

    if read_command() == "view\n" {
        let start = Instant::now();
        let view = gateways
            .read(|index| index.view(chassis, &Default::default()))
            .unwrap();
        assert!(!view.ports.is_empty());
        println!("{}", json!({"view_s": start.elapsed().as_secs_f64()}));
        read_command();
    }

    let start = Instant::now();
    let view = gateways
        .read(|index| index.view(chassis, &Default::default()))
        .unwrap();
    let removed = commit_evacuation(&client, &view, &[], TIMEOUT)
        .await
        .unwrap();
    let elapsed = start.elapsed();
    assert!(removed > 0);

    // The monitor update that the job causes counts towards its traffic.
    assert!(
        gateways
            .wait_for(TIMEOUT, |index| index.count(chassis) == 0)
            .await
    );
    report_job(elapsed);
}

async fn delete_chassis(target: &Target, chassis: &SystemId) {
    let start = Instant::now();
    let (client, registrations) = connect::<ChassisIndex>(target, SOUTHBOUND).await;
    println!("{}", json!({"connect_s": start.elapsed().as_secs_f64()}));
    read_command();

    let start = Instant::now();
    let uuid = registrations
        .read(|index| index.registered(chassis).map(|row| row.uuid))
        .unwrap();
    let deleted = commit_chassis_del(&client, chassis, uuid, TIMEOUT)
        .await
        .unwrap();
    assert!(deleted > 0);
    report_job(start.elapsed());
}

/// Connects to `target` and waits until the index is in sync.
pub async fn connect<I: Index>(target: &Target, database: Database) -> (Client, Indexed<I>) {
    let client = target.spawn_client(database);
    let index = Indexed::monitor(&client, |_| {}).unwrap();
    assert!(index.wait_for(TIMEOUT, |_| true).await);
    (client, index)
}

/// Blocks on stdin. The client's task keeps running on another thread.
fn read_command() -> String {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).unwrap();
    line
}

fn report_job(elapsed: Duration) {
    let report = json!({"job_s": elapsed.as_secs_f64(), "rss_kb": read_peak_rss_kb()});
    println!("{report}");
}

/// Reads `VmHWM`. `getrusage` would include the memory that the parent had when it forked.
fn read_peak_rss_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .unwrap();
    peak.trim().trim_end_matches(" kB").parse().unwrap()
}
