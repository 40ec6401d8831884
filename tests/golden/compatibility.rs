//! Fails if a documented name or the schema of a resource differs from that of an earlier release,
//! without a higher version and an entry in the changelog. Unit tests beside each stored file do
//! the same for its format.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use rstest::rstest;
use test_support::releases::{FORMATS_PAGE, Release, format_versions, releases};
use test_support::repository_root;

use crate::{read, stdout};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const RESOURCES: [&str; 2] = ["OVNChassisNode", "OVNChassis"];

/// One line for each name: what it belongs to, the name, and its type or default. Tabs separate
/// them.
type Names = BTreeSet<String>;

/// Returns the parts of a text that are in backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Returns each line with the second-level heading above it.
fn under_headings(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.lines().scan("", |heading, line| {
        *heading = line.strip_prefix("## ").unwrap_or(heading);
        Some((*heading, line))
    })
}

fn cells(line: &str) -> Vec<&str> {
    let row = line.strip_prefix('|').unwrap_or_default();
    row.split('|').map(str::trim).collect()
}

/// Lists the names in the reference pages of the checkout whose files `read` returns.
fn list_names(read: impl Fn(&str) -> String) -> Names {
    let mut names = Names::new();
    let mut add = |parts: &[&str]| names.insert(parts.join("\t"));

    for (heading, line) in under_headings(&read("docs/reference/fields.md")) {
        if let [field, type_, default, ..] = cells(line)[..]
            && let Some(field) = quoted(field).next()
        {
            let resource = RESOURCES.iter().find(|name| heading.contains(*name));
            add(&[
                resource.unwrap(),
                field,
                format!("{type_} {default}").trim(),
            ]);
        }
    }

    let commands = read("docs/reference/commands.md");
    let mut latest_flag = "";
    for (heading, line) in under_headings(&commands) {
        let command = heading.trim_end_matches(" --help");
        let line = line.trim();
        if line.starts_with("## ") {
            add(&["command", command]);
        } else if line.starts_with('-') {
            let words = line.split([' ', ',']);
            for flag in words.filter(|word| word.starts_with('-') && word.len() > 1) {
                add(&[command, flag]);
                latest_flag = flag;
            }
        } else if line.starts_with("[default: ") {
            add(&[command, latest_flag, line]);
        } else if let Some(variable) = line.strip_prefix("[env: ") {
            add(&[command, variable.trim_end_matches("=]")]);
        }
    }

    for (kind, page, columns) in [
        ("condition or reason", "docs/reference/conditions.md", 2),
        ("metric", "docs/reference/metrics.md", 1),
    ] {
        for line in read(page).lines() {
            for name in cells(line).into_iter().take(columns).flat_map(quoted) {
                add(&[kind, name]);
            }
        }
    }

    for line in read("chart/README.md").lines() {
        if let [values, default, ..] = cells(line)[..] {
            for value in quoted(values) {
                let default = String::from_iter(quoted(default));
                add(&[
                    "chart value",
                    value,
                    if default.is_empty() { "-" } else { &default },
                ]);
            }
        }
    }
    for line in read("chart/files/alerts.yaml").lines() {
        if let Some((_, name)) = line.split_once("- alert: ") {
            add(&["alert", name]);
        }
    }
    for (kind, file, prefix) in [
        (
            "label or annotation",
            "crates/api/src/names.rs",
            "ovn.openstack.c5c3.io/",
        ),
        (
            "protocol",
            "crates/conntrack/src/wire.rs",
            "ovn-chassis-conntrack/",
        ),
    ] {
        for text in read(file)
            .split('"')
            .filter(|text| text.starts_with(prefix))
        {
            add(&[kind, text]);
        }
    }
    names
}

/// Reads the names of a release. `make golden` takes those of a new one from git.
fn released_names(release: &Release) -> Names {
    let file = release.directory().join("names.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() && !file.exists() {
        let names = list_names(|path| {
            let object = format!("{}:{path}", release.name);
            let mut git = Command::new("git");
            stdout(git.current_dir(repository_root()).args(["show", &object]))
        });
        std::fs::create_dir_all(release.directory()).unwrap();
        std::fs::write(&file, Vec::from_iter(names).join("\n") + "\n").unwrap();
    }

    assert!(file.exists(), "run `make golden` for {}", release.name);
    read(file).lines().map(str::to_owned).collect()
}

fn parse_version(version: &str) -> Vec<u32> {
    version.split('.').map(|n| n.parse().unwrap()).collect()
}

/// Returns what the changelog says about the versions above that of the release.
fn entries_since(release: &Release) -> String {
    let changelog = read("CHANGELOG.md");
    let entries = changelog.split("\n## ").skip(1).filter(|entry| {
        let version = entry.split_whitespace().next().unwrap();
        let version = parse_version(version);
        parse_version(&release.version) < version && version <= parse_version(VERSION)
    });
    entries.collect()
}

/// Describes each difference between `old` and `new` that users are not told about.
fn find_silent_changes(
    old: &Names,
    new: &Names,
    entries: &str,
    has_new_format: impl Fn(&str) -> bool,
) -> BTreeSet<String> {
    let mut changes = BTreeSet::new();
    for line in old.symmetric_difference(new) {
        let mut parts = line.split('\t');
        let (owner, name) = (parts.next().unwrap(), parts.next().unwrap());
        if RESOURCES.contains(&owner) && !has_new_format(owner) {
            changes.insert(format!(
                "{name} needs a new version of {owner} in {FORMATS_PAGE}"
            ));
        }
        if old.contains(line) && !quoted(entries).any(|mention| mention == name) {
            changes.insert(format!("`{name}` ({owner}) needs an entry in CHANGELOG.md"));
        }
    }
    changes
}

#[test]
fn changed_names_have_a_version_and_an_entry() {
    let names = list_names(|path| read(path));
    for release in releases() {
        let old = released_names(&release);
        let has_new_format = |format: &str| release.has_older_format(format);
        let changes = find_silent_changes(&old, &names, &entries_since(&release), has_new_format);
        assert!(
            changes.is_empty(),
            "these differ from {}, and need a version above {}: {changes:#?}",
            release.name,
            release.version
        );
    }
}

#[test]
fn new_formats_have_a_version_and_an_entry() {
    let releases = releases();
    let latest = releases.last().unwrap();
    let mut versions = BTreeMap::new();
    for row in format_versions() {
        let previous = versions.insert(row.format.clone(), row.version);
        assert_eq!(row.version, previous.unwrap_or(0) + 1, "{row:?}");

        let writer = &row.first_written_by;
        if !releases
            .iter()
            .any(|r| r.name == *writer || r.version == *writer)
        {
            assert_eq!(writer, VERSION, "{row:?}");
            let entry = format!("{} has format {}", row.format, row.version);
            let entries = entries_since(latest).to_lowercase();
            assert!(
                entries.contains(&entry.to_lowercase()),
                "CHANGELOG.md lacks: {entry}"
            );
        }
    }
}

#[rstest]
#[case::flag(
    "--gateway-only",
    "--gateways",
    "`--gateway-only` (ovn-chassis drain)",
    1
)]
#[case::reason("`LastGateway`", "`OnlyGateway`", "`LastGateway` (condition", 3)]
#[case::metric("agent_condition`", "agent_state`", "`ovn_chassis_agent_condition`", 1)]
#[case::annotation("io/park\"", "io/parked\"", "`ovn.openstack.c5c3.io/park`", 1)]
#[case::field(
    "`spec.nodeIP`",
    "`spec.address`",
    "spec.address needs a new version",
    3
)]
#[case::default(
    "`Drain` | `Orphan` |",
    "`Drain` | `Drain` |",
    "`spec.deletionPolicy` (OVNChassis)",
    2
)]
fn finds_a_silent_change(
    #[case] from: &str,
    #[case] to: &str,
    #[case] expected: &str,
    #[case] count: usize,
) {
    let old = list_names(|path| read(path));
    let new = list_names(|path| read(path).replace(from, to));

    let changes = find_silent_changes(&old, &new, "", |_| false);
    assert!(
        changes.iter().any(|change| change.contains(expected)),
        "{changes:#?}"
    );
    assert_eq!(changes.len(), count, "{changes:#?}");
}
