//! Renders the status of an OVNChassis from the objects of its nodes. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::api::{
    DepartedNode, NodePhase, NodeRecord, OVNChassis, OVNChassisNode, OVNChassisStatus, Role,
};
use crate::k8s::pods;
use crate::model::conditions::{ConditionSpec, chassis, maintenance, node, set_condition};
use crate::model::lists::{count, cut, some_of};
use crate::model::reason::Reason;

/// Longest text that is copied from an agent's report.
const MOST_COPIED: usize = 1024;
/// Limits of `status.departed`: age, number of nodes, and length of a result.
const REMEMBERED: SignedDuration = SignedDuration::from_hours(24);
const MOST_DEPARTED: usize = 1000;
const MOST_OF_RESULT: usize = 256;

/// Reason and message of a condition.
pub type Explanation = (&'static str, String);
/// Ok for a condition that is True.
type Verdict = Result<Explanation, Explanation>;

/// What the status is made of.
#[derive(Default)]
pub struct ChassisFacts {
    /// The objects of the nodes, sorted by name. Those in the phase `Gone` are kept apart.
    pub nodes: Vec<Arc<OVNChassisNode>>,
    pub gone: Vec<Arc<OVNChassisNode>>,
    pub pods: Vec<Arc<Pod>>,
    /// Why pods cannot start, by node name.
    pub pod_failures: BTreeMap<String, String>,
    /// What is wrong with the central.
    pub central: Option<Explanation>,
    pub client_secret: Option<String>,
    /// IP addresses by DNS name. None keeps the stored ones.
    pub resolved_addresses: Option<BTreeMap<String, Vec<String>>>,
    pub dns_warning: Option<String>,
    /// Selected nodes that another OVNChassis owns.
    pub owned_elsewhere: Vec<String>,
    /// Why Nodes cannot be listed.
    pub not_listed: Option<String>,
    /// Nodes whose new ovn-controller waits for the Southbound.
    pub wait_for_southbound: Vec<String>,
    /// See [`pods::silent`].
    pub silent: BTreeMap<String, String>,
}

/// What cannot be written or created, and why.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Faults {
    /// The objects of the nodes.
    pub objects: Option<String>,
    pub config_map: Option<String>,
    /// By the type of the condition that shows the fault.
    pub daemon_sets: BTreeMap<&'static str, String>,
    pub pods: Vec<String>,
    /// The ServiceAccount and the RoleBinding of the agents.
    pub account: Option<String>,
}

/// The entry of a node in `status.nodes`. `old` is the stored one. A node that is `Gone` has none.
pub fn entry(object: &OVNChassisNode, old: Option<&NodeRecord>) -> Option<NodeRecord> {
    let (phase, gateway_evacuated) = (object.phase(), object.drain().gateway_evacuated);
    let is_gateway = object.spec.gateway && object.has_gateway_flag() || phase.is_evacuating();
    (phase != NodePhase::Gone).then(|| NodeRecord {
        name: object.spec.node_name.clone(),
        system_id: object.spec.system_id.clone(),
        // It stays true until the evacuation is confirmed, so both fields change in one write.
        gateway: !gateway_evacuated && (is_gateway || old.is_some_and(|old| old.gateway)),
        config_hash: object
            .status
            .as_ref()
            .and_then(|status| Some(cut(status.applied_hash.as_ref()?, MOST_COPIED))),
        gateway_evacuated,
        leaving: object.spec.role == Role::None,
    })
}

/// The part of an entry that people and phases wait for.
pub fn drain_state(entry: &NodeRecord) -> (&str, bool, bool, bool) {
    (
        &entry.name,
        entry.gateway,
        entry.gateway_evacuated,
        entry.leaving,
    )
}

/// Whether the stored entry shows the current role and drain of a node.
pub fn is_shown(object: &OVNChassisNode, stored: Option<&NodeRecord>) -> bool {
    entry(object, stored).as_ref().map(drain_state) == stored.map(drain_state)
}

/// The nodes that left and have not come back, oldest first.
pub fn departed(
    chassis: &OVNChassis,
    facts: &ChassisFacts,
    is_replaced: impl Fn(&OVNChassisNode) -> bool,
    now: Timestamp,
) -> Vec<DepartedNode> {
    let mut all: BTreeMap<_, _> = chassis
        .shown()
        .departed
        .iter()
        .map(|node| (&node.name, node.clone()))
        .collect();
    for node in facts.nodes.iter().chain(&facts.gone) {
        let (name, Some(system_id)) = (&node.spec.node_name, &node.spec.system_id) else {
            continue;
        };
        let known = all
            .remove(name)
            .filter(|known| known.system_id == *system_id);
        let new = || DepartedNode {
            name: name.clone(),
            system_id: system_id.clone(),
            time: Time(now),
            gateway: node.drain().gateway_evacuated,
            replaced: is_replaced(node),
            result: node
                .drain()
                .result
                .as_ref()
                .map(|result| cut(result, MOST_OF_RESULT)),
            returned: false,
        };
        all.extend((node.phase() == NodePhase::Gone).then(|| (name, known.unwrap_or_else(new))));
    }
    // The limits count these entries, so none expires while a limit holds a node.
    let holds = facts
        .nodes
        .iter()
        .any(|n| matches!(n.reason(), Some(Reason::TooManyLeave | Reason::LastGateway)));
    let mut all: Vec<_> = all
        .into_values()
        .filter(|d| holds || d.returned || d.time.0 > now - REMEMBERED)
        .collect();
    // The API server keeps whole seconds.
    all.sort_by_key(|node| node.time.0.as_second());
    all.split_off(all.len().saturating_sub(MOST_DEPARTED))
}

/// A registration that came back is only reported, because it may be somebody else's by now.
pub fn say_returned(
    DepartedNode {
        name,
        system_id: id,
        ..
    }: &DepartedNode,
) -> String {
    format!(
        "node {name} left, and its chassis {id} is registered again. If that is a leftover of the node, stop its \
         ovn-controller on that machine, then run ovn-sbctl chassis-del {id}"
    )
}

pub fn status(
    chassis: &OVNChassis,
    facts: &ChassisFacts,
    faults: &Faults,
    departed: Vec<DepartedNode>,
    now: Timestamp,
) -> OVNChassisStatus {
    let (before, pods) = (chassis.shown(), || facts.pods.iter().map(|pod| &**pod));
    let pod_failures = facts
        .pod_failures
        .iter()
        .map(|(node, cause)| format!("{node}: {cause}"));
    let faults = Faults {
        pods: pod_failures.chain(faults.pods.clone()).collect(),
        ..faults.clone()
    };
    let mut conditions = before.conditions.clone();
    let staying: Vec<_> = facts.staying().map(Arc::as_ref).collect();
    let versions = super::versions::summarize(&staying);
    if versions.is_none() {
        conditions.retain(|condition| condition.type_ != chassis::VERSIONS_COMPATIBLE);
    }
    for condition in facts
        .conditions(&faults, &departed)
        .into_iter()
        .chain(versions)
    {
        set_condition(
            &mut conditions,
            &condition,
            chassis.metadata.generation,
            &Time(now),
        );
    }
    let ready = facts
        .staying()
        .filter(|node| node.is_ready() && !facts.silent.contains_key(&node.spec.node_name));
    OVNChassisStatus {
        observed_generation: chassis.metadata.generation,
        installed_image: pods::common_image(pods()).or_else(|| before.installed_image.clone()),
        desired_number_scheduled: facts.staying().count().try_into().unwrap_or(i32::MAX),
        number_ready: ready.count().try_into().unwrap_or(i32::MAX),
        client_secret_name: facts
            .client_secret
            .clone()
            .or_else(|| before.client_secret_name.clone()),
        resolved_addresses: facts
            .resolved_addresses
            .clone()
            .unwrap_or_else(|| before.resolved_addresses.clone()),
        nodes: facts
            .nodes
            .iter()
            .filter_map(|node| entry(node, chassis.entry(&node.spec.node_name)))
            .collect(),
        conditions,
        departed,
        schema_marker: before.schema_marker,
    }
}

impl ChassisFacts {
    fn staying(&self) -> impl Iterator<Item = &Arc<OVNChassisNode>> {
        self.nodes
            .iter()
            .filter(|node| node.spec.role != Role::None)
    }

    fn conditions(&self, faults: &Faults, departed: &[DepartedNode]) -> Vec<ConditionSpec> {
        let mut all = vec![
            (
                chassis::CENTRAL_READY,
                self.central.clone().map_or(
                    Ok((
                        "CentralResolved",
                        self.dns_warning.clone().unwrap_or_default(),
                    )),
                    Err,
                ),
            ),
            (chassis::NODES_READY, self.nodes_ready(faults)),
            (
                chassis::OVS_READY,
                self.daemons_ready(faults, node::OVS_READY),
            ),
            (
                chassis::CONTROLLER_READY,
                self.daemons_ready(faults, node::CONTROLLER_READY),
            ),
            (
                chassis::MAINTENANCE_READY,
                self.maintenance_ready(faults, departed),
            ),
        ];
        let failing: Vec<_> = all
            .iter()
            .filter(|(_, verdict)| verdict.is_err())
            .map(|(type_, _)| *type_)
            .collect();
        let not_all = ("NotAllReady", format!("not true: {}", failing.join(", ")));
        all.push((
            chassis::READY,
            if failing.is_empty() {
                Ok(("AllReady", String::new()))
            } else {
                Err(not_all)
            },
        ));
        let condition = |(type_, verdict): (_, Verdict)| {
            let (status, Ok((reason, message)) | Err((reason, message))) =
                (verdict.is_ok(), verdict);
            ConditionSpec {
                type_,
                status,
                reason,
                message,
            }
        };
        all.into_iter().map(condition).collect()
    }

    fn nodes_ready(&self, faults: &Faults) -> Verdict {
        use Reason::*;
        if let Some(why) = &self.not_listed {
            let what = "Nodes cannot be listed, so changes of labels are not seen";
            return Err((
                "NodeListError",
                format!("{what}: {why}; grant it to the controller"),
            ));
        }
        if let Some(why) = faults.objects.as_ref().or(faults.config_map.as_ref()) {
            return Err(("NodesError", why.clone()));
        }
        if !self.owned_elsewhere.is_empty() {
            let what = format!(
                "owned by another OVNChassis and left alone: {}",
                some_of(&self.owned_elsewhere)
            );
            return Err((
                "NodeOwnedElsewhere",
                format!("{what}; narrow spec.nodeSelector or delete the other"),
            ));
        }
        for reason in [
            ForeignSystemID,
            DuplicateSystemID,
            InvalidSystemID,
            TunnelAddressTaken,
        ] {
            if let Some(node) = self.nodes.iter().find(|node| node.reason() == Some(reason)) {
                return Err((
                    reason.as_str(),
                    node.drain().message.clone().unwrap_or_default(),
                ));
            }
        }
        // A node without a reason is new.
        let waiting = self
            .nodes
            .iter()
            .filter(|n| matches!(n.reason(), None | Some(WaitingForAgent | SettingsChanged)));
        let waiting: Vec<_> = waiting.map(|node| node.spec.node_name.clone()).collect();
        if !waiting.is_empty() {
            let (number, names) = (count(waiting.len(), "node"), some_of(&waiting));
            return Err((
                "NodesNotApplied",
                format!("settings are not applied on {number}: {names}"),
            ));
        }
        self.staying().next().ok_or((
            "NoMatchingNodes",
            "no node carries the labels of spec.nodeSelector".into(),
        ))?;
        Ok(("NodesRendered", count(self.nodes.len(), "node")))
    }

    /// Sums up the nodes' conditions of this type. The condition of the OVNChassis has the same type.
    fn daemons_ready(&self, faults: &Faults, type_: &str) -> Verdict {
        if let Some(why) = faults.daemon_sets.get(type_) {
            return Err(("DaemonSetError", why.clone()));
        }
        let fault = |node: &Arc<OVNChassisNode>| {
            let silent = self.silent.get(&node.spec.node_name);
            let pod_failure = self.pod_failures.get(&node.spec.node_name);
            let why = match node.condition(type_) {
                Some(condition) if condition.status == "True" => silent?.clone(),
                // The agent's message says more than the readiness of its pod.
                Some(condition) => cut(&condition.message, MOST_COPIED),
                None => silent.map_or("not reported yet".to_owned(), |why| {
                    format!("not reported yet; {why}")
                }),
            };
            let cause = pod_failure.map_or_else(String::new, |cause| format!("; {cause}"));
            Some(format!("{}: {why}{cause}", node.spec.node_name))
        };
        let (failing, all) = (
            Vec::from_iter(self.staying().filter_map(fault)),
            count(self.staying().count(), "node"),
        );
        if failing.is_empty() {
            return Ok(("DaemonSetReady", all));
        }
        let reason = if faults.pods.is_empty() {
            "DaemonSetProgressing"
        } else {
            "DaemonSetError"
        };
        Err((
            reason,
            format!("not on {} of {all}: {}", failing.len(), some_of(&failing)),
        ))
    }

    /// Shows the worst state of all nodes. Work in progress is no outage, so the condition stays True for it.
    fn maintenance_ready(&self, faults: &Faults, departed: &[DepartedNode]) -> Verdict {
        use maintenance::{DEFERRED, ERROR, IDLE, JOB_FAILED, RUNNING};
        let mut all: Vec<Explanation> = self
            .nodes
            .iter()
            .filter_map(|node| maintenance_of(node))
            .collect();
        if !self.wait_for_southbound.is_empty() {
            let what = "the roll of ovn-controller waits until the Southbound database can be read";
            all.push((
                DEFERRED,
                format!("{what}: {}", some_of(&self.wait_for_southbound)),
            ));
        }
        all.extend(
            departed
                .iter()
                .filter(|node| node.returned)
                .map(|node| (DEFERRED, say_returned(node))),
        );
        let refusals = faults
            .account
            .iter()
            .chain(faults.daemon_sets.values())
            .chain(&faults.pods);
        all.extend(refusals.map(|text| (ERROR, text.clone())));
        let occurs = |reason: &&str| all.iter().any(|(other, _)| other == reason);
        let worst = [ERROR, JOB_FAILED, RUNNING, DEFERRED]
            .into_iter()
            .find(occurs)
            .unwrap_or(IDLE);
        let texts: Vec<_> = all
            .into_iter()
            .filter(|(reason, _)| *reason == worst)
            .map(|(_, text)| text)
            .collect();
        if matches!(worst, ERROR | JOB_FAILED) {
            Err((worst, some_of(&texts)))
        } else {
            Ok((worst, some_of(&texts)))
        }
    }
}

/// What `MaintenanceReady` says of a node, if anything.
fn maintenance_of(object: &OVNChassisNode) -> Option<Explanation> {
    let (name, reason) = (
        &object.spec.node_name,
        object
            .reason()
            .map_or(maintenance::IDLE, Reason::maintenance),
    );
    let mut daemons = [node::OVS_READY, node::CONTROLLER_READY]
        .into_iter()
        .filter_map(|type_| object.condition(type_));
    let fault = object
        .spec
        .handover
        .as_ref()
        .and_then(|_| daemons.find(|condition| condition.status != "True"));
    let rollout = fault.map(|c| {
        format!(
            "its pods are replaced, and not ready yet: {}",
            cut(&c.message, MOST_COPIED)
        )
    });
    (reason != maintenance::IDLE || rollout.is_some()).then(|| {
        let texts: Vec<String> = object
            .drain()
            .message
            .clone()
            .into_iter()
            .chain(rollout)
            .collect();
        (
            reason,
            if texts.is_empty() {
                name.clone()
            } else {
                format!("{name}: {}", texts.join("; "))
            },
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node(reason: Reason) -> OVNChassisNode {
        let condition = |type_: &str| json!({"type": type_, "status": "True", "reason": "R", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let conditions = [
            condition(node::OVS_READY),
            condition(node::CONTROLLER_READY),
        ];
        let spec = json!({"chassisName": "c", "nodeName": "a"});
        let status = json!({"conditions": conditions, "drain": {"phase": "Active", "reason": reason.as_str()}});
        serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": spec, "status": status}))
            .unwrap()
    }

    /// The conditions as `Type=Reason`, with a `!` before those that are not True.
    fn shown((facts, faults): (ChassisFacts, Faults)) -> Vec<String> {
        let say = |c: &ConditionSpec| {
            format!(
                "{}{}={}",
                if c.status { "" } else { "!" },
                c.type_,
                c.reason
            )
        };
        facts.conditions(&faults, &[]).iter().map(say).collect()
    }

    /// Other programs and test suites read these words.
    #[test]
    fn each_state_has_the_reason_that_is_documented() {
        let with_node = |reason| ChassisFacts {
            nodes: vec![node(reason).into()],
            ..ChassisFacts::default()
        };
        let facts = || with_node(Reason::AsDesired);
        let (of, with) = (
            |facts| (facts, Faults::default()),
            |faults| (facts(), faults),
        );
        let all = [
            "CentralReady=CentralResolved",
            "NodesReady=NodesRendered",
            "OVSReady=DaemonSetReady",
        ];
        let rest = [
            "ControllerReady=DaemonSetReady",
            "MaintenanceReady=MaintenanceIdle",
            "Ready=AllReady",
        ];
        assert_eq!(shown(of(facts())), [all, rest].concat());

        let why = || "configmaps is forbidden".to_owned();
        let daemon_sets = BTreeMap::from([(chassis::CONTROLLER_READY, why())]);
        let central = ("CentralUpgrading", String::new());
        for (facts, word) in [
            (
                of(ChassisFacts {
                    central: Some(central),
                    ..facts()
                }),
                "!CentralReady=CentralUpgrading",
            ),
            (
                of(ChassisFacts {
                    not_listed: Some(why()),
                    ..facts()
                }),
                "!NodesReady=NodeListError",
            ),
            (
                with(Faults {
                    config_map: Some(why()),
                    ..Faults::default()
                }),
                "!NodesReady=NodesError",
            ),
            (of(ChassisFacts::default()), "!NodesReady=NoMatchingNodes"),
            (
                with(Faults {
                    daemon_sets,
                    ..Faults::default()
                }),
                "!ControllerReady=DaemonSetError",
            ),
            (
                of(ChassisFacts {
                    silent: [("a".into(), why())].into(),
                    ..facts()
                }),
                "!OVSReady=DaemonSetProgressing",
            ),
            (
                of(with_node(Reason::MovingTraffic)),
                "MaintenanceReady=MaintenanceRunning",
            ),
            (
                of(with_node(Reason::LastGateway)),
                "MaintenanceReady=MaintenanceDeferred",
            ),
            (
                of(with_node(Reason::JobFailed)),
                "!MaintenanceReady=MaintenanceJobFailed",
            ),
            (
                with(Faults {
                    pods: vec![why()],
                    ..Faults::default()
                }),
                "!MaintenanceReady=MaintenanceError",
            ),
        ] {
            let shown = shown(facts);
            assert!(shown.contains(&word.to_owned()), "{word}: {shown:?}");
            assert_eq!(
                shown.contains(&"!Ready=NotAllReady".to_owned()),
                word.starts_with('!'),
                "{shown:?}"
            );
        }
    }

    #[test]
    fn a_rollout_names_the_node_that_is_not_ready() {
        let mut node = node(Reason::AsDesired);
        node.spec.handover = Some(Default::default());
        let status = node.status.as_mut().unwrap();
        (status.conditions[1].status, status.conditions[1].message) =
            ("False".into(), "not connected".into());
        let facts = ChassisFacts {
            nodes: vec![node.into()],
            ..ChassisFacts::default()
        };
        let (_, message) = facts.maintenance_ready(&Faults::default(), &[]).unwrap();
        assert_eq!(
            message,
            "a: its pods are replaced, and not ready yet: not connected"
        );
    }
}
