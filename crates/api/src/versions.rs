//! The versions of OVN and of this program.

use std::sync::LazyLock;

/// The version of this program. A release build adds its commit: `0.2.0 (commit 1a2b…)`.
pub static BUILD_VERSION: LazyLock<String> = LazyLock::new(|| {
    let version = env!("CARGO_PKG_VERSION");
    match option_env!("OVN_CHASSIS_COMMIT") {
        None | Some("") => version.to_owned(),
        Some(commit) => format!("{version} (commit {commit})"),
    }
});

/// A version of OVN, ordered from old to new.
#[derive(Debug, PartialEq, PartialOrd)]
pub struct OvnVersion {
    /// Year and month.
    pub release: (u32, u32),
    patch: u32,
}

impl OvnVersion {
    /// Parses `25.03.1`, ignoring a distribution's suffix.
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text
            .split(|c: char| !c.is_ascii_digit())
            .map_while(|number| number.parse().ok());
        Some(Self {
            release: (numbers.next()?, numbers.next()?),
            patch: numbers.next().unwrap_or(0),
        })
    }
}

/// Whether `to` is an older version of OVN than `from`. False if either cannot be parsed.
pub fn is_downgrade(from: &str, to: &str) -> bool {
    let versions = OvnVersion::parse(from).zip(OvnVersion::parse(to));
    versions.is_some_and(|(from, to)| to < from)
}

/// Extracts the version from what a daemon prints for `--version` or the unixctl command `version`:
/// the last word of the first line, as in `ovs-vswitchd (Open vSwitch) 3.1.0`.
pub fn parse_version_output(output: &str) -> Option<&str> {
    output.lines().next()?.split_whitespace().next_back()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(
        "ovn-controller 23.03.1\nOpen vSwitch Library 3.1.0\n",
        Some("23.03.1")
    )]
    #[case("ovs-vswitchd (Open vSwitch) 3.1.0", Some("3.1.0"))]
    #[case("", None)]
    fn parses_daemon_output(#[case] output: &str, #[case] expected: Option<&str>) {
        assert_eq!(parse_version_output(output), expected);
    }

    #[rstest]
    #[case("26.03.0", "25.09.9", true)]
    #[case("25.03.10-1.el9", "25.03.2", true)]
    #[case("25.03.2-7", "25.03.2", false)]
    #[case("25.03.2", "26.03.0", false)]
    #[case("26.03.0", "custom", false)]
    fn detects_downgrade(#[case] from: &str, #[case] to: &str, #[case] expected: bool) {
        assert_eq!(is_downgrade(from, to), expected);
    }
}
