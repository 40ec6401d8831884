//! Checks that generated files are up to date, and that the chart and the docs are consistent.
//!
//! `make golden` regenerates the files and the snapshots.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod chart;
mod compatibility;
mod links;
mod rbac;
mod reference;
mod resources;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use test_support::{binaries, repository_root};

/// The templates of the objects that Helm keeps when the chart is uninstalled.
const KEPT_TEMPLATES: &str = "chart/templates/kept";

/// Reads a file. A relative path is resolved against the repository root.
fn read(path: impl AsRef<Path>) -> String {
    let path = repository_root().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Lists the files with this extension below `directory`, recursively.
fn find_files(directory: impl AsRef<Path>, extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(repository_root().join(directory)).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(find_files(&path, extension));
        } else if path.extension().is_some_and(|actual| actual == extension) {
            files.push(path);
        }
    }
    files
}

/// Asserts that a committed file has this content. With `UPDATE_GOLDEN` set, writes it instead.
#[track_caller]
fn assert_golden(path: &str, generated: &str) {
    let file = repository_root().join(path);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, generated).unwrap();
        return;
    }

    let committed = fs::read_to_string(&file).unwrap_or_default();
    if committed == generated {
        return;
    }
    let equal_lines = committed
        .lines()
        .zip(generated.lines())
        .take_while(|(left, right)| left == right)
        .count();
    panic!(
        "{path} is out of date; run `make golden`. The first difference is in line {}:\n  \
         committed: {}\n  generated: {}",
        equal_lines + 1,
        committed
            .lines()
            .nth(equal_lines)
            .unwrap_or("(end of file)"),
        generated
            .lines()
            .nth(equal_lines)
            .unwrap_or("(end of file)"),
    );
}

/// Runs a command and returns its stdout. Panics if it fails.
fn stdout(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `ovn-chassis` and returns its stdout.
fn ovn_chassis(arguments: &[&str]) -> String {
    // The environment is cleared because clap prints the values of variables in `--help`.
    stdout(
        Command::new(binaries::ovn_chassis())
            .args(arguments)
            .env_clear()
            .env("COLUMNS", "100"),
    )
}

/// Iterates over a JSON array. Any other value counts as empty.
fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Iterates over the strings in a JSON array.
fn strings(array: &Value) -> impl Iterator<Item = &str> {
    elements(array).filter_map(Value::as_str)
}
