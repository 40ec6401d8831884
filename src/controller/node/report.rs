//! Renders `status.drain` and the events of a node: why it is in its phase, and what a person has to do. Pure.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::runtime::events::Event;

use super::facts::{MOST_REMOVALS, Memory, Observation};
use super::gateway_ports::say_waiting;
use super::jobs;
use crate::api::NodePhase::{self, *};
use crate::api::{DrainFailure, DrainReport, MOST_CHARACTERS, OVNChassisNode, Role};
use crate::controller::chassis::budget::Hold;
use crate::k8s::ClusterError;
use crate::k8s::events::{normal, warning};
use crate::model::lists::{count, cut, some_of};
use crate::model::names::{ALLOW_LEAVING_ANNOTATION, PORTS_ANNOTATION};
use crate::model::{conditions::node::APPLIED, ids::NodeName, reason::Reason};
use crate::ops::chain;
use crate::ovn::northbound::priority::ORIGINAL;

/// Most ports that a report names.
const MOST_PORTS: usize = 64;
/// Divides the message of `Evacuated`. The part before it is written once, when the phase begins.
const SINCE: &str = "since the drain: ";
pub const PORTS_WITHOUT_GATEWAY: &str = "PortsWithoutGateway";

/// Cuts a report to the limits of the CRD.
pub fn bounded(mut drain: DrainReport) -> DrainReport {
    drain.ports.truncate(MOST_PORTS);
    for text in [&mut drain.message, &mut drain.result] {
        *text = text
            .take()
            .filter(|text| !text.is_empty())
            .map(|text| cut(&text, MOST_CHARACTERS));
    }
    drain
}

/// The report that the phase `next` begins with, and its events. `pins`: see [`crate::controller::databases::Link::fetch_pins`].
pub fn entering(
    seen: &Observation,
    memory: &Memory,
    next: NodePhase,
    pins: &[String],
) -> (DrainReport, Vec<Event>) {
    let (name, before, rows) = (&seen.name, seen.object.drain(), memory.phase.rows as usize);
    let mut drain = DrainReport {
        phase: Some(next),
        last_transition_time: Some(Time(seen.now)),
        reason: Some(usual_reason(next, seen).as_str().to_owned()),
        message: None,
        remaining_bindings: None,
        gateway_evacuated: next == Evacuated || before.gateway_evacuated && next > Evacuated,
        ..before.clone()
    };
    let (mut events, mut result) = (Vec::new(), Vec::from_iter(before.result.clone()));
    let cuts_ports_off = next == ClearingFlag
        || next == RemovingRows && seen.phase <= Active
        || next == Evacuated && seen.facts.is_lost;
    let ports = seen
        .ports
        .clone()
        .filter(|_| cuts_ports_off)
        .unwrap_or_default();
    let ports = if seen.facts.is_lost {
        ports.given_up()
    } else {
        ports
    };
    if !ports.stranded.is_empty() {
        events.push(warning(
            PORTS_WITHOUT_GATEWAY,
            &format!("draining node {name}: {}", ports.say_stranded()),
        ));
        drain.ports.extend(ports.stranded_names());
        drain.ports.sort();
        drain.ports.dedup();
    }
    let workloads = seen
        .object
        .status
        .as_ref()
        .map(|status| status.describe_workloads().join(" and "))
        .unwrap_or_default();
    match next {
        Pending | Active | MovingTraffic | Parked => (drain.ports, result) = Default::default(),
        ClearingFlag => result.extend(
            seen.moved
                .iter()
                .map(|(to, n)| format!("{} moved to {to}", count(*n, "port"))),
        ),
        RemovingRows if seen.phase == ClearingFlag && !seen.facts.applied => {
            let note = format!(
                "node {name} leaves and its agent does not answer: the drain goes on without it"
            );
            events.push(warning("AgentGivenUp", &note));
        }
        Evacuated => {
            let without = format!(
                "{} without a working gateway now",
                count(drain.ports.len(), "port")
            );
            let pinned = list(
                &format!(
                    "{} pinned to it and left alone",
                    count(pins.len(), "object")
                ),
                pins,
            );
            drain.message = Some(join(&[&list(&without, &drain.ports), &pinned]));
            drain.gateway_ports.clear();
            result.extend((rows > 0).then(|| format!("{} removed", count(rows, "Northbound row"))));
            events.extend(
                pins.first()
                    .map(|_| warning("ChassisPinned", &format!("draining node {name}: {pinned}"))),
            );
            events.push(normal(
                "GatewayEvacuated",
                &format!("no gateway duty is left on node {name}"),
            ));
        }
        Stopping if !workloads.is_empty() => {
            let note = format!("node {name} leaves, which disconnects {workloads}");
            events.push(warning("WorkloadsCutOff", &note));
        }
        Gone if rows > 0 => result.push(format!("{} deleted", count(rows, "Southbound row"))),
        RemovingRows | Stopping | Deregistering | Gone => {}
    }
    drain.result = Some(result.join(", "));
    if seen.hold.is_some() || keeps_old_hold(seen) {
        let held = before.clone();
        (drain.reason, drain.message, drain.ports) = (held.reason, held.message, held.ports);
    }
    (drain, events)
}

/// An earlier leader held the node, and this one has not decided yet. The reason has to stay: the hourly limits depend on it.
fn keeps_old_hold(seen: &Observation) -> bool {
    use Reason::{LastGateway, SuccessorBusy, TooManyLeave};
    !seen.is_admitted
        && matches!(
            seen.object.reason(),
            Some(TooManyLeave | LastGateway | SuccessorBusy)
        )
}

/// The report of a node that stays in its phase. None if the stored one has to stay.
pub fn waiting(
    seen: &Observation,
    memory: &Memory,
    refusal: Option<&ClusterError>,
) -> Option<DrainReport> {
    if keeps_old_hold(seen) && refusal.is_none() {
        return None;
    }
    let mut drain = seen.object.drain().clone();
    let (mut reason, mut message) = match (refusal, &drain.failure) {
        (Some(error @ ClusterError::AlreadyExists { .. }), _) => {
            let text = "and is not ours (spec.managedBy is another): rename or delete it; it is left untouched";
            (Reason::JobNameTaken, format!("{error} {text}"))
        }
        (Some(error), _) => (Reason::NotAllowed, error.to_string()),
        (None, Some(failure)) => {
            let text = job_failed(failure, &seen.name);
            (
                Reason::JobFailed,
                format!("{text}; correct the cause, then delete the Job to try again"),
            )
        }
        (None, None) => in_phase(seen, memory, &mut drain.ports),
    };
    if let Some(hold) = seen.hold.clone().filter(|_| reason != Reason::JobFailed) {
        // A held gateway takes part in rollouts like any other.
        let rollout = if reason == Reason::RollingGateway {
            message
        } else {
            String::new()
        };
        (reason, message, drain.ports) = held(hold);
        message = join(&[&message, &rollout]);
    }
    let other = seen
        .jobs
        .values()
        .filter_map(|job| jobs::node_of(job))
        .find(|other| *other != seen.name.as_str());
    if let Some(other) = other.filter(|_| seen.phase > Active && seen.facts.role != Role::Gateway) {
        let note = format!("served without Jobs: node {other} has the same Job names");
        message = if message.contains(&note) {
            message
        } else {
            join(&[&message, &note])
        };
    }
    let bindings = seen
        .bindings
        .filter(|_| (MovingTraffic..=Evacuated).contains(&seen.phase));
    drain.remaining_bindings = bindings.map(|number| i32::try_from(number).unwrap_or(i32::MAX));
    drain.last_transition_time.get_or_insert(Time(seen.now));
    Some(DrainReport {
        phase: Some(seen.phase),
        reason: Some(reason.as_str().into()),
        message: Some(message),
        ..drain
    })
}

/// The reason of a phase in which nothing is wrong.
fn usual_reason(phase: NodePhase, seen: &Observation) -> Reason {
    match phase {
        Pending => Reason::SettingsChanged,
        Active => Reason::AsDesired,
        MovingTraffic | Parked if seen.wants_parking => Reason::Parked,
        MovingTraffic if seen.facts.role != Role::Gateway => Reason::MovingTraffic,
        MovingTraffic | Parked => Reason::RollingGateway,
        ClearingFlag => Reason::GatewayFlag,
        RemovingRows => Reason::MovingGateways,
        Evacuated => Reason::NorthboundConfirmed,
        Stopping => Reason::PodsEnding,
        Deregistering | Gone => Reason::DeletingRows,
    }
}

/// Reason and message of the phase. Sets `named` to the ports that the message is about, if it is about ports.
fn in_phase(seen: &Observation, memory: &Memory, named: &mut Vec<String>) -> (Reason, String) {
    let (facts, mut reason) = (&seen.facts, usual_reason(seen.phase, seen));
    let (tried, unreadable) = (
        last_try(memory),
        seen.unreadable.clone().unwrap_or_default(),
    );
    let message = match (seen.phase, &seen.ports) {
        (Pending | Active, _) => {
            let (reason, message) = settings(seen);
            let pod_failure = seen.pod_failure.as_deref().unwrap_or_default();
            return (reason, join(&[pod_failure, &message]));
        }
        (MovingTraffic, None) => join(&[
            &list(
                "cannot tell yet which gateway ports have to move",
                seen.unreadable.as_slice(),
            ),
            &tried,
        ]),
        (MovingTraffic, Some(ports)) => {
            let who = match reason {
                Reason::Parked => "its traffic moves away",
                Reason::RollingGateway => "the pods' roll waits",
                _ => "waits",
            };
            let text = match ports.here.as_slice() {
                [] => format!("{who} until the move of the gateway ports has settled"),
                here => format!(
                    "{who} until other chassis have taken over {}",
                    say_waiting(here, &ports.busy)
                ),
            };
            named.clone_from(&ports.here);
            let last: Vec<_> = ports.last_resort.iter().map(ToString::to_string).collect();
            join(&[
                &text,
                &list(
                    "only chassis that are cordoned or drained are left to take some",
                    &last,
                ),
                &tried,
            ])
        }
        (Parked, None) if seen.wants_parking && !unreadable.is_empty() => {
            reason = Reason::DatabaseNotSynced;
            format!("cannot tell which gateway ports are still here: {unreadable}")
        }
        (Parked, ports) if seen.wants_parking => {
            *named = ports
                .iter()
                .flat_map(|ports| ports.stranded_names())
                .collect();
            reason = if named.is_empty() {
                reason
            } else {
                Reason::PortsStay
            };
            let rest = list(
                &format!(
                    ", all but {} that no other gateway can take",
                    count(named.len(), "port")
                ),
                named,
            );
            format!(
                "its gateway traffic is on other chassis until it is uncordoned, or unparked, and healthy{rest}"
            )
        }
        (Parked, _) if facts.must_park && seen.object.spec.handover.is_some() => {
            "its pods are being replaced; the gateway priority comes back when it has settled"
                .into()
        }
        (Parked, _) if facts.must_park => {
            reason = Reason::Parked;
            "its gateway traffic comes back once the node has been healthy for a while".into()
        }
        (Parked, _) => join(&["its gateway traffic comes back", &tried]),
        (ClearingFlag, _) => "waits for the node's agent to take the gateway flag off".into(),
        (RemovingRows, ports) if facts.gateway_rows == Some(0) => {
            let what = ports
                .as_ref()
                .map_or(unreadable, |ports| some_of(&ports.here));
            format!("the Northbound database confirmed; waits for the Southbound: {what}")
        }
        (Evacuated, _) => return evacuated(seen, memory.removals.len()),
        (Stopping, _) => list("waits for the node's pods to end", &seen.pods),
        (RemovingRows | Deregistering | Gone, _) => join(&[&unreadable, &tried]),
    };
    (reason, message)
}

/// What keeps a node from having its settings, if anything does.
fn settings(seen: &Observation) -> (Reason, String) {
    if let (name, Some((address, holder))) = (&seen.name, &seen.address_taken) {
        let text = format!(
            "node {name} has the tunnel address {address}, with which chassis {holder} is registered already, so it gets no tunnels. \
             Give one of them another address (spec.encapCIDRs says from which networks); if that registration is only a \
             leftover: ovn-sbctl chassis-del {holder}"
        );
        return (Reason::TunnelAddressTaken, text);
    }
    let has_reported = seen.object.observed().is_some();
    match (&seen.identity, &seen.lacks_certificate) {
        (Err(why), _) => why.clone(),
        (_, Some(why)) if seen.facts.applied => (Reason::CertificateNotSigned, why.clone()),
        _ if seen.facts.applied => (Reason::AsDesired, String::new()),
        _ if has_reported => (
            Reason::SettingsChanged,
            "the agent has not applied the settings yet".into(),
        ),
        _ => (
            Reason::WaitingForAgent,
            "the node's agent has not reported yet".into(),
        ),
    }
}

/// Keeps the message that the phase began with, and adds what has gone wrong since.
fn evacuated(seen: &Observation, removals: usize) -> (Reason, String) {
    let before = seen.object.drain().message.as_deref().unwrap_or_default();
    let first = before
        .split(SINCE)
        .next()
        .unwrap_or_default()
        .trim_end_matches("; ");
    let removed = format!(
        "gateway rows that somebody put back were removed {}",
        count(removals, "time")
    );
    let advice =
        "stop what puts them there, then give the node its gateway label and take it away again";
    let (reason, news) = match (removals, settings(seen)) {
        (MOST_REMOVALS.., _) => (
            Reason::RowsComeBack,
            format!("{removed} and are left now; {advice}"),
        ),
        (_, fault @ (Reason::TunnelAddressTaken | Reason::CertificateNotSigned, _)) => fault,
        (1.., _) => (Reason::NorthboundConfirmed, removed),
        _ => return (Reason::NorthboundConfirmed, first.into()),
    };
    (reason, join(&[first, &format!("{SINCE}{news}")]))
}

/// Reason, message and ports of a node that keeps a role which its labels took away.
fn held(hold: Hold) -> (Reason, String, Vec<String>) {
    match hold {
        Hold::LastGateway(ports) => {
            let names = match ports.len() {
                0 => {
                    "whether ports would be left without a gateway is not known until both databases can be read".into()
                }
                number => list(&format!("{} would be left without a gateway", count(number, "port")), &ports),
            };
            let message =
                format!("{names}; add a gateway to them, or set spec.drain.lastGateway to Proceed");
            (Reason::LastGateway, message, ports)
        }
        Hold::Successors(ports, successors) => {
            let message = format!(
                "waits until other chassis have taken over {}",
                say_waiting(&ports, &successors)
            );
            (Reason::SuccessorBusy, message, ports)
        }
        Hold::TooManyLeave => {
            let message = format!(
                "more than a quarter of the nodes would leave within an hour, which looks like a mistake: this one stays. If it is \
                 intended, say how many may leave, with those that left already: kubectl annotate ovnchassis NAME {ALLOW_LEAVING_ANNOTATION}=N"
            );
            (Reason::TooManyLeave, message, Vec::new())
        }
    }
}

/// The report of a drain that fails in this Job.
pub fn failing(seen: &Observation, memory: &Memory, job: &Job, reason: &str) -> DrainReport {
    let (name, mut drain) = (&seen.name, seen.object.drain().clone());
    let cause = if seen.phase == ClearingFlag {
        let last = match seen
            .object
            .condition(APPLIED)
            .filter(|applied| applied.status != "True")
        {
            Some(applied) => cut(
                &format!("it last said {}: {}", applied.reason, applied.message),
                1024,
            ),
            None if seen.object.observed().is_some() => {
                "its last report is about earlier settings".into()
            }
            None => "it has never reported".into(),
        };
        format!("the agent of node {name} did not report the settings as applied in time; {last}")
    } else if let Some(ports) = seen.ports.as_ref().filter(|ports| !ports.here.is_empty()) {
        drain.ports = ports.here.iter().take(MOST_PORTS).cloned().collect();
        let here = count(ports.here.len(), "gateway port");
        let what = format!(
            "the Southbound database still shows {here} on node {name} although other chassis could have them"
        );
        // The names come last, because an event is cut after 1,000 characters.
        let names = format!(
            "the Job's annotation {PORTS_ANNOTATION} names them too: {}",
            drain.ports.join(", ")
        );
        join(&[
            &what,
            "see whether those run and are reached over their tunnels",
            &last_try(memory),
            &names,
        ])
    } else {
        let error = memory.phase.last_error.as_ref().map(|error| chain(error));
        error
            .or_else(|| seen.unreadable.clone())
            .unwrap_or_else(|| "it took too long".into())
    };
    let (uid, message, role) = (
        job.uid().unwrap_or_default(),
        cut(&cause, MOST_CHARACTERS),
        seen.facts.role,
    );
    drain.failure = Some(DrainFailure {
        job: job.name_any(),
        uid,
        reason: reason.into(),
        message,
        role,
    });
    drain
}

pub fn job_failed(failure: &DrainFailure, node: &NodeName) -> String {
    format!(
        "Job {} of node {node} failed: {}",
        failure.job, failure.message
    )
}

/// The report of a gateway whose OVNChassis is deleted while its priority is lowered.
pub fn restoring(object: &OVNChassisNode) -> DrainReport {
    let message = Some(
        "the deletion waits for the Northbound database, to restore the gateway priority".into(),
    );
    DrainReport {
        reason: Some(Reason::DatabaseNotSynced.as_str().into()),
        message,
        ..object.drain().clone()
    }
}

pub fn not_restored(object: &OVNChassisNode, cause: &str) -> String {
    let (name, id) = (
        &object.spec.node_name,
        object.spec.system_id.as_deref().unwrap_or_default(),
    );
    format!(
        "node {name} may keep a lowered gateway priority: {cause}. The Northbound rows of chassis {id} have the old one in external_ids:{ORIGINAL}"
    )
}

fn last_try(memory: &Memory) -> String {
    memory
        .phase
        .last_error
        .as_ref()
        .map(|error| format!("last try: {}", chain(error)))
        .unwrap_or_default()
}

/// Joins the texts that are not empty.
fn join(texts: &[&str]) -> String {
    texts
        .iter()
        .copied()
        .filter(|text| !text.is_empty())
        .collect::<Vec<_>>()
        .join("; ")
}

/// `what: a, b`. Empty if there are no names.
fn list(what: &str, names: &[String]) -> String {
    if names.is_empty() {
        String::new()
    } else {
        format!("{what}: {}", some_of(names))
    }
}
