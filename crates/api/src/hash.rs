//! Truncated SHA-256 digests for object names and config hashes.

use sha2::{Digest, Sha256};

/// The first `digits` hexadecimal digits of the SHA-256 of `text` (at most 64).
pub fn sha256_hex(text: &str, digits: usize) -> String {
    let mut hex: String = Sha256::digest(text)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    hex.truncate(digits);
    hex
}

/// The hash of a node name in a Job name. Equals `printf %s "$NODE" | sha256sum | cut -c1-8`.
pub fn hash8(text: &str) -> String {
    sha256_hex(text, 8)
}
