//! SHA-256 in the short hexadecimal forms that object names and config hashes use.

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

/// The eight digits that stand for a node in a Job's name: what `printf %s "$NODE" | sha256sum | cut -c1-8` prints.
pub fn hash8(text: &str) -> String {
    sha256_hex(text, 8)
}
