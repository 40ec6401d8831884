//! What an agent's health report means for gateway traffic: whether the node can take over ports,
//! must give up its own, or may announce itself as a gateway. This module is pure.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::api::{OVNChassis, OVNChassisNode, OVNChassisNodeSpec};
use crate::controller::chassis::rollout::UNHEALTHY_GRACE_PERIOD;
use crate::model::conditions::node::{
    CONTROLLER_READY, HEALTH, NOT_OBSERVED, NOT_RESPONDING, OVS_READY, TUNNELS_READY,
    UPLINKS_READY, UPLINKS_UP, VERSIONS_COMPATIBLE,
};
use crate::model::conditions::reported_age;
use crate::model::hash::hash8;
use crate::model::lists::truncate_text;

/// How long a failure counts as part of a handover. The agent waits up to a minute for the flows,
/// and BFD and LACP sessions come up after that.
pub const HANDOVER_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(90);
/// Limit for a condition message that is quoted in another message.
const MAX_CAUSE_BYTES: usize = 256;

/// What keeps a gateway from taking over ports. The default is a healthy gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// A failure is recent enough to be part of a restart, so ports wait for the node.
    pub is_recovering: bool,
    /// Why it cannot take any port, as `NODE: CAUSE`.
    pub node: Option<String>,
    /// The physical networks that it cannot reach.
    pub networks: BTreeSet<String>,
    /// Why it cannot reach them, as `NODE: CAUSE`.
    pub uplinks: Option<String>,
}

/// Assesses a gateway as a successor. No daemon can be ready without the Southbound database, so
/// their failures count from `southbound_since`, when it became readable.
pub fn find_faults(node: &OVNChassisNode, southbound_since: Timestamp, now: Timestamp) -> Faults {
    let name = &node.spec.node_name;
    let networks = failed_networks(node);
    let mut faults = Faults::default();

    for condition in node.health_failures() {
        let is_daemon = [OVS_READY, CONTROLLER_READY].contains(&condition.type_.as_str());
        let is_uplink = condition.type_ == UPLINKS_READY;
        // Until ovs-vswitchd has run, the readiness of its pod decides. A refused uplink does not
        // matter while the previous one works.
        if (is_daemon && !has_run_datapath(node)) || (is_uplink && networks.is_empty()) {
            continue;
        }

        let mut since = condition.last_transition_time.0;
        let mut grace_period = SignedDuration::MIN;
        if is_daemon {
            since = since.max(southbound_since);
            grace_period = UNHEALTHY_GRACE_PERIOD;
        }
        // ovn-controller does not respond while it computes flows, which a move of ports causes.
        let may_be_computing =
            condition.type_ == CONTROLLER_READY && condition.reason == NOT_RESPONDING;
        if node.spec.handover.is_some() || may_be_computing {
            grace_period = HANDOVER_GRACE_PERIOD;
        }

        let cause = format!("{name}: {}", quote(condition));
        if reported_age(since, now) < grace_period {
            faults.is_recovering = true;
        } else if is_uplink {
            faults.networks.clone_from(&networks);
            faults.uplinks = Some(cause);
        } else {
            faults.node.get_or_insert(cause);
        }
    }
    faults
}

/// Returns a hash that changes whenever the node's health does, and with each new agent.
pub fn hash(node: &OVNChassisNode) -> String {
    let status = node.status.as_ref();
    let mut text = format!(
        "{:?}",
        status.and_then(|status| status.reported_by.as_ref())
    );
    for type_ in HEALTH.into_iter().chain([VERSIONS_COMPATIBLE]) {
        if let Some(condition) = node.condition(type_) {
            let time = condition.last_transition_time.0;
            text += &format!(" {type_} {} {time}", condition.status);
        }
    }
    hash8(&text)
}

/// Returns whether ovs-vswitchd has ever run on the node.
pub fn has_run_datapath(node: &OVNChassisNode) -> bool {
    node.condition(TUNNELS_READY)
        .is_some_and(|condition| condition.reason != NOT_OBSERVED)
}

/// Returns the message of a condition, shortened for use in another message.
pub fn quote(condition: &Condition) -> String {
    truncate_text(&condition.message, MAX_CAUSE_BYTES)
}

/// Returns the mapped physical networks that the node cannot reach.
pub fn failed_networks(node: &OVNChassisNode) -> BTreeSet<String> {
    let mappings = node.spec.settings.bridge_mappings.iter();
    mappings
        .map(|mapping| &mapping.physical_network)
        .filter(|network| node.failed_networks().contains(network))
        .cloned()
        .collect()
}

/// Returns whether the node is a gateway that must give up its ports because it lost an uplink.
pub fn must_fail_over(chassis: &OVNChassis, node: &OVNChassisNode) -> bool {
    chassis.parks_on_uplink_failure() && node.spec.gateway && !failed_networks(node).is_empty()
}

/// Describes the failed uplinks of a node in the agent's words.
pub fn describe_uplinks(node: &OVNChassisNode) -> String {
    match node.condition(UPLINKS_READY) {
        Some(condition) if condition.status != "True" => quote(condition),
        _ => "the agent has not reported them as up".to_owned(),
    }
}

/// Lists the uplink and tunnel failures, as in `spec.handover.priorFailures`.
pub fn list_failures(node: &OVNChassisNode) -> Vec<String> {
    let mut failures: Vec<_> = node
        .health_failures()
        .map(|condition| condition.type_.clone())
        .filter(|type_| [UPLINKS_READY, TUNNELS_READY].contains(&type_.as_str()))
        .collect();
    for network in failed_networks(node) {
        failures.push(format!("{UPLINKS_READY}/{network}"));
    }
    failures
}

/// Lists all failures, including those of the daemons, for `spec.handover.priorFailures`.
pub fn list_prior_failures(node: &OVNChassisNode) -> Vec<String> {
    let types = node.health_failures().map(|failure| failure.type_.clone());
    Vec::from_iter(BTreeSet::from_iter(types.chain(list_failures(node))))
}

/// Returns whether a node that is not a gateway yet has to wait for its declared uplinks.
///
/// `desired` is the spec that is about to be written, and `is_applied` tells whether the agent's
/// report is about the stored one.
pub fn awaits_uplinks(
    node: &OVNChassisNode,
    desired: &OVNChassisNodeSpec,
    is_applied: bool,
) -> bool {
    // Withdrawing the flag would make the CMS delete the node's gateway rows.
    if node.spec.gateway || node.has_gateway_flag() {
        return false;
    }
    let Ok(declared) = desired.declared_uplinks() else {
        return true;
    };
    if declared.is_empty() {
        return false;
    }

    let is_current = is_applied
        && node.spec.settings.bridge_mappings == desired.settings.bridge_mappings
        && node.spec.uplink_overrides == desired.uplink_overrides;
    let are_all_up = node
        .condition(UPLINKS_READY)
        .is_some_and(|condition| condition.reason == UPLINKS_UP);
    let failed = failed_networks(node);
    let only_others_failed =
        !failed.is_empty() && declared.keys().all(|network| !failed.contains(*network));
    !(is_current && (are_all_up || only_others_failed))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    fn time(seconds: i64) -> Timestamp {
        Timestamp::new(seconds, 0).unwrap()
    }

    /// A node with a declared uplink on `a` and a manual one on `b`. Each of `conditions` has the
    /// form `Type Status Reason`, and changed at time 0.
    fn node(conditions: &[&str], failed: &[&str]) -> OVNChassisNode {
        let mut list = Vec::new();
        for condition in conditions {
            let words: Vec<_> = condition.split(' ').collect();
            list.push(json!({
                "type": words[0],
                "status": words[1],
                "reason": words[2],
                "message": words[2],
                "lastTransitionTime": time(0).to_string(),
            }));
        }
        serde_json::from_value(json!({
            "metadata": {"name": "n"},
            "spec": {
                "chassisName": "c",
                "nodeName": "n",
                "bridgeMappings": [
                    {"physicalNetwork": "a", "bridge": "br-a", "interface": "eth1"},
                    {"physicalNetwork": "b", "bridge": "br-b"},
                ],
            },
            "status": {"conditions": list, "failedNetworks": failed},
        }))
        .unwrap()
    }

    const TUNNELS_UP: &str = "TunnelsReady True TunnelsUp";
    const DISCONNECTED: &str = "ControllerReady False NotConnected";
    const UPLINK_DOWN: &str = "UplinksReady False UplinkDown";

    #[rstest]
    #[case::tunnels(&["TunnelsReady False BFDSessionsDown"], 0, Some("n: BFDSessionsDown"))]
    #[case::daemon(&[DISCONNECTED, TUNNELS_UP], 15, Some("n: NotConnected"))]
    #[case::clock_ahead(&[DISCONNECTED, TUNNELS_UP], -3600, Some("n: NotConnected"))]
    #[case::never_ran(&[DISCONNECTED, "TunnelsReady True NotObserved"], 15, None)]
    #[case::old_uplink_works(&["UplinksReady False UplinkRefused"], 0, None)]
    fn names_lasting_fault(
        #[case] conditions: &[&str],
        #[case] now: i64,
        #[case] expected: Option<&str>,
    ) {
        let expected = Faults {
            node: expected.map(str::to_owned),
            ..Faults::default()
        };
        let faults = find_faults(&node(conditions, &[]), time(0), time(now));
        assert_eq!(faults, expected);
    }

    #[test]
    fn daemons_get_time_after_an_outage() {
        let node = node(&[DISCONNECTED, TUNNELS_UP], &[]);
        let faults = find_faults(&node, time(100), time(114));
        assert!(faults.is_recovering && faults.node.is_none());
    }

    #[test]
    fn ovn_controller_gets_time_to_compute() {
        let node = node(&["ControllerReady False NotResponding", TUNNELS_UP], &[]);
        assert!(find_faults(&node, time(0), time(89)).is_recovering);
        assert!(find_faults(&node, time(0), time(90)).node.is_some());
    }

    #[test]
    fn uplinks_get_time_only_in_a_handover() {
        let mut node = node(&[UPLINK_DOWN], &["a", "unmapped"]);
        let failed = BTreeSet::from(["a".to_owned()]);
        assert_eq!(find_faults(&node, time(0), time(0)).networks, failed);

        node.spec.handover = Some(Default::default());
        assert!(find_faults(&node, time(0), time(89)).is_recovering);
        assert_eq!(find_faults(&node, time(0), time(90)).networks, failed);
    }

    #[rstest]
    #[case::up("UplinksReady True UplinksUp", &[], false)]
    #[case::manual_uplink_down(UPLINK_DOWN, &["b"], false)]
    #[case::declared_uplink_down(UPLINK_DOWN, &["a"], true)]
    #[case::not_observed("UplinksReady True NotObserved", &[], true)]
    #[case::refused("UplinksReady False UplinkRefused", &[], true)]
    fn first_announcement_needs_declared_uplinks(
        #[case] condition: &str,
        #[case] failed: &[&str],
        #[case] expected: bool,
    ) {
        let mut node = node(&[condition], failed);
        assert_eq!(awaits_uplinks(&node, &node.spec, true), expected);
        assert!(awaits_uplinks(&node, &node.spec, false));

        let mut undeclared = node.spec.clone();
        undeclared.uplink_overrides = Some("a=".to_owned());
        assert!(!awaits_uplinks(&node, &undeclared, false));

        node.spec.gateway = true;
        assert!(!awaits_uplinks(&node, &node.spec, false));
    }
}
