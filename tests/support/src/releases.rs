//! The earlier releases, and what they stored on real nodes. `make test-upgrade RECORD=1` copies
//! that into `tests/upgrade/stored`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use crate::repository_root;

/// The page that lists the versions of each stored format.
pub const FORMATS_PAGE: &str = "docs/reference/formats.md";

/// A line of `tests/upgrade/releases`.
#[derive(Clone, Debug)]
pub struct Release {
    /// Its tag or commit.
    pub name: String,
    pub version: String,
}

/// A row of the table in [`FORMATS_PAGE`].
#[derive(Clone, Debug)]
pub struct FormatVersion {
    pub format: String,
    pub version: u32,
    /// The name or the version of a release.
    pub first_written_by: String,
}

/// A file that a release has written.
pub struct Stored {
    pub release: Release,
    pub path: PathBuf,
}

fn read(path: &str) -> String {
    fs::read_to_string(repository_root().join(path)).unwrap()
}

/// Returns all releases, oldest first.
pub fn releases() -> Vec<Release> {
    let list = read("tests/upgrade/releases");
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    let releases = lines.map(|line| {
        let (name, version) = line
            .split_once(' ')
            .expect("expected a commit and a version");
        Release {
            name: name.to_owned(),
            version: version.to_owned(),
        }
    });
    releases.collect()
}

/// Returns the table in [`FORMATS_PAGE`].
pub fn format_versions() -> Vec<FormatVersion> {
    let page = read(FORMATS_PAGE);
    let rows = page.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| ")?.split(" | ");
        Some(FormatVersion {
            format: cells.next()?.to_owned(),
            version: cells.next()?.parse().ok()?,
            first_written_by: cells.next()?.to_owned(),
        })
    });
    rows.collect()
}

impl Release {
    /// The directory with its recordings.
    pub fn directory(&self) -> PathBuf {
        let stored = repository_root().join("tests/upgrade/stored");
        stored.join(&self.name)
    }

    /// Whether the format has got a higher version since this release.
    pub fn has_older_format(&self, format: &str) -> bool {
        let mut versions = format_versions().into_iter();
        let latest = versions.rfind(|row| row.format == format);
        let latest = latest.unwrap_or_else(|| panic!("{FORMATS_PAGE} lacks {format}"));

        let newest_first = releases().into_iter().rev();
        let mut up_to_this = newest_first.skip_while(|release| release.name != self.name);
        !up_to_this
            .any(|release| [release.name, release.version].contains(&latest.first_written_by))
    }
}

/// Returns the file from every release and mode that has it.
pub fn stored(file: &str) -> Vec<Stored> {
    let mut found = Vec::new();
    for release in releases() {
        for mode in ["sidecar", "operator"] {
            let directory = release.directory().join(mode);
            assert!(
                directory.exists(),
                "run: make test-upgrade RECORD=1 RELEASES={}",
                release.name
            );
            let path = directory.join(file);
            let release = release.clone();
            found.extend(path.exists().then_some(Stored { release, path }));
        }
    }
    assert!(!found.is_empty(), "no release has stored {file}");
    found
}

impl Stored {
    pub fn text(&self) -> String {
        fs::read_to_string(&self.path).unwrap()
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text()).unwrap()
    }

    /// Returns another file from the same directory.
    pub fn sibling(&self, name: &str) -> Self {
        Self {
            release: self.release.clone(),
            path: self.path.with_file_name(name),
        }
    }

    /// Asserts that nothing is lost between what the release wrote, and what today's code writes
    /// after reading that. Any other difference needs a higher version of the format.
    ///
    /// `moves` has the old and the new JSON pointer, or a part of it, of each field that a
    /// migration moves.
    #[track_caller]
    pub fn assert_whole(
        &self,
        format: &str,
        written: &Value,
        reread: &Value,
        moves: &[(&str, &str)],
    ) {
        let path = self.path.display();
        if !self.release.has_older_format(format) {
            let advice = format!("{format} has changed: add a version to {FORMATS_PAGE}");
            return assert_eq!(reread, written, "{path}: {advice}");
        }

        let reread = leaves(reread);
        for (pointer, value) in leaves(written) {
            let moved = moves.iter().map(|(old, new)| pointer.replace(old, new));
            let mut places = moved.chain([pointer.clone()]);
            let is_kept = places.any(|place| reread.get(&place) == Some(&value));
            assert!(is_kept, "{path}: {pointer} is lost");
        }
    }
}

/// Returns each string, number and boolean, by its JSON pointer.
fn leaves(value: &Value) -> BTreeMap<String, &Value> {
    let children: Vec<(String, &Value)> = match value {
        Value::Null => return BTreeMap::new(),
        Value::Object(members) => members.iter().map(|(k, v)| (k.clone(), v)).collect(),
        Value::Array(items) => (0..)
            .map(|index: u32| index.to_string())
            .zip(items)
            .collect(),
        _ => return BTreeMap::from([(String::new(), value)]),
    };

    let mut found = BTreeMap::new();
    for (name, child) in children {
        let below = leaves(child).into_iter();
        found.extend(below.map(|(pointer, leaf)| (format!("/{name}{pointer}"), leaf)));
    }
    found
}
