//! OVSDB remotes in text form, such as `ssl:192.0.2.1:6642,ssl:192.0.2.2:6642`.

/// Whether a comma-separated list has an `ssl:` remote, for which a client needs a certificate.
pub fn uses_tls(remotes: &str) -> bool {
    remotes
        .split(',')
        .any(|remote| remote.trim_start().starts_with("ssl:"))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::only("ssl:192.0.2.1:6642", true)]
    #[case::second("tcp:192.0.2.1:6642, ssl:192.0.2.2:6642", true)]
    #[case::plain("tcp:192.0.2.1:6642", false)]
    #[case::host_name("tcp:ovn-nossl:6642", false)]
    fn detects_tls(#[case] remotes: &str, #[case] expected: bool) {
        assert_eq!(uses_tls(remotes), expected);
    }
}
