//! Plans the label changes of `drain` and `undrain`, and predicts their effect. Pure.

use std::collections::BTreeMap;

use anyhow::ensure;
use kube::ResourceExt;
use ovn_chassis_api::conditions::chassis::VERSIONS_COMPATIBLE;
use ovn_chassis_api::lists::{format_count, format_name_list};
use ovn_chassis_api::names::{
    ALLOW_LEAVING_ANNOTATION, ALLOW_LEAVING_CHASSIS, ALLOW_LEAVING_GATEWAY,
    DRAINED_LABELS_ANNOTATION, FORCE_DRAIN_ANNOTATION, OWNER_LABEL,
};
use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_api::{GatewayPorts, Role};
use serde_json::{Value, json};

use super::kubelet_labels::is_kubelet_label;
use super::output::CommandError;
use super::progress::DesiredState;
use super::view::{Labels, NodeView};

/// One step of a drain: remove labels, then wait for the desired state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub desired: DesiredState,
    /// The labels to remove. Empty if they have been removed already.
    pub labels: Vec<String>,
}

/// Plans the steps of a drain. `requested` holds the values of `--label`.
///
/// # Errors
///
/// Returns [`CommandError::Usage`] if it is unclear which labels to remove, or if the drain would
/// have to remove a label that the kubelet sets. All labels are chosen up front, so that this
/// cannot happen halfway through a drain.
pub fn plan_drain(
    view: &NodeView,
    requested: &[String],
    gateway_only: bool,
) -> Result<Vec<Step>, CommandError> {
    let owner = view.owner().owner_label_value();
    let labeled_owner = view
        .node
        .as_ref()
        .and_then(|node| node.labels().get(OWNER_LABEL));
    if labeled_owner.is_some_and(|other| *other != owner) {
        // Another OVNChassis owns the node and may use the same labels.
        return Ok(Vec::new());
    }

    let no_labels = Labels::new();
    let selectors = view.selectors();
    let chassis_selector = &selectors.chassis;
    let gateway_selector = &selectors.gateway;
    let known: Vec<_> = chassis_selector
        .keys()
        .chain(gateway_selector.keys())
        .cloned()
        .collect();
    if let Some(label) = requested.iter().find(|label| !known.contains(label)) {
        return Err(CommandError::Usage(format!(
            "label {label} is not in the gateway or chassis selector of OVNChassis {owner} ({})",
            known.join(", ")
        )));
    }
    if let Some(label) = requested.iter().find(|label| is_kubelet_label(label)) {
        return Err(CommandError::Usage(format!(
            "cannot use --label {label}: a drain never removes a label that the kubelet sets"
        )));
    }

    // Removing a label that both selectors contain would remove both roles at once.
    let gateway_key = choose_key(
        view,
        "gateway",
        gateway_selector,
        chassis_selector,
        requested,
    )?;
    if gateway_only && gateway_key.is_none() {
        let cause = if gateway_selector.is_empty() {
            "has no spec.gateway"
        } else {
            "selects gateways only by its chassis labels, or by labels that the kubelet sets. Add \
             a label of your own to the gateways and then to spec.gateway.nodeSelector, or use \
             ovn-chassis park"
        };
        return Err(CommandError::Usage(format!(
            "cannot use --gateway-only: OVNChassis {owner} {cause}"
        )));
    }

    let mut steps = Vec::new();
    let labels = labels_to_remove(view, gateway_selector, gateway_key);
    if !labels.is_empty() || (gateway_key.is_some() && view.is_recorded_as_gateway()) {
        let desired = DesiredState::Evacuated;
        steps.push(Step { desired, labels });
    }
    if gateway_only {
        return Ok(steps);
    }

    let chassis_key = choose_key(view, "chassis", chassis_selector, &no_labels, requested)?;
    let is_selected = view
        .node
        .iter()
        .any(|node| selectors.role(node) != Role::None);
    if is_selected && chassis_key.is_none() {
        let keys: Vec<_> = chassis_selector.keys().cloned().collect();
        return Err(CommandError::Usage(format!(
            "OVNChassis {} selects its nodes only by labels that the kubelet sets ({}), which a \
             drain never removes. Add a label of your own to the nodes and then to \
             spec.nodeSelector. To move only the gateway ports, use --gateway-only or \
             ovn-chassis park",
            view.owner(),
            keys.join(", ")
        )));
    }

    let mut labels = labels_to_remove(view, chassis_selector, chassis_key);
    let is_chassis = !labels.is_empty() || view.is_member();
    if is_chassis {
        if loses_both_roles_at_once(view) {
            labels.extend(steps.drain(..).flat_map(|step| step.labels));
        }
        let desired = DesiredState::Gone;
        steps.push(Step { desired, labels });
    }
    Ok(steps)
}

/// Returns the labels that the node loses because of these steps, in order. The controller removes
/// the owner label once the chassis label is gone.
pub fn removed_labels(steps: &[Step]) -> Vec<String> {
    let mut labels = Vec::new();
    for step in steps {
        labels.extend_from_slice(&step.labels);
        if step.desired == DesiredState::Gone && !step.labels.is_empty() {
            labels.push(OWNER_LABEL.to_owned());
        }
    }
    labels
}

/// Whether the agent may be unable to clear the gateway flag. The controller waits for the agent of
/// a gateway, but not of a node that is leaving.
fn loses_both_roles_at_once(view: &NodeView) -> bool {
    view.is_down() || view.check_identity().is_err()
}

fn gateway_selector(view: &NodeView) -> Option<&Labels> {
    let gateway = view.chassis.spec.gateway.as_ref()?;
    Some(&gateway.node_selector)
}

/// Chooses the key of `selector` whose removal ends `role`. Keys in `excluded` and those of the
/// kubelet do not qualify.
fn choose_key<'a>(
    view: &NodeView,
    role: &str,
    selector: &'a Labels,
    excluded: &Labels,
    requested: &[String],
) -> Result<Option<&'a String>, CommandError> {
    let mut candidates: Vec<_> = selector
        .keys()
        .filter(|key| !excluded.contains_key(*key) && !is_kubelet_label(key))
        .collect();
    if candidates.iter().any(|key| requested.contains(key)) {
        candidates.retain(|key| requested.contains(key));
    }

    if candidates.len() > 1 {
        let keys: Vec<_> = candidates.into_iter().cloned().collect();
        return Err(CommandError::Usage(format!(
            "the {role} selector of OVNChassis {} has several labels ({}): specify which one to \
             remove with --label",
            view.owner(),
            keys.join(", ")
        )));
    }
    Ok(candidates.pop())
}

/// Returns `key` if the Node has that label with the selector's value.
fn labels_to_remove(view: &NodeView, selector: &Labels, key: Option<&String>) -> Vec<String> {
    match key {
        Some(key) if view.labels().get(key) == selector.get(key) => vec![key.clone()],
        _ => Vec::new(),
    }
}

/// Whether any of these gateway ports fails over to `node`.
pub fn fails_over_to(ports: &[GatewayPorts], node: &str) -> bool {
    ports
        .iter()
        .any(|group| group.next.as_deref() == Some(node))
}

/// Describes the gateway ports that a drain moves. `all` holds the nodes to drain, in order.
pub fn describe_moves(view: &NodeView, all: &[NodeView]) -> Vec<String> {
    let mut lines = Vec::new();
    for earlier in all.iter().take_while(|other| other.name != view.name) {
        if fails_over_to(&earlier.lifecycle().gateway_ports, &view.name) {
            lines.push(format!("the ports it takes over from {}", earlier.name));
        }
    }

    for group in &view.lifecycle().gateway_ports {
        let Some(successor) = &group.next else {
            continue;
        };
        let mut line = format!("{} to {successor}", format_port_count(group));
        if all.iter().any(|other| other.name == *successor) {
            line.push_str(", which is also drained; disconnected if no other gateway is left: ");
            line.push_str(&format_name_list(&group.ports));
        }
        let failure = view.lifecycle().placement.transfer_failure;
        if let Some(failure) = failure.filter(|failure| failure.destination == *successor) {
            line.push_str(&format!(", without their connections ({failure})"));
        }
        lines.push(line);
    }
    lines
}

/// Describes what loses its network connectivity when the node is drained in these `steps`.
pub fn describe_disruptions(view: &NodeView, steps: &[Step]) -> Vec<String> {
    let mut lines = Vec::new();
    for group in &view.lifecycle().gateway_ports {
        if group.next.is_none() {
            let ports = format_port_count(group);
            let names = format_name_list(&group.ports);
            let mut line = format!("{ports} that no other gateway can take: {names}");
            if let Some(faults) = &group.message {
                line.push_str(&format!("; unhealthy gateways: {faults}"));
            }
            lines.push(line);
        }
    }

    let groups = view.lifecycle().gateway_ports;
    let moving = groups.iter().filter(|group| group.next.is_some());
    let moving: usize = moving
        .map(|group| group.count.unsigned_abs() as usize)
        .sum();
    if let Some(obstacle) = find_obstacle(view, steps).filter(|_| moving > 0) {
        let ports = format_count(moving, "gateway port");
        lines.push(format!("{ports} whose move would cut traffic: {obstacle}"));
    }

    if steps.iter().any(|step| step.desired == DesiredState::Gone)
        && let Some(chassis_node) = &view.chassis_node
        && let Some(status) = &chassis_node.status
    {
        lines.extend(status.describe_workloads());
    }
    lines
}

/// Describes why the node, or others, would not update their flows when its gateway ports move.
fn find_obstacle(view: &NodeView, steps: &[Step]) -> Option<String> {
    if let Some(cause) = view.health()?.lasting_cause() {
        return Some(format!("the node may not release them: {cause}"));
    }
    let leaves_at_once = steps
        .first()
        .is_some_and(|step| step.desired == DesiredState::Gone);
    if view.chassis.spec.external_pods.is_some() && leaves_at_once {
        let name = &view.name;
        return Some(format!(
            "its pods stop as soon as it loses the chassis label, so first run ovn-chassis park \
             {name}"
        ));
    }
    let mut conditions = view.chassis.status_or_default().conditions.iter();
    let pause = conditions
        .find(|c| c.type_ == VERSIONS_COMPATIBLE && NodeReason::NorthdVersionMismatch.matches(c))?;
    Some(pause.message.clone())
}

/// Whether the node's agent has yet to report how many virtual machines it has.
pub fn has_unknown_workloads(view: &NodeView) -> bool {
    view.chassis_node.as_ref().is_some_and(|node| {
        let status = node.status.as_ref();
        status.is_none_or(|status| status.workloads.is_none())
    })
}

fn format_port_count(group: &GatewayPorts) -> String {
    format_count(group.count.unsigned_abs() as usize, "gateway port")
}

/// Merge patches for the `metadata` of a Node.
pub struct LabelRemoval {
    /// Removes the labels and saves them in an annotation for `undrain`.
    pub patch: Value,
    /// Restores the labels and that annotation.
    pub revert: Value,
}

/// Builds the patches that remove the labels of a step. The command names the node, so it also
/// confirms that the node leaves.
pub fn plan_removal(view: &NodeView, step: &Step, force: bool) -> LabelRemoval {
    let current = view.labels();
    let mut saved = saved_labels(view);
    // The annotation is stale if an administrator has restored the labels by hand.
    if saved.keys().any(|key| current.contains_key(key)) {
        saved.clear();
    }

    let mut removed = current;
    removed.retain(|key, _| step.labels.contains(key));
    saved.extend(removed.clone());

    let role = match step.desired {
        DesiredState::Evacuated => ALLOW_LEAVING_GATEWAY,
        _ => ALLOW_LEAVING_CHASSIS,
    };
    let mut annotations = BTreeMap::from([
        (DRAINED_LABELS_ANNOTATION, json!(saved).to_string()),
        (ALLOW_LEAVING_ANNOTATION, role.to_owned()),
    ]);
    // Once the node shuts down, the annotation would confirm that ovn-controller has stopped.
    let phase = view.lifecycle().phase.unwrap_or_default();
    if force && !phase.is_shutting_down() {
        annotations.insert(FORCE_DRAIN_ANNOTATION, "true".to_owned());
    }
    let nulls: BTreeMap<_, _> = removed.keys().map(|key| (key, Value::Null)).collect();
    let previous = view.annotation(DRAINED_LABELS_ANNOTATION);

    LabelRemoval {
        patch: json!({ "labels": nulls, "annotations": annotations }),
        revert: json!({
            "labels": removed,
            "annotations": { DRAINED_LABELS_ANNOTATION: previous },
        }),
    }
}

/// Returns the labels that a drain removed, limited to those that this OVNChassis selects.
fn saved_labels(view: &NodeView) -> Labels {
    let mut saved: Labels = view
        .annotation(DRAINED_LABELS_ANNOTATION)
        .and_then(|json| serde_json::from_str(json).ok())
        .unwrap_or_default();

    let selectors = [
        gateway_selector(view),
        Some(&view.chassis.spec.node_selector),
    ];
    saved.retain(|key, value| {
        let mut selectors = selectors.iter().flatten();
        selectors.any(|selector| selector.get(key) == Some(value))
    });
    saved
}

/// Builds a merge patch for the `metadata` of a Node that adds the chassis labels, the labels that
/// a drain removed and, with `add_gateway`, the gateway labels.
pub fn restore_patch(view: &NodeView, add_gateway: bool) -> anyhow::Result<Value> {
    let name = &view.name;
    let owner = view.owner();
    ensure!(
        view.node.is_some(),
        "node/{name} not found: it must join the cluster before it can be undrained"
    );
    ensure!(
        view.chassis.metadata.deletion_timestamp.is_none(),
        "node/{name}: OVNChassis {owner} is being deleted"
    );

    let mut labels = view.chassis.spec.node_selector.clone();
    labels.extend(saved_labels(view));
    if add_gateway {
        let Some(selector) = gateway_selector(view) else {
            let message = format!("OVNChassis {owner} has no spec.gateway");
            return Err(CommandError::Usage(message).into());
        };
        labels.extend(selector.clone());
    }

    Ok(json!({
        "labels": labels,
        "annotations": { DRAINED_LABELS_ANNOTATION: null, FORCE_DRAIN_ANNOTATION: null },
    }))
}

#[cfg(test)]
mod tests {
    use kube::ResourceExt;
    use ovn_chassis_controller::fixtures;

    use super::*;

    fn gateway() -> NodeView {
        NodeView::labeled(&["n", "g"])
    }

    fn disruptions_of(view: &NodeView, gateway_only: bool) -> Vec<String> {
        let steps = plan_drain(view, &[], gateway_only).unwrap();
        describe_disruptions(view, &steps)
    }

    fn step(desired: DesiredState, labels: &[&str]) -> Step {
        let labels = labels.iter().map(|label| (*label).to_owned()).collect();
        Step { desired, labels }
    }

    #[track_caller]
    fn assert_usage_error(result: Result<Vec<Step>, CommandError>, expected: &str) {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }

    #[test]
    fn removes_gateway_role_first() {
        let steps = [
            step(DesiredState::Evacuated, &["g"]),
            step(DesiredState::Gone, &["n"]),
        ];
        assert_eq!(plan_drain(&gateway(), &[], false).unwrap(), steps);
        assert_eq!(plan_drain(&gateway(), &[], true).unwrap(), steps[..1]);
    }

    #[test]
    fn removes_labels_of_edited_selector() {
        let mut view = gateway();
        let recorded = view.selectors().to_json();
        view.annotate(ovn_chassis_api::names::SELECTORS_ANNOTATION, &recorded);
        view.chassis.spec.node_selector = [("typo".to_owned(), "true".to_owned())].into();

        let steps = [
            step(DesiredState::Evacuated, &["g"]),
            step(DesiredState::Gone, &["n"]),
        ];
        assert_eq!(plan_drain(&view, &[], false).unwrap(), steps);
    }

    #[test]
    fn unselected_node_needs_no_steps() {
        assert_eq!(plan_drain(&NodeView::labeled(&[]), &[], false).unwrap(), []);
    }

    #[test]
    fn down_node_loses_both_roles_at_once() {
        let mut view = gateway();
        let status = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
        view.node_mut().status = serde_json::from_value(status).unwrap();

        let steps = plan_drain(&view, &[], false).unwrap();
        assert_eq!(steps, [step(DesiredState::Gone, &["n", "g"])]);
    }

    #[test]
    fn resumes_an_interrupted_drain() {
        let view = NodeView::labeled(&["n"])
            .with_record(json!({"name": "a", "gateway": true}))
            .with_status(json!({}));

        let expected = [
            step(DesiredState::Evacuated, &[]),
            step(DesiredState::Gone, &["n"]),
        ];
        assert_eq!(plan_drain(&view, &[], false).unwrap(), expected);
    }

    fn in_sidecar_mode(mut view: NodeView) -> NodeView {
        let pods = json!({"selector": {"matchLabels": {"app": "ovn"}}});
        view.chassis.spec.external_pods = serde_json::from_value(pods).unwrap();
        let spec = &mut view.chassis_node.as_mut().unwrap().spec;
        spec.external = true;
        spec.system_id = Some("id".to_owned());
        view
    }

    #[test]
    fn external_pods_must_not_stop_before_the_ports_have_moved() {
        let with_port = |labels: &[&str], gateway_label: &str| {
            let ports = json!([{"next": "b", "count": 1, "ports": ["p"]}]);
            let mut status = json!(fixtures::node(&[], &[]).status);
            status["lifecycle"] = json!({"gatewayPorts": ports});
            let mut view = in_sidecar_mode(NodeView::labeled(labels).with_status(status));
            let gateway = view.chassis.spec.gateway.as_mut().unwrap();
            gateway.node_selector = [(gateway_label.to_owned(), "true".to_owned())].into();
            view
        };
        let asks_for_park = |view: &NodeView| {
            let disruptions = disruptions_of(view, false).concat();
            disruptions.contains("first run ovn-chassis park a")
        };

        let mut view = with_port(&["n", "g"], "g");
        assert!(disruptions_of(&view, false).is_empty());
        assert!(asks_for_park(&with_port(&["n"], "g")));
        assert!(asks_for_park(&with_port(&["n"], "n")));

        // A Node that is not ready may still forward.
        let status = json!({"conditions": [{"type": "Ready", "status": "False"}]});
        view.node_mut().status = serde_json::from_value(status).unwrap();
        assert!(asks_for_park(&view));
        assert!(disruptions_of(&view, true).is_empty());
    }

    #[test]
    fn changed_system_id_leaves_nothing_to_evacuate() {
        let reporting = |id: &str| {
            let status = json!({"observed": {"systemID": id, "gatewayFlag": true}});
            in_sidecar_mode(gateway().with_status(status))
        };
        reporting("id").check_identity().unwrap();
        reporting("other").check_identity().unwrap_err();

        let steps = plan_drain(&reporting("other"), &[], false).unwrap();
        assert_eq!(steps, [step(DesiredState::Gone, &["n", "g"])]);
    }

    #[test]
    fn repeated_force_does_not_confirm_that_the_daemons_have_stopped() {
        let is_annotated = |phase: &str| {
            let view = gateway().with_status(json!({"lifecycle": {"phase": phase}}));
            let patch = plan_removal(&view, &step(DesiredState::Gone, &[]), true).patch;
            patch["annotations"][FORCE_DRAIN_ANNOTATION] == "true"
        };
        assert!(is_annotated("Active"));
        assert!(!is_annotated("Stopping"));
    }

    #[test]
    fn never_guesses_a_label() {
        let mut view = gateway();
        assert_usage_error(plan_drain(&view, &["x".into()], false), "label x is not in");

        let selector = &mut view.chassis.spec.node_selector;
        selector.insert("zone".into(), "1".into());
        assert_usage_error(plan_drain(&view, &[], false), "--label");
    }

    #[test]
    fn never_removes_a_chassis_label_of_the_kubelet() {
        let os = "kubernetes.io/os";
        let mut view = NodeView::labeled(&["n", "g", os]);
        let selector = &mut view.chassis.spec.node_selector;
        selector.insert(os.into(), "true".into());

        let steps = [
            step(DesiredState::Evacuated, &["g"]),
            step(DesiredState::Gone, &["n"]),
        ];
        assert_eq!(plan_drain(&view, &[], false).unwrap(), steps);
        assert_usage_error(plan_drain(&view, &[os.into()], false), "the kubelet sets");

        view.chassis.spec.node_selector.remove("n");
        assert_usage_error(plan_drain(&view, &[], false), "Add a label of your own");
        assert_eq!(plan_drain(&view, &[], true).unwrap(), steps[..1]);

        // The command can still wait for the drain of a deleted Node.
        view.node = None;
        let steps = plan_drain(&view.with_status(json!({})), &[], false).unwrap();
        assert_eq!(steps, [step(DesiredState::Gone, &[])]);
    }

    #[test]
    fn never_removes_a_gateway_label_of_the_kubelet() {
        let zone = "topology.kubernetes.io/zone";
        let mut view = NodeView::labeled(&["n", zone]);
        let gateway = view.chassis.spec.gateway.as_mut().unwrap();
        gateway.node_selector = [(zone.to_owned(), "true".to_owned())].into();

        let steps = plan_drain(&view, &[], false).unwrap();
        assert_eq!(steps, [step(DesiredState::Gone, &["n"])]);
        assert_usage_error(plan_drain(&view, &[], true), "Add a label of your own");
    }

    #[test]
    fn gateway_only_needs_its_own_label() {
        let mut view = gateway();
        let selector = &mut view.chassis.spec.node_selector;
        selector.insert("g".into(), "true".into());
        let requested = ["n".to_owned()];

        let steps = plan_drain(&view, &requested, false).unwrap();
        assert_eq!(steps, [step(DesiredState::Gone, &["n"])]);
        let result = plan_drain(&view, &requested, true);
        assert_usage_error(result, "cannot use --gateway-only");
    }

    #[test]
    fn ignores_node_of_another_chassis() {
        let view = NodeView::labeled(&["g", OWNER_LABEL]);
        assert_eq!(plan_drain(&view, &[], false).unwrap(), []);
    }

    #[test]
    fn separates_moves_from_disruptions() {
        let ports = json!([
            {"count": 2, "ports": ["p0", "p1"]},
            {"next": "b", "count": 1, "ports": ["p2"]},
        ]);
        let conditions = |changes| json!(fixtures::node(changes, &[]).conditions());
        let mut view = gateway().with_status(json!({
            "conditions": conditions(&[]),
            "workloads": 3,
            "lifecycle": {"phase": "Active", "gatewayPorts": ports},
        }));

        assert_eq!(describe_moves(&view, &[]), ["1 gateway port to b"]);
        assert!(!has_unknown_workloads(&view));
        let without_successor = "2 gateway ports that no other gateway can take: p0, p1";
        let disruptions = disruptions_of(&view, false);
        assert_eq!(disruptions, [without_successor, "3 virtual machines"]);
        assert_eq!(disruptions_of(&view, true), [without_successor]);

        let hung = conditions(&["ControllerReady False NotResponding"]);
        let status = view.chassis_node.as_mut().unwrap().status.as_mut().unwrap();
        status.conditions = serde_json::from_value(hung).unwrap();
        let cut = "1 gateway port whose move would cut traffic: the node may not release them: \
            NotResponding";
        assert_eq!(disruptions_of(&view, true), [without_successor, cut]);
    }

    #[test]
    fn undrain_needs_the_node() {
        let mut view = gateway();
        view.node = None;
        let error = restore_patch(&view, false).unwrap_err().to_string();
        assert!(error.contains("node/a not found"), "{error}");
    }

    #[test]
    fn undrain_restores_drained_labels() {
        let mut view = gateway();
        for key in ["g", "n"] {
            let removal = plan_removal(&view, &step(DesiredState::Gone, &[key]), false);
            assert_eq!(removal.revert["labels"][key], "true");

            let saved = &removal.patch["annotations"][DRAINED_LABELS_ANNOTATION];
            view.annotate(DRAINED_LABELS_ANNOTATION, saved.as_str().unwrap());
            view.node_mut().labels_mut().remove(key);
        }
        assert!(view.is_selected_or_drained());
        assert!(!NodeView::labeled(&[]).is_selected_or_drained());

        let both = json!({"g": "true", "n": "true"});
        assert_eq!(restore_patch(&view, false).unwrap()["labels"], both);

        // The labels of another OVNChassis are not restored.
        let saved = r#"{"g":"true","n":"true","pool":"other"}"#;
        view.annotate(DRAINED_LABELS_ANNOTATION, saved);
        assert_eq!(restore_patch(&view, false).unwrap()["labels"], both);
    }

    #[test]
    fn relabeling_discards_saved_labels() {
        let mut view = NodeView::labeled(&["n"]);
        view.annotate(DRAINED_LABELS_ANNOTATION, r#"{"g":"true","n":"true"}"#);

        let removal = plan_removal(&view, &step(DesiredState::Gone, &["n"]), false);
        let saved = &removal.patch["annotations"][DRAINED_LABELS_ANNOTATION];
        assert_eq!(saved, r#"{"n":"true"}"#);
    }

    #[test]
    fn fuzz_annotations() {
        use ovn_chassis_api::OVNChassisNodeSpec;
        use ovn_chassis_api::ids::{SystemId, is_hostname};
        use ovn_chassis_api::names::SELECTORS_ANNOTATION;

        let seeds = [
            r#"{"chassis":{"n":"true"},"gateway":{"g":"true","zone":"1"}}"#,
            r#"{"n":"true","g":"true"}"#,
            "physnet1=eno2, physnet2=",
            "0a1b2c3d-0000-4000-8000-0123456789ab",
            "node-1.example.org",
        ];
        let mappings = json!([
            {"physicalNetwork": "physnet1", "bridge": "br-1"},
            {"physicalNetwork": "physnet2", "bridge": "br-2", "interface": "eno3"},
        ]);
        test_support::fuzz::fuzz_text(&seeds, |value| {
            let mut view = NodeView::labeled(&["n"]);
            let annotations = view
                .node
                .as_mut()
                .unwrap()
                .metadata
                .annotations
                .insert(Labels::new());
            for key in [SELECTORS_ANNOTATION, DRAINED_LABELS_ANNOTATION] {
                annotations.insert(key.into(), value.into());
            }
            view.selectors();
            let _ = restore_patch(&view, false);

            let mut spec = OVNChassisNodeSpec::default();
            spec.settings.bridge_mappings = serde_json::from_value(mappings.clone()).unwrap();
            spec.uplink_overrides = Some(value.into());
            let results = [
                serde_json::from_str::<Value>(value).is_ok(),
                spec.declared_uplinks().is_ok(),
                SystemId::parse(value).is_ok(),
                is_hostname(value),
            ];
            results.contains(&true)
        });
    }
}
