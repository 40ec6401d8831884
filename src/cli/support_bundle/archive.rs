//! The archive of a support bundle.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use ovn_chassis_runtime::k8s::call::now;
use ovn_chassis_runtime::ops::format_error_chain;

/// The timeout for reading one entry. Allows for the lists of a large cluster over a slow link.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

/// The directory that the archive unpacks into.
const ROOT: &str = "ovn-chassis-support";

/// The result of one request. A request that failed halfway has both contents and an error.
pub struct Entry {
    pub path: String,
    pub contents: Vec<u8>,
    pub error: Option<anyhow::Error>,
}

impl Entry {
    pub fn new(path: impl Into<String>, result: Result<impl Into<Vec<u8>>>) -> Self {
        let (contents, error) = match result {
            Ok(contents) => (contents.into(), None),
            Err(error) => (Vec::new(), Some(error)),
        };
        Self {
            path: path.into(),
            contents,
            error,
        }
    }
}

/// A compressed tar file that is written as the entries arrive.
pub struct Archive {
    path: PathBuf,
    builder: tar::Builder<GzEncoder<File>>,
    /// The number of entries without an error.
    pub collected: usize,
    /// One line for each entry with an error.
    pub errors: Vec<String>,
}

impl Archive {
    /// Creates the file, readable only by its owner. Fails if it exists.
    pub fn create(path: &Path) -> Result<Self> {
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)
            .with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self {
            path: path.to_owned(),
            builder: tar::Builder::new(GzEncoder::new(file, Compression::default())),
            collected: 0,
            errors: Vec::new(),
        })
    }

    /// Adds the contents of an entry, and records its error.
    pub fn add(&mut self, entry: Entry) -> Result<()> {
        if entry.error.is_none() || !entry.contents.is_empty() {
            self.append(&entry.path, &entry.contents)?;
        }
        match entry.error {
            Some(error) => self.record_error(&entry.path, &error),
            None => self.collected += 1,
        }
        Ok(())
    }

    /// Adds a line to `errors.txt`.
    pub fn record_error(&mut self, subject: &str, error: &anyhow::Error) {
        let cause = format_error_chain(error.as_ref());
        self.errors.push(format!("{subject}: {cause}\n"));
    }

    /// Adds `errors.txt` and completes the file.
    pub fn finish(mut self) -> Result<()> {
        self.append("errors.txt", self.errors.concat().as_bytes())?;
        let file = self.builder.into_inner().and_then(GzEncoder::finish);
        file.map(drop)
            .with_context(|| format!("cannot write {}", self.path.display()))
    }

    /// Adds a file that does not count as collected.
    pub fn append(&mut self, path: &str, contents: &[u8]) -> Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(contents.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(now().as_second().unsigned_abs());
        self.builder
            .append_data(&mut header, format!("{ROOT}/{path}"), contents)
            .with_context(|| format!("cannot write {}", self.path.display()))
    }
}
