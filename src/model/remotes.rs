//! OVSDB remotes in text form, such as `ssl:192.0.2.1:6642,ssl:192.0.2.2:6642`.

/// Whether a comma-separated list has an `ssl:` remote, for which a client needs a certificate.
pub fn uses_tls(remotes: &str) -> bool {
    remotes.contains("ssl:")
}
