//! Stores the [`Record`] on the host.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use super::decide::record::Record;

/// Reads the record. Returns `None` if it is missing or invalid.
pub fn read_record(path: &Path) -> Option<Record> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// Replaces the record atomically. The file is synced, because it is needed after a power failure
/// to find out what the database lost.
pub fn write_record(path: &Path, record: &Record) -> std::io::Result<()> {
    let temp_path = path.with_extension("json.new");
    let mut file = File::create(&temp_path)?;
    file.write_all(&serde_json::to_vec_pretty(record)?)?;
    file.sync_all()?;
    std::fs::rename(&temp_path, path)
}
