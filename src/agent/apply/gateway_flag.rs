//! Plans the only setting of sidecar mode: `enable-chassis-as-gw` in `ovn-cms-options`. Pure.
//!
//! The flag is set while `spec.gatewayFlag` is true, and removed once that is false and a drain has
//! moved the node's traffic. Otherwise it is left alone, because the CMS would reschedule the ports
//! of a node that loses it.

use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_api::{OVNChassisNode, Role};

use super::change::{Plan, check_overrides, check_pending, plan_keys};
use super::history::ApplyHistory;
use super::setting::{DesiredSettings, Setting};
use crate::agent::check_result::CheckResult;
use crate::agent::observe::database::LocalDatabase;
use crate::agent::observe::snapshot::Snapshot;

/// Returns what to write to the local database, and whether the flag is as it should be.
pub fn plan_gateway_flag(snapshot: &Snapshot, history: &ApplyHistory) -> Plan {
    let Some(database) = snapshot.database() else {
        return Plan::skip(snapshot.explain_unreachable_database());
    };
    if let Some(fields) = &snapshot.unreadable_spec {
        return Plan::invalid(format!("this version of the agent cannot read {fields}"));
    }
    if let Some(result) = check_system_id(&snapshot.chassis_node, database) {
        return Plan::skip(result);
    }

    let mut desired = DesiredSettings::new();
    if let Some(is_set) = desired_flag(&snapshot.chassis_node) {
        desired.insert(Setting::Gateway, is_set.then(String::new));
    }
    let change = plan_keys(&desired, database);
    let problem = check_pending(&change, history).or_else(|| check_overrides(&desired, database));
    let success = CheckResult::new(true, NodeReason::Applied, "the gateway flag is up to date");
    Plan {
        change,
        applied: problem.unwrap_or(success),
    }
}

/// Returns whether the flag must be set, or `None` if it stays as it is.
fn desired_flag(node: &OVNChassisNode) -> Option<bool> {
    if node.spec.gateway_flag.is_set() {
        return Some(true);
    }
    let is_drained = node.spec.gateway_flag.is_cleared() && node.phase().forbids_gateway_flag();
    is_drained.then_some(false)
}

/// The controller moves the ports of the chassis in the spec. If the node runs under another
/// system-id, its ports have not been moved, so its flag must not change.
fn check_system_id(node: &OVNChassisNode, database: &LocalDatabase) -> Option<CheckResult> {
    let found = database
        .external_id("system-id")
        .filter(|id| !id.is_empty());
    let (reason, message) = match (found, &node.spec.system_id) {
        (Some(found), Some(expected)) if found == expected => return None,
        (None, _) => (
            NodeReason::WaitingForSystemID,
            "external_ids:system-id is not set in the Open_vSwitch table: set it before \
             ovn-controller starts"
                .to_owned(),
        ),
        (Some(found), None) => (
            NodeReason::WaitingForSystemID,
            format!("waiting for the controller to accept the system-id {found}"),
        ),
        (Some(found), Some(expected)) => (
            NodeReason::SettingsDiffer,
            format!(
                "external_ids:system-id has changed from {expected} to {found}, so the gateway \
                 flag is not managed: restore it, or drain the node with --force and add it again"
            ),
        ),
    };
    Some(CheckResult::new(false, reason, message))
}

/// Describes where the OVNChassis disagrees with whoever configures the node.
pub fn find_problems(snapshot: &Snapshot, history: &ApplyHistory) -> Vec<String> {
    let Some(database) = snapshot.database() else {
        return Vec::new();
    };
    let node = &snapshot.chassis_node;
    let mut problems = Vec::new();

    if history.repairs > 0 {
        problems.push(
            "another client has changed enable-chassis-as-gw, and the agent has changed it back. \
             If an init script writes ovn-cms-options, make it follow the labels in \
             spec.gateway.nodeSelector"
                .to_owned(),
        );
    }
    let has_flag = Setting::Gateway.find(database).is_some();
    if has_flag && node.spec.role == Role::Chassis && desired_flag(node).is_none() {
        problems.push(
            "the node has enable-chassis-as-gw, but does not match spec.gateway.nodeSelector: \
             label it, correct the selector, or remove the flag"
                .to_owned(),
        );
    }
    if node.spec.role == Role::Gateway {
        problems.extend(compare_mappings(node, database));
    }
    problems
}

fn compare_mappings(node: &OVNChassisNode, database: &LocalDatabase) -> Vec<String> {
    let settings = &node.spec.settings;
    let mapped: Vec<_> = database.effective_bridge_mappings().collect();
    let mut problems = Vec::new();
    for mapping in &settings.bridge_mappings {
        let network = mapping.physical_network.as_str();
        let bridge = mapping.bridge.as_str();
        if !mapped.contains(&(network, bridge)) {
            problems.push(format!(
                "spec.bridgeMappings has {network}:{bridge}, but ovn-bridge-mappings on the node \
                 does not: correct one of them"
            ));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::{Value, json};

    use super::*;
    use crate::agent::decide::tests::pairs;

    const FLAGGED: &str = "availability-zones=nova,enable-chassis-as-gw";
    const PLAIN: &str = "availability-zones=nova";

    fn snapshot(mut spec: Value, phase: &str, external_ids: &[(&str, &str)]) -> Snapshot {
        spec["chassisName"] = json!("c");
        spec["nodeName"] = json!("a");
        spec["systemID"] = json!("id");
        let node = json!({"metadata": {}, "spec": spec, "status": {"lifecycle": {"phase": phase}}});
        Snapshot {
            chassis_node: serde_json::from_value(node).unwrap(),
            last_database: Some(LocalDatabase {
                external_ids: pairs(external_ids),
                ..LocalDatabase::default()
            }),
            ..Snapshot::default()
        }
    }

    #[rstest]
    #[case::gateway(Some(true), "Active", PLAIN, Some(FLAGGED))]
    #[case::moving(Some(true), "MovingTraffic", FLAGGED, None)]
    #[case::cleared(Some(false), "ClearingFlag", FLAGGED, Some(PLAIN))]
    #[case::rewritten(Some(false), "Evacuated", FLAGGED, Some(PLAIN))]
    #[case::unlabeled_gateway(Some(false), "Active", FLAGGED, None)]
    #[case::not_told(None, "ClearingFlag", FLAGGED, None)]
    #[case::compute(Some(false), "Pending", PLAIN, None)]
    fn writes_only_the_flag(
        #[case] gateway: Option<bool>,
        #[case] phase: &str,
        #[case] options: &str,
        #[case] expected: Option<&str>,
    ) {
        let mappings = json!([{"physicalNetwork": "physnet1", "bridge": "br-ex"}]);
        let spec = json!({"gatewayFlag": gateway, "bridgeMappings": mappings});
        let external_ids = [("system-id", "id"), ("ovn-cms-options", options)];
        let plan = plan_gateway_flag(&snapshot(spec, phase, &external_ids), &Default::default());

        let names = Vec::from_iter(expected.map(|_| "ovn-cms-options"));
        assert_eq!(plan.change.names(), names);
        let written = plan.change.external_ids.get("ovn-cms-options");
        assert_eq!(written.and_then(Option::as_deref), expected);
        assert_eq!(plan.applied.status, expected.is_none());
    }

    #[rstest]
    #[case::missing(&[], "is not set")]
    #[case::changed(&[("system-id", "other")], "from id to other")]
    fn needs_the_known_system_id(#[case] external_ids: &[(&str, &str)], #[case] text: &str) {
        let snapshot = snapshot(json!({"gatewayFlag": true}), "Active", external_ids);
        let plan = plan_gateway_flag(&snapshot, &Default::default());
        assert!(plan.change.is_empty() && !plan.applied.status);
        assert!(
            plan.applied.message.contains(text),
            "{}",
            plan.applied.message
        );
    }

    #[rstest]
    #[case::unlabeled("Chassis", "", "does not match spec.gateway.nodeSelector")]
    #[case::other_bridge("Gateway", "a:br-x,b:br-b", "has a:br-a, but")]
    fn reports_disagreement(#[case] role: &str, #[case] mappings: &str, #[case] text: &str) {
        let listed = json!([{"physicalNetwork": "a", "bridge": "br-a"}]);
        let spec = json!({"role": role, "bridgeMappings": listed});
        let external_ids = [
            ("ovn-cms-options", FLAGGED),
            ("ovn-bridge-mappings", mappings),
        ];
        let problems = find_problems(
            &snapshot(spec, "Active", &external_ids),
            &Default::default(),
        );
        assert!(
            matches!(&problems[..], [one] if one.contains(text)),
            "{problems:?}"
        );
    }
}
