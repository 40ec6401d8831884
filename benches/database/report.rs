//! Prints the results as a table and writes them to `target/bench.json`.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::measure::Measurement;

/// The minimum factors by which our client should beat the baseline.
#[derive(Clone, Copy)]
pub struct Goal {
    pub speedup: f64,
    pub byte_reduction: u64,
}

/// The measurements of one benchmark case.
pub struct CaseResult {
    pub name: &'static str,
    pub goal: Goal,
    pub ours: Measurement,
    pub baseline: Measurement,
}

impl CaseResult {
    fn ratio(&self) -> f64 {
        self.baseline.job.as_secs_f64() / self.ours.job.as_secs_f64()
    }

    fn to_json(&self) -> Value {
        json!({
            "name": self.name,
            "ours_s": round(self.ours.job.as_secs_f64(), 6),
            "baseline_s": round(self.baseline.job.as_secs_f64(), 6),
            "ratio": round(self.ratio(), 1),
            "ours_bytes": self.ours.job_bytes,
            "baseline_bytes": self.baseline.job_bytes,
            "ours_rss_kb": self.ours.rss_kb,
            "baseline_rss_kb": self.baseline.rss_kb,
            "ours_connect_s": round(self.ours.connect.as_secs_f64(), 6),
            "ours_connect_bytes": self.ours.connect_bytes,
            "ours_view_s": round(self.ours.view.as_secs_f64(), 6),
            "ours_view_bytes": self.ours.view_bytes,
        })
    }
}

fn round(number: f64, digits: i32) -> f64 {
    let scale = 10_f64.powi(digits);
    (number * scale).round() / scale
}

pub fn print(rows: &[CaseResult]) {
    println!(
        "ours: connected client, excluding the initial sync; baseline: ovn-nbctl/ovn-sbctl runs"
    );
    println!(
        "{:<18} {:>9} {:>10} {:>7} {:>6} {:>10} {:>12} {:>7} {:>6} \
         {:>9} {:>9} {:>11} {:>11} {:>9} {:>11}",
        "name",
        "ours ms",
        "baseline",
        "speedup",
        "goal",
        "ours bytes",
        "baseline",
        "1/",
        "goal",
        "ours kB",
        "baseline",
        "connect ms",
        "bytes",
        "view ms",
        "bytes"
    );
    for row in rows {
        println!(
            "{:<18} {:>9.1} {:>10.1} {:>6.1}x {:>5}x {:>10} {:>12} {:>7} {:>6} \
             {:>9} {:>9} {:>11.1} {:>11} {:>9.1} {:>11}",
            row.name,
            row.ours.job.as_secs_f64() * 1e3,
            row.baseline.job.as_secs_f64() * 1e3,
            row.ratio(),
            row.goal.speedup,
            row.ours.job_bytes,
            row.baseline.job_bytes,
            row.baseline.job_bytes / row.ours.job_bytes.max(1),
            row.goal.byte_reduction,
            row.ours.rss_kb,
            row.baseline.rss_kb,
            row.ours.connect.as_secs_f64() * 1e3,
            row.ours.connect_bytes,
            row.ours.view.as_secs_f64() * 1e3,
            row.ours.view_bytes,
        );
    }
}

fn target_dir() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(
        || Path::new(env!("CARGO_MANIFEST_DIR")).join("target"),
        PathBuf::from,
    )
}

/// Updates these cases in `bench.json` and preserves the results of other benchmarks.
pub fn write(rows: &[CaseResult]) {
    let path = target_dir().join("bench.json");
    let mut others: Vec<Value> = match std::fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    others.retain(|other| rows.iter().all(|row| other["name"] != row.name));

    let all: Vec<Value> = rows.iter().map(CaseResult::to_json).chain(others).collect();
    std::fs::write(&path, serde_json::to_vec_pretty(&all).unwrap()).unwrap();
}
