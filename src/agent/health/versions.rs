//! Compares the node's OVN version with northd's and with the one that it replaces. Pure.
//!
//! The rules are from <https://docs.ovn.org/en/latest/intro/install/ovn-upgrades.html>:
//! ovn-controller must not be older than northd. With the version pin it pauses on any mismatch.

use std::collections::BTreeMap;

use ovn_chassis_api::conditions::{ConditionSpec, node};
use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_api::versions::{OvnVersion, is_downgrade};

use crate::agent::observe::snapshot::Snapshot;

const VERSION_PIN: &str = "ovn-match-northd-version";

/// Versions such as `25.03.1`. None means unknown.
pub struct OvnVersions<'a> {
    /// ovn-controller in the agent's image.
    pub image: Option<&'a str>,
    /// The ovn-controller that runs on the node. It may belong to a previous installation.
    pub running: Option<&'a str>,
    pub northd: Option<&'a str>,
    /// Our daemons have not started yet, so the image counts rather than what is running.
    pub is_waiting: bool,
    pub is_pinned: bool,
}

impl<'a> OvnVersions<'a> {
    /// Collects the versions that count on the node.
    pub fn from_snapshot(snapshot: &'a Snapshot) -> Self {
        let spec = &snapshot.chassis_node.spec;
        let external_ids = match &snapshot.last_database {
            Some(database) => &database.external_ids,
            None => &spec.settings.external_ids,
        };
        Self {
            image: snapshot.probes.image_ovn_version.as_deref(),
            running: snapshot.probes.ovn_version.as_deref(),
            northd: spec.northd_version.as_deref(),
            is_waiting: snapshot.is_takeover_pending()
                || snapshot.probes.controller_blocker.is_some(),
            is_pinned: is_pinned(external_ids),
        }
    }

    /// Returns `VersionsCompatible`, or None if there is nothing to compare.
    pub fn condition(&self) -> Option<ConditionSpec<NodeReason>> {
        let (reason, message) = self
            .find_downgrade()
            .or_else(|| self.compare_with_northd())?;
        Some(ConditionSpec {
            type_: node::VERSIONS_COMPATIBLE,
            status: reason == NodeReason::Compatible,
            reason,
            message,
        })
    }

    /// Only applies to a migration. Later, the `ovn-controller` pod may be upgraded before ours, so
    /// the agent's image does not determine what replaces the running daemon.
    fn find_downgrade(&self) -> Option<(NodeReason, String)> {
        let image = self.image?;
        let running = self.running.filter(|_| self.is_waiting)?;
        let northd = self.northd.unwrap_or("unknown");
        let message = format!(
            "ovn-controller would be downgraded from {running} to {image} (northd is {northd}): \
             set spec.image to an image with OVN {running}"
        );
        is_downgrade(running, image).then_some((NodeReason::DowngradePending, message))
    }

    fn compare_with_northd(&self) -> Option<(NodeReason, String)> {
        let own = self.running.filter(|_| !self.is_waiting).or(self.image)?;
        let northd = self.northd?;
        if self.is_pinned && OvnVersion::parse(own) != OvnVersion::parse(northd) {
            let message = format!(
                "ovn-controller {own} installs no flows and binds no ports, because northd is \
                 {northd} and {VERSION_PIN} is set: run the same version on both"
            );
            return Some((NodeReason::PausedByVersionPin, message));
        }
        if OvnVersion::parse(own)?.release < OvnVersion::parse(northd)?.release {
            let message = format!(
                "ovn-controller {own} is older than northd {northd} and may not understand its \
                 logical flows: use an image with OVN {northd}"
            );
            return Some((NodeReason::OlderThanNorthd, message));
        }
        Some((
            NodeReason::Compatible,
            format!("ovn-controller {own}, northd {northd}"),
        ))
    }
}

/// Reads the version pin as ovn-controller(8) does: the chassis-specific key takes precedence.
fn is_pinned(external_ids: &BTreeMap<String, String>) -> bool {
    external_ids
        .get("system-id")
        .and_then(|id| external_ids.get(&format!("{VERSION_PIN}-{id}")))
        .or_else(|| external_ids.get(VERSION_PIN))
        .is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: OvnVersions = OvnVersions {
        image: Some("25.03.2"),
        running: None,
        northd: Some("25.03.2"),
        is_waiting: false,
        is_pinned: false,
    };

    #[test]
    fn compares_with_northd() {
        for (northd, is_pinned, expected) in [
            ("25.03.2", true, Some(NodeReason::Compatible)),
            ("24.09.9", false, Some(NodeReason::Compatible)),
            ("25.03.3", false, Some(NodeReason::Compatible)),
            ("25.09.0", false, Some(NodeReason::OlderThanNorthd)),
            ("25.03.3", true, Some(NodeReason::PausedByVersionPin)),
            ("24.03.0", true, Some(NodeReason::PausedByVersionPin)),
            ("foo", true, Some(NodeReason::PausedByVersionPin)),
            ("foo", false, None),
        ] {
            let versions = OvnVersions {
                northd: Some(northd),
                is_pinned,
                ..BASE
            };
            assert_eq!(
                versions.condition().map(|c| c.reason),
                expected,
                "{northd} {is_pinned}"
            );
        }
    }

    #[test]
    fn compares_with_running_daemon() {
        for (running, is_waiting, expected) in [
            ("26.03.0", true, NodeReason::DowngradePending),
            ("25.03.10-1.el9", true, NodeReason::DowngradePending),
            ("26.03.0", false, NodeReason::Compatible),
            ("24.03.0", true, NodeReason::Compatible),
            ("24.03.0", false, NodeReason::OlderThanNorthd),
        ] {
            let versions = OvnVersions {
                running: Some(running),
                is_waiting,
                ..BASE
            };
            assert_eq!(versions.condition().unwrap().reason, expected, "{running}");
        }
    }
}
