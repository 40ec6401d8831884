//! Reads and writes the JSON files that the agent keeps next to the database.

use std::fs::File;
use std::io::{BufReader, Read, Write};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub const RECORD_FILE: &str = "ovn-chassis.json";
pub const REVISION_FILE: &str = "ovn-chassis-revision.json";
/// Larger than three copies of the largest object that the API server accepts.
const MAX_FILE_BYTES: u64 = 8 << 20;

/// Reads a file. Returns `None` if it is missing or invalid.
pub fn read_state_file<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let reader = BufReader::new(File::open(path).ok()?.take(MAX_FILE_BYTES));
    serde_json::from_reader(reader)
        .inspect_err(|error| tracing::warn!("ignoring {}: {error}", path.display()))
        .ok()
}

/// Replaces a file atomically. It is synced, because it is needed after a power failure.
pub fn write_state_file(path: &Path, contents: &impl Serialize) -> std::io::Result<()> {
    let temp_path = path.with_extension("json.new");
    let mut file = File::create(&temp_path)?;
    file.write_all(&serde_json::to_vec_pretty(contents)?)?;
    file.sync_all()?;
    std::fs::rename(&temp_path, path)
}
