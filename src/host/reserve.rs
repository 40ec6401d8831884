//! Space that is set aside in the state directory, whose file system other programs can fill.
//!
//! Without it, a hook could then neither ask for the gateway ports to leave nor record a restart.

use std::fs::{self, File};
use std::io::{ErrorKind, Result};
use std::path::Path;

use nix::fcntl::posix_fallocate;
use nix::sys::statvfs::statvfs;

const RESERVE_FILE: &str = "reserve";
const RESERVE_BYTES: u32 = 1 << 20;
/// The least that a write takes from the reserve. If a page is larger, it takes that repeatedly.
const MIN_RELEASE_BYTES: u64 = 4 << 10;

/// Fills the reserve if there is room for it twice. Fails with [`ErrorKind::StorageFull`] otherwise.
pub fn fill_reserve(directory: &Path) -> Result<()> {
    let usage = statvfs(directory)?;
    let free_bytes = usage
        .blocks_available()
        .saturating_mul(usage.fragment_size());
    // A tmpfs without a limit reports no blocks at all.
    if usage.blocks() > 0 && free_bytes < (2 * RESERVE_BYTES).into() {
        return Err(ErrorKind::StorageFull.into());
    }

    let path = directory.join(RESERVE_FILE);
    let file = File::options().append(true).create(true).open(path)?;
    if file.metadata()?.len() < RESERVE_BYTES.into() {
        posix_fallocate(&file, 0, RESERVE_BYTES.into())?;
    }
    Ok(())
}

/// Writes a file in the state directory, with space from the reserve if there is no other.
pub fn write_with_reserve(path: &Path, text: &str) -> Result<()> {
    loop {
        match fs::write(path, text) {
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                release(&path.with_file_name(RESERVE_FILE), text.len() as u64)
                    .map_err(|_| error)?;
            }
            result => return result,
        }
    }
}

/// Shrinks the reserve. No file gets more than half of it, because the small ones matter most.
fn release(reserve: &Path, bytes: u64) -> Result<()> {
    let file = File::options().write(true).open(reserve)?;
    let length = file.metadata()?.len();
    if bytes >= length / 2 {
        return Err(ErrorKind::StorageFull.into());
    }
    file.set_len(length.saturating_sub(bytes.max(MIN_RELEASE_BYTES)))
}
