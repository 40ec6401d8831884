//! Runs a job with `ovn-nbctl` or `ovn-sbctl`.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Instant;

use nix::sys::resource::{UsageWho, getrusage};
use serde_json::{Value, json};

use crate::measure::{Job, Measurement, Target, parse_seconds};
use crate::seed;

/// Runs the job and returns the total time and the largest peak RSS of its processes.
///
/// Returns `None` if a tool fails, which happens when it loses its connection on a stalled machine.
pub fn run(job: Job, target: &Target) -> Option<Measurement> {
    let chassis = seed::leaving_chassis();
    let mut total = Measurement::default();
    if job == Job::ChassisDel {
        run_measured(
            "ovn-sbctl",
            target,
            &format!("chassis-del {chassis}"),
            &mut total,
        )?;
        return Some(total);
    }

    let output = run_measured("ovn-nbctl", target, &query_command(&chassis), &mut total)?;
    run_measured(
        "ovn-nbctl",
        target,
        &remove_command(&parse_references(&output)),
        &mut total,
    )?;
    let remaining = run_measured("ovn-nbctl", target, &find_command(&chassis), &mut total)?;
    assert!(!remaining.contains("uuid\",\""), "rows remain: {remaining}");
    Some(total)
}

/// Runs a tool through [`wrapper_main`], adds its cost to `total`, and returns its stdout.
fn run_measured(
    tool: &str,
    target: &Target,
    command_line: &str,
    total: &mut Measurement,
) -> Option<String> {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["wrap", tool])
        .args(target.tool_arguments())
        .arg("--format=json")
        .args(command_line.split_whitespace())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        eprintln!("{tool} failed: {stderr}");
        return None;
    }

    let usage: Value = serde_json::from_str(stderr.lines().last().unwrap()).unwrap();
    total.job += parse_seconds(&usage, "job_s");
    total.rss_kb = total.rss_kb.max(usage["rss_kb"].as_u64().unwrap());
    Some(String::from_utf8(output.stdout).unwrap())
}

/// Returns the `ovn-nbctl` command that finds the rows of a chassis.
fn find_command(chassis: &str) -> String {
    format!(
        "--columns=_uuid find Gateway_Chassis chassis_name={chassis} \
         -- --columns=_uuid find HA_Chassis chassis_name={chassis}"
    )
}

/// Extends [`find_command`] to also list the rows that may refer to those of the chassis.
pub fn query_command(chassis: &str) -> String {
    format!(
        "{} -- --columns=_uuid,gateway_chassis list Logical_Router_Port \
         -- --columns=_uuid,ha_chassis list HA_Chassis_Group",
        find_command(chassis)
    )
}

/// A reference from a router port or HA chassis group to a row of the leaving chassis.
pub struct Reference {
    table: &'static str,
    column: &'static str,
    parent: String,
    /// The UUID of the `Gateway_Chassis` or `HA_Chassis` row.
    pub row: String,
}

/// Parses the JSON output of [`query_command`].
pub fn parse_references(output: &str) -> Vec<Reference> {
    let tables: Vec<Value> = serde_json::Deserializer::from_str(output)
        .into_iter()
        .map(Result::unwrap)
        .collect();
    let [gateway_chassis, ha_chassis, ports, groups] = tables.as_slice() else {
        panic!("expected four tables, found {}", tables.len());
    };

    let mut references = Vec::new();
    for (rows, parents, table, column) in [
        (
            gateway_chassis,
            ports,
            "Logical_Router_Port",
            "gateway_chassis",
        ),
        (ha_chassis, groups, "HA_Chassis_Group", "ha_chassis"),
    ] {
        let rows = BTreeSet::from_iter(extract_uuids(&rows["data"]));
        for parent in parents["data"].as_array().unwrap() {
            let parent_uuid = extract_uuids(&parent[0]).remove(0);
            for row in extract_uuids(&parent[1]) {
                if rows.contains(&row) {
                    references.push(Reference {
                        table,
                        column,
                        parent: parent_uuid.clone(),
                        row,
                    });
                }
            }
        }
    }
    references
}

fn extract_uuids(value: &Value) -> Vec<String> {
    const UUID_LENGTH: usize = 36;
    value
        .to_string()
        .split('"')
        .filter(|part| part.len() == UUID_LENGTH)
        .map(str::to_owned)
        .collect()
}

/// Returns the `ovn-nbctl` command that removes all `references` in one transaction.
pub fn remove_command(references: &[Reference]) -> String {
    let mut commands = Vec::new();
    for Reference {
        table,
        column,
        parent,
        row,
    } in references
    {
        commands.push(format!("remove {table} {parent} {column} {row}"));
    }
    commands.join(" -- ")
}

/// Runs a command, then prints its duration and peak RSS as JSON on the last line of stderr.
pub fn wrapper_main(arguments: &[String]) {
    let start = Instant::now();
    let status = Command::new(&arguments[0])
        .args(&arguments[1..])
        .status()
        .unwrap();
    let job_s = start.elapsed().as_secs_f64();

    let rss_kb = getrusage(UsageWho::RUSAGE_CHILDREN).unwrap().max_rss();
    eprintln!("{}", json!({"job_s": job_s, "rss_kb": rss_kb}));
    std::process::exit(status.code().unwrap_or(1));
}
