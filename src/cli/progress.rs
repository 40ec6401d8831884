//! What a command decides about one node: what to take away, what that would cut off, and whether it is done. Pure.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::output::Stop;
use crate::api::{
    DeletionPolicy, DepartedNode, DrainFailure, DrainReport, GatewayPorts, NodePhase, NodeRecord,
    OVNChassis, OVNChassisNode, Role,
};
use crate::k8s::ObjectKey;
use crate::k8s::nodes::{is_annotated, is_unschedulable};
use crate::model::lists::{count, some_of};
use crate::model::names::{
    DRAINED_LABELS_ANNOTATION, FORCE_DRAIN_ANNOTATION, OWNER_ANNOTATION, PARK_ANNOTATION,
};
use crate::model::reason::Reason;

type Labels = BTreeMap<String, String>;

/// One node's objects in the API server.
#[derive(Clone, Debug)]
pub struct View {
    pub name: String,
    pub chassis: OVNChassis,
    /// The OVNChassis was deleted; `chassis` is what was last seen of it.
    pub is_chassis_gone: bool,
    pub object: Option<OVNChassisNode>,
    pub node: Option<Node>,
}

impl View {
    /// Takes the node's object as it is now, unless another OVNChassis has the node.
    pub fn see(&mut self, object: Option<OVNChassisNode>) {
        self.object = object.filter(|object| object.spec.chassis_name == self.chassis.name_any());
    }

    /// The node's entry in the status of the OVNChassis.
    pub fn record(&self) -> Option<&NodeRecord> {
        self.chassis.entry(&self.name)
    }

    /// The same, once it has left.
    pub fn departed(&self) -> Option<&DepartedNode> {
        self.chassis
            .status
            .as_ref()?
            .departed
            .iter()
            .find(|node| node.name == self.name)
    }

    pub fn drain(&self) -> DrainReport {
        self.object
            .as_ref()
            .map(OVNChassisNode::drain)
            .cloned()
            .unwrap_or_default()
    }

    /// The role that its labels select.
    pub fn role(&self) -> Role {
        self.node
            .as_ref()
            .map_or(Role::None, |node| self.chassis.role_of(node))
    }

    /// It has a role, or had one before it was drained.
    pub fn is_selected_or_drained(&self) -> bool {
        self.role() != Role::None || self.annotation(DRAINED_LABELS_ANNOTATION).is_some()
    }

    pub fn owner(&self) -> ObjectKey {
        ObjectKey::of(&self.chassis)
    }

    fn workloads(&self) -> Option<i32> {
        self.object.as_ref()?.status.as_ref()?.workloads
    }

    fn labels(&self) -> Labels {
        self.node
            .as_ref()
            .map(|node| node.labels().clone())
            .unwrap_or_default()
    }

    fn annotation(&self, key: &str) -> Option<&String> {
        self.node.as_ref()?.annotations().get(key)
    }

    /// Its kubelet says that it is not ready, or says nothing.
    fn is_down(&self) -> bool {
        let status = self.node.as_ref().and_then(|node| node.status.as_ref());
        let mut conditions = status
            .and_then(|status| status.conditions.as_ref())
            .into_iter()
            .flatten();
        conditions.any(|condition| condition.type_ == "Ready" && condition.status != "True")
    }

    /// Nothing in the cluster knows the node any more.
    fn is_forgotten(&self) -> bool {
        self.object.is_none() && (self.is_chassis_gone || self.record().is_none())
    }

    /// The OVNChassis is deleted and leaves the node's rows in the databases.
    fn is_let_go(&self) -> bool {
        let is_deleted = self.is_chassis_gone || self.chassis.metadata.deletion_timestamp.is_some();
        is_deleted
            && self.chassis.spec.deletion_policy == DeletionPolicy::Orphan
            && self.departed().is_none()
    }
}

/// What a person asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// No gateway duty is left on the node.
    Evacuated,
    /// The node is deregistered and forgotten.
    Gone,
    /// Its daemons run with the settings of this role.
    Ready(Role),
    /// Its gateway traffic is on other gateways.
    Parked,
    /// It takes gateway traffic again.
    Unparked,
}

/// Returns what a node waits for, or None once it reaches the goal. `before` is its state when the wait began. An older
/// Job failure counts only if it belongs to the node's current role: the controller does not retry that Job.
pub fn judge(
    goal: Goal,
    view: &View,
    before: &View,
    is_forced: bool,
) -> anyhow::Result<Option<String>> {
    let (name, drain, role) = (&view.name, view.drain(), view.role());
    let reason = view.object.as_ref().and_then(OVNChassisNode::reason);
    let said = describe(&drain);
    let refused = || Err(Stop::Refused(format!("{name}: {said}")).into());
    if is_done(goal, view, &drain) {
        return if goal == Goal::Parked && reason == Some(Reason::PortsStay) {
            refused()
        } else {
            Ok(None)
        };
    }
    if view.is_let_go() {
        let id = before
            .record()
            .and_then(|record| record.system_id.as_deref())
            .unwrap_or("ID");
        bail!(
            "{name}: OVNChassis {} was deleted before this was done, and with deletionPolicy Orphan the node's rows stay in the \
             databases. To remove its registration, end its ovn-controller, then run ovn-sbctl chassis-del {id}",
            view.owner()
        );
    }
    match goal {
        Goal::Evacuated if role == Role::Gateway => {
            bail!("{name}: its gateway label was put back meanwhile")
        }
        Goal::Gone if role != Role::None => {
            bail!("{name}: its chassis label was put back meanwhile")
        }
        Goal::Ready(wanted) if role != wanted => bail!("{name}: its labels were changed meanwhile"),
        Goal::Unparked if is_cordoned(view) => bail!(
            "{name}: its gateway traffic stays away as long as the node is cordoned (spec.drain.onCordon): kubectl uncordon it"
        ),
        _ => {}
    }
    let is_drain = matches!(goal, Goal::Evacuated | Goal::Gone);
    let old = before.drain().failure;
    let failure = drain
        .failure
        .filter(|failure| failure.role == role || old.as_ref() != Some(failure));
    match (reason, failure) {
        // Without a port it is not known yet whether it is the last gateway of any.
        (Some(Reason::LastGateway), _) if drain.ports.is_empty() => Ok(Some(said)),
        (Some(Reason::LastGateway | Reason::TooManyLeave), _) if is_drain && !is_forced => {
            refused()
        }
        (_, Some(DrainFailure { job, message, .. })) => bail!(
            "{name}: Job {job} failed: {message}. Correct the cause, then delete the Job to try again: kubectl delete job {job} -n {}",
            view.owner().namespace
        ),
        _ => Ok(Some(said)),
    }
}

fn is_done(goal: Goal, view: &View, drain: &DrainReport) -> bool {
    let phase = drain.phase.unwrap_or_default();
    let is_forgotten = view.is_forgotten() && !view.is_let_go();
    let Some(object) = &view.object else {
        return is_forgotten && matches!(goal, Goal::Evacuated | Goal::Gone);
    };
    let has = |role| object.spec.role == role && object.spec.gateway == (role == Role::Gateway);
    match goal {
        Goal::Evacuated => {
            let Some(record) = view.record() else {
                return false;
            };
            // The object says what was left behind, and may be seen later than the record.
            let is_evacuated = record.gateway_evacuated && drain.gateway_evacuated;
            let was_no_gateway = phase <= NodePhase::Active;
            let is_told = !record.gateway && (is_evacuated || was_no_gateway);
            is_told && object.spec.role != Role::Gateway && !object.spec.gateway
        }
        Goal::Gone => false,
        Goal::Ready(role) => {
            // A chassis that was a gateway stays evacuated.
            let was_gateway = phase == NodePhase::Evacuated && role == Role::Chassis;
            has(role)
                && object.is_ready()
                && (was_gateway || matches!(phase, NodePhase::Active | NodePhase::Parked))
        }
        Goal::Parked => {
            // The controller reports the remaining ports shortly after the phase.
            let is_told = drain.message.is_some()
                && matches!(drain.reason.as_deref(), Some("Parked" | "PortsStay"));
            phase == NodePhase::Parked && is_told && object.spec.park
        }
        Goal::Unparked => phase == NodePhase::Active && !object.spec.park,
    }
}

fn is_cordoned(view: &View) -> bool {
    view.node
        .as_ref()
        .is_some_and(|node| view.chassis.follows_cordon() && is_unschedulable(node))
}

/// One line about a node: phase, bindings left, message.
pub fn describe(drain: &DrainReport) -> String {
    let mut line = drain.phase.unwrap_or_default().to_string();
    if let Some(bindings) = drain.remaining_bindings.filter(|n| *n > 0) {
        line.push_str(&format!(
            ", {} left",
            count(bindings.unsigned_abs() as usize, "gateway port")
        ));
    }
    match drain.message.as_deref() {
        Some(message) if !message.is_empty() => format!("{line}: {message}"),
        _ => line,
    }
}

/// One step of a drain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub goal: Goal,
    /// The labels to remove. The list is empty if they are already gone.
    pub labels: Vec<String>,
}

/// Plans the steps of a drain. It chooses all labels before the first one is removed.
pub fn plan(view: &View, wanted: &[String], gateway_only: bool) -> Result<Vec<Step>, Stop> {
    let (name, spec, labels) = (view.owner(), &view.chassis.spec, view.labels());
    if view
        .annotation(OWNER_ANNOTATION)
        .is_some_and(|owner| *owner != name.to_string())
    {
        // Another OVNChassis owns the node and may use the same labels.
        return Ok(Vec::new());
    }
    let (own, none) = (&spec.node_selector, Labels::new());
    let gateway = spec
        .gateway
        .as_ref()
        .map_or(&none, |gateway| &gateway.node_selector);
    let known = || own.keys().chain(gateway.keys());
    if let Some(label) = wanted
        .iter()
        .find(|label| !known().any(|known| known == *label))
    {
        let known = known().cloned().collect::<Vec<_>>().join(", ");
        let text = format!(
            "label {label} is not in the gateway or chassis selector of OVNChassis {name} ({known})"
        );
        return Err(Stop::WrongUsage(text));
    }
    // The one label of the selector that goes, if the node carries it.
    let choose = |role: &str, selector: &Labels, keep: &Labels| {
        let mut keys: Vec<&String> = selector
            .keys()
            .filter(|key| !keep.contains_key(*key))
            .collect();
        if keys.iter().any(|key| wanted.contains(key)) {
            keys.retain(|key| wanted.contains(key));
        }
        if keys.len() > 1 {
            let keys = selector.keys().cloned().collect::<Vec<_>>().join(", ");
            let text =
                format!("the {role} selector of OVNChassis {name} holds several labels ({keys})");
            return Err(Stop::WrongUsage(format!(
                "{text}: say which one to remove with --label"
            )));
        }
        let is_own = !keys.is_empty();
        keys.retain(|key| labels.get(*key) == selector.get(*key));
        Ok((is_own, keys.into_iter().cloned().collect::<Vec<String>>()))
    };
    let mut steps = Vec::new();
    // A label that the node also needs as a chassis would take both roles at once.
    let (is_own, labels) = choose("gateway", gateway, own)?;
    if gateway_only && !is_own {
        let why = if gateway.is_empty() {
            "has no spec.gateway"
        } else {
            "asks gateways for no label of their own"
        };
        return Err(Stop::WrongUsage(format!(
            "OVNChassis {name} {why}: the gateway role cannot be taken alone"
        )));
    }
    if !labels.is_empty() || is_own && view.record().is_some_and(|record| record.gateway) {
        steps.push(Step {
            goal: Goal::Evacuated,
            labels,
        });
    }
    let (_, mut labels) = choose("chassis", own, &none)?;
    let is_chassis = !labels.is_empty() || !view.is_forgotten();
    if is_chassis && !gateway_only {
        if view.is_down() {
            // The controller waits for the agent of a gateway, but not for that of a node that leaves.
            labels.extend(steps.drain(..).flat_map(|step| step.labels));
        }
        steps.push(Step {
            goal: Goal::Gone,
            labels,
        });
    }
    Ok(steps)
}

/// Whether any of these gateway ports fails over to `node`.
pub fn goes_to(ports: &[GatewayPorts], node: &str) -> bool {
    ports
        .iter()
        .any(|group| group.next.as_deref() == Some(node))
}

/// Lists what a drain moves away from a node. `all` are the nodes to drain, in their order.
pub fn moves(view: &View, gateway_only: bool, all: &[View]) -> Vec<String> {
    let earlier = all.iter().take_while(|other| other.name != view.name);
    let sources = earlier.filter(|other| goes_to(&other.drain().gateway_ports, &view.name));
    let mut lines: Vec<_> = sources
        .map(|other| format!("what it takes over from {} before", other.name))
        .collect();
    for group in view.drain().gateway_ports {
        let Some(next) = group.next else { continue };
        let mut line = format!(
            "{}: to {next}",
            count(group.count.unsigned_abs() as usize, "gateway port")
        );
        if all.iter().any(|other| other.name == next) {
            line += ", which is drained, too; cut off there if no other gateway can take it: ";
            line += &some_of(&group.ports);
        }
        lines.push(line);
    }
    if !gateway_only && view.object.is_some() && view.workloads().is_none() {
        lines.push("virtual machines: its agent has not counted them".to_owned());
    }
    lines
}

/// Lists what loses its network when a node is drained.
pub fn cut_off(view: &View, gateway_only: bool) -> Vec<String> {
    let stranded = view
        .drain()
        .gateway_ports
        .into_iter()
        .filter(|group| group.next.is_none())
        .map(|group| {
            let ports = count(group.count.unsigned_abs() as usize, "gateway port");
            format!(
                "{ports} that no other gateway can take: {}",
                some_of(&group.ports)
            )
        });
    let status = view
        .object
        .as_ref()
        .and_then(|object| object.status.as_ref());
    let workloads = status
        .filter(|_| !gateway_only)
        .map(|status| status.describe_workloads());
    stranded.chain(workloads.unwrap_or_default()).collect()
}

/// Returns a metadata patch that removes these labels and records them for `undrain`, and its reverse.
pub fn take(view: &View, labels: &[String], is_forced: bool) -> (Value, Value) {
    let (carried, before) = (view.labels(), view.annotation(DRAINED_LABELS_ANNOTATION));
    let mut noted = noted(view);
    // The record is stale if an administrator restored the labels by hand.
    if noted.keys().any(|label| carried.contains_key(label)) {
        noted.clear();
    }
    let taken: Labels = carried
        .into_iter()
        .filter(|(label, _)| labels.contains(label))
        .collect();
    noted.extend(taken.clone());
    let mut annotations = BTreeMap::from([(DRAINED_LABELS_ANNOTATION, json!(noted).to_string())]);
    if is_forced {
        annotations.insert(FORCE_DRAIN_ANNOTATION, "true".to_owned());
    }
    let back = json!({ "labels": taken, "annotations": { DRAINED_LABELS_ANNOTATION: before } });
    let without: BTreeMap<&String, Option<()>> = taken.keys().map(|label| (label, None)).collect();
    (
        json!({ "labels": without, "annotations": annotations }),
        back,
    )
}

/// The labels that a drain took, as far as this OVNChassis asks for them.
fn noted(view: &View) -> Labels {
    let text = view.annotation(DRAINED_LABELS_ANNOTATION);
    let mut noted: Labels = text
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    let spec = &view.chassis.spec;
    let gateway = spec.gateway.as_ref().map(|gateway| &gateway.node_selector);
    noted.retain(|key, value| {
        gateway
            .into_iter()
            .chain([&spec.node_selector])
            .any(|of| of.get(key) == Some(value))
    });
    noted
}

/// Returns a metadata patch that sets the chassis role, the drained roles and, on request, the gateway role.
pub fn give_back(view: &View, is_gateway: bool) -> anyhow::Result<Value> {
    let (name, owner) = (&view.name, view.owner());
    ensure!(
        view.node.is_some(),
        "there is no Node {name}: it gets its roles once it has joined the cluster"
    );
    ensure!(
        view.chassis.metadata.deletion_timestamp.is_none(),
        "{name}: OVNChassis {owner} is being deleted"
    );
    let mut labels = view.chassis.spec.node_selector.clone();
    labels.extend(noted(view));
    if is_gateway {
        let missing = || Stop::WrongUsage(format!("OVNChassis {owner} has no spec.gateway"));
        labels.extend(
            view.chassis
                .spec
                .gateway
                .as_ref()
                .ok_or_else(missing)?
                .node_selector
                .clone(),
        );
    }
    let annotations = json!({ DRAINED_LABELS_ANNOTATION: null, FORCE_DRAIN_ANNOTATION: null });
    Ok(json!({ "labels": labels, "annotations": annotations }))
}

/// When a node that has its roles back carries gateway traffic; empty if it is no gateway.
pub fn traffic(view: &View) -> String {
    let is_parked = view
        .node
        .as_ref()
        .is_some_and(|node| is_annotated(node, PARK_ANNOTATION));
    match view.role() {
        Role::Gateway if is_parked => {
            format!(". It is parked. To let it take gateway traffic: ovn-chassis unpark {}", view.name)
        }
        Role::Gateway if is_cordoned(view) => {
            format!(". It takes no gateway traffic as long as it is cordoned: kubectl uncordon {}", view.name)
        }
        Role::Gateway => {
            ". It carries gateway traffic once the CMS has given it rows (Neutron does so by itself)".to_owned()
        }
        _ => String::new(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A node with these labels, this status of its OVNChassis, and this one of its own object, if there is one.
    pub fn view(labels: &[&str], chassis: Value, object: Value) -> View {
        let of = |kind: &str, name: &str, spec: Value, status: Value| {
            let version = "ovn.openstack.c5c3.io/v1alpha1";
            json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec, "status": status})
        };
        let labels: Labels = labels
            .iter()
            .map(|key| (key.to_string(), "true".to_owned()))
            .collect();
        let spec =
            json!({"nodeSelector": {"n": "true"}, "gateway": {"nodeSelector": {"g": "true"}}});
        let chassis = serde_json::from_value(of("OVNChassis", "c", spec, chassis)).unwrap();
        let object = Some(object)
            .filter(|status| !status.is_null())
            .map(|status| {
                serde_json::from_value(of(
                    "OVNChassisNode",
                    "a",
                    json!({"chassisName": "c", "nodeName": "a"}),
                    status,
                ))
                .unwrap()
            });
        let node =
            serde_json::from_value(json!({"metadata": {"name": "a", "labels": labels}})).unwrap();
        View {
            name: "a".into(),
            chassis,
            is_chassis_gone: false,
            object,
            node: Some(node),
        }
    }

    fn judged(goal: Goal, view: &View, before: &View) -> Result<Option<String>, String> {
        judge(goal, view, before, false).map_err(|error| error.to_string())
    }

    fn drained(phase: &str, mut drain: Value) -> Value {
        drain["phase"] = json!(phase);
        json!({ "drain": drain })
    }

    #[test]
    fn a_label_that_comes_back_and_a_new_failure_end_the_wait() {
        let failure = json!({"failure": {"job": "j", "uid": "u", "reason": "r", "message": "m", "role": "Chassis"}});
        let of = |labels: &[&str]| {
            view(
                labels,
                json!({"nodes": [{"name": "a"}]}),
                drained("Stopping", failure.clone()),
            )
        };
        let (chassis, leaving, before) = (of(&["n"]), of(&[]), view(&[], json!({}), Value::Null));
        assert!(
            judged(Goal::Gone, &chassis, &chassis)
                .unwrap_err()
                .contains("put back")
        );
        assert_eq!(
            judged(Goal::Gone, &leaving, &leaving),
            Ok(Some("Stopping".into())),
            "the controller tries again"
        );
        assert!(
            judged(Goal::Gone, &leaving, &before)
                .unwrap_err()
                .contains("kubectl delete job j -n")
        );
        let said = judged(Goal::Evacuated, &chassis, &chassis).unwrap_err();
        assert!(
            said.contains("kubectl delete job j -n"),
            "nothing is tried again before the Job is deleted: {said}"
        );
    }

    #[test]
    fn roles_go_one_after_the_other_and_no_label_is_guessed() {
        let plan_of = |view: &View, wanted: &[&str], gateway_only| {
            let wanted: Vec<String> = wanted.iter().map(|label| label.to_string()).collect();
            let steps = plan(view, &wanted, gateway_only).map_err(|stop| stop.to_string())?;
            Ok::<_, String>(
                steps
                    .into_iter()
                    .map(|step| (step.goal, step.labels.join(" ")))
                    .collect::<Vec<_>>(),
            )
        };
        let mut gateway = view(&["n", "g"], json!({}), Value::Null);
        let (first, second) = (
            (Goal::Evacuated, "g".to_owned()),
            (Goal::Gone, "n".to_owned()),
        );
        assert_eq!(
            plan_of(&gateway, &[], false),
            Ok(vec![first.clone(), second.clone()])
        );
        assert_eq!(plan_of(&gateway, &[], true), Ok(vec![first]));
        assert!(
            plan_of(&gateway, &["x"], false)
                .unwrap_err()
                .contains("label x is not in")
        );
        assert_eq!(
            plan_of(&view(&[], json!({}), Value::Null), &[], false),
            Ok(vec![])
        );
        // Nobody waits for the agent of a node that is down.
        let mut down = gateway.clone();
        let status = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
        down.node.as_mut().unwrap().status = serde_json::from_value(status).unwrap();
        assert_eq!(
            plan_of(&down, &[], false),
            Ok(vec![(Goal::Gone, "n g".to_owned())])
        );
        // Interrupted after the first label: the same command goes on.
        let leaving = view(
            &["n"],
            json!({"nodes": [{"name": "a", "gateway": true}]}),
            json!({}),
        );
        assert_eq!(
            plan_of(&leaving, &[], false),
            Ok(vec![(Goal::Evacuated, String::new()), second.clone()])
        );
        gateway
            .chassis
            .spec
            .node_selector
            .insert("zone".into(), "1".into());
        assert!(
            plan_of(&gateway, &[], false)
                .unwrap_err()
                .contains("--label")
        );
        // Gateways are told apart by no label of their own.
        gateway.chassis.spec.node_selector = [
            ("n".to_owned(), "true".to_owned()),
            ("g".to_owned(), "true".to_owned()),
        ]
        .into();
        assert_eq!(plan_of(&gateway, &["n"], false), Ok(vec![second]));
        assert!(
            plan_of(&gateway, &["n"], true)
                .unwrap_err()
                .contains("cannot be taken alone")
        );
    }

    #[test]
    fn a_node_of_another_chassis_is_left_alone_although_it_has_the_same_labels() {
        let mut node = view(&["g"], json!({}), Value::Null);
        node.node
            .as_mut()
            .unwrap()
            .annotations_mut()
            .insert(OWNER_ANNOTATION.to_owned(), "elsewhere/c".to_owned());
        assert_eq!(
            plan(&node, &[], false).map_err(|stop| stop.to_string()),
            Ok(vec![])
        );
    }

    #[test]
    fn field41_what_would_be_cut_off_is_told_apart_from_what_moves() {
        let ports = json!({"gatewayPorts": [{"count": 2, "ports": ["p0", "p1"]}, {"next": "b", "count": 1, "ports": ["p2"]}]});
        let mut object = drained("Active", ports);
        object["workloads"] = json!(3);
        let view = view(&["n", "g"], json!({}), object);
        assert_eq!(moves(&view, false, &[]), ["1 gateway port: to b"]);
        let ports = "2 gateway ports that no other gateway can take: p0, p1";
        assert_eq!(cut_off(&view, false), [ports, "3 virtual machines"]);
        assert_eq!(
            cut_off(&view, true).len(),
            1,
            "a chassis keeps its machines"
        );
    }

    #[test]
    fn a_chassis_that_was_a_gateway_is_ready() {
        let condition = |kind: &str| json!({"type": kind, "status": "True", "reason": "R", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let mut status = drained("Evacuated", json!({}));
        status["appliedHash"] = json!("");
        status["conditions"] = json!([condition("OVSReady"), condition("ControllerReady")]);
        let chassis = view(&["n"], json!({}), status);
        assert_eq!(
            judged(Goal::Ready(Role::Chassis), &chassis, &chassis),
            Ok(None)
        );
    }

    #[test]
    fn undrain_names_what_it_cannot_do_and_a_node_that_stays_parked() {
        let mut node = view(&["n", "g"], json!({}), Value::Null);
        assert!(traffic(&node).contains("once the CMS"));
        node.node
            .as_mut()
            .unwrap()
            .annotations_mut()
            .insert(PARK_ANNOTATION.to_owned(), "true".to_owned());
        assert!(traffic(&node).contains("ovn-chassis unpark a"));
        node.node = None;
        assert!(
            give_back(&node, false)
                .unwrap_err()
                .to_string()
                .contains("there is no Node a")
        );
    }

    #[test]
    fn undrain_gives_back_what_the_last_drain_took() {
        let mut node = view(&["n", "g"], json!({}), Value::Null);
        let mut apply = |label: &str| {
            let (taken, back) = take(&node, &[label.to_owned()], false);
            assert_eq!(back["labels"][label], "true");
            let node = node.node.as_mut().unwrap();
            node.labels_mut().remove(label);
            node.metadata.annotations =
                serde_json::from_value(taken["annotations"].clone()).unwrap();
        };
        apply("g");
        apply("n");
        assert!(
            node.is_selected_or_drained()
                && !view(&[], json!({}), Value::Null).is_selected_or_drained()
        );
        assert_eq!(
            give_back(&node, false).unwrap()["labels"],
            json!({"g": "true", "n": "true"})
        );
        // Labels that another OVNChassis asks for are that one's.
        let annotations = node
            .node
            .as_mut()
            .unwrap()
            .metadata
            .annotations
            .as_mut()
            .unwrap();
        annotations.insert(
            DRAINED_LABELS_ANNOTATION.into(),
            r#"{"g":"true","n":"true","pool":"other"}"#.into(),
        );
        assert_eq!(
            give_back(&node, false).unwrap()["labels"],
            json!({"g": "true", "n": "true"})
        );
        // Somebody made it a plain chassis by hand since.
        node.node.as_mut().unwrap().metadata.labels =
            Some([("n".to_owned(), "true".to_owned())].into());
        let (taken, _) = take(&node, &["n".to_owned()], false);
        assert_eq!(
            taken["annotations"][DRAINED_LABELS_ANNOTATION],
            r#"{"n":"true"}"#
        );
    }
}
