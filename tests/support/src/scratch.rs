//! Scratch directories and TCP ports.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError};

/// Kept short, because the path of a Unix socket is limited to 107 bytes.
const ROOT_PREFIX: &str = "oc-";

/// The range of test ports lies below the kernel's ephemeral range, which starts at 32768.
const MIN_PORT: u16 = 20_000;
const MAX_PORT: u16 = 32_000;

/// Returns the scratch directory of this test binary.
///
/// The first call also removes the directories of test binaries that have exited.
pub fn root() -> &'static Path {
    static ROOT: OnceLock<PathBuf> = OnceLock::new();
    ROOT.get_or_init(|| {
        let temp_dir = std::env::temp_dir();
        remove_stale_roots(&temp_dir);

        let root = temp_dir.join(format!("{ROOT_PREFIX}{}", std::process::id()));
        fs::create_dir_all(&root).expect("failed to create the scratch directory");
        root
    })
}

fn remove_stale_roots(temp_dir: &Path) {
    let Ok(entries) = fs::read_dir(temp_dir) else {
        return;
    };
    for entry in entries.flatten() {
        if let Some(pid) = entry
            .file_name()
            .to_string_lossy()
            .strip_prefix(ROOT_PREFIX)
            && let Ok(pid) = pid.parse::<u32>()
            && !Path::new(&format!("/proc/{pid}")).exists()
        {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// The directory of one test. It is removed on drop, unless the test has failed.
pub struct ScratchDir(PathBuf);

impl ScratchDir {
    /// Creates the directory `name` below [`root`].
    pub fn new(name: &str) -> Self {
        let path = root().join(name);
        fs::create_dir_all(&path).expect("failed to create the test directory");
        Self(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("files of the failed test are kept in {}", self.0.display());
        } else {
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}

/// Returns an unused loopback port that this process has not handed out before.
pub fn free_port() -> u16 {
    static ALLOCATED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut allocated = ALLOCATED.lock().unwrap_or_else(PoisonError::into_inner);

    // The offset depends on the PID, so that concurrent test binaries rarely compete for a port.
    let range_size = MAX_PORT - MIN_PORT;
    let offset = (std::process::id().wrapping_mul(97) % u32::from(range_size)) as u16;
    let mut port = MIN_PORT + offset + allocated.len() as u16;

    for _ in 0..range_size {
        port = if port >= MAX_PORT { MIN_PORT } else { port + 1 };
        if !allocated.contains(&port) && TcpListener::bind(("127.0.0.1", port)).is_ok() {
            allocated.insert(port);
            return port;
        }
    }
    panic!("no free port between {MIN_PORT} and {MAX_PORT}");
}
