//! Decides how far a node is in a rollout, and which of its new pods may take over. Pure.
//!
//! A *standby* is a new pod that waits beside the old one. Kubernetes deletes the old pod as soon as the standby is Ready. So
//! a standby becomes Ready only with a *grant*: its uid in `spec.handover.grants`. A node gets grants during its *turn*, and
//! [`super::budget`] decides whose turn it is. On one node the DaemonSets go one after the other, `ovs` first.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::api::NodePhase;
use crate::k8s::pods::{PodView, older_than, standbys};
use crate::model::conditions::node::FLOW_RESTORE_OVERDUE;
use crate::model::names::{COMPONENT_OVN_CONTROLLER, COMPONENT_OVS};

/// How long a daemon may be not ready before it is called sick. It is shorter than the minute for which the agent waits for flows,
/// so that a new ovn-controller can still help.
const PATIENCE: SignedDuration = SignedDuration::from_secs(15);

/// How far the node is in a roll.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// No new pod can take over now. Without a rollout this is every node.
    #[default]
    Old,
    /// New pods run beside the old ones and wait for their turn.
    Waiting,
    /// It is their turn, and the node is not healthy again yet.
    TakingOver,
    /// The new pods run, and the node is healthy.
    New,
}

/// What the agent says of the datapath, or of ovn-controller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    Ready,
    #[default]
    NotReady,
    /// It has not been ready for [`PATIENCE`]. Only another new pod may help.
    Sick,
}

impl Health {
    /// Reads a condition. `read_since`: since when the Southbound can be read. Without it no daemon is ready, so none counts as sick.
    pub fn of(
        condition: Option<&Condition>,
        read_since: Option<Timestamp>,
        now: Timestamp,
    ) -> Self {
        let is_long_ago = |since: Timestamp| now.duration_since(since) >= PATIENCE;
        match condition {
            Some(said) if said.status == "True" => Self::Ready,
            // The agent has waited for the flows already.
            Some(said) if said.reason == FLOW_RESTORE_OVERDUE && read_since.is_some() => Self::Sick,
            Some(said)
                if is_long_ago(said.last_transition_time.0)
                    && read_since.is_some_and(is_long_ago) =>
            {
                Self::Sick
            }
            _ => Self::NotReady,
        }
    }
}

/// One node of an OVNChassis.
#[derive(Clone, Debug, Default)]
pub struct RollingNode {
    pub name: String,
    pub pods: Vec<PodView>,
    pub phase: NodePhase,
    /// It announces itself as a gateway.
    pub is_gateway: bool,
    /// It is the node's turn, and its gateway traffic is elsewhere for that, or moves there.
    pub parked_for_roll: bool,
    /// It has been healthy for long enough to get its gateway traffic back, or has none.
    pub has_rested: bool,
    /// The datapath runs, and its flows are in.
    pub ovs: Health,
    /// ovn-controller is connected.
    pub controller: Health,
    /// The uid of the pod whose agent reported both. None for an agent outside a pod.
    pub reported_by: Option<String>,
    /// Grants that its object carries now.
    pub granted: Vec<String>,
    /// See [`super::budget::Limits::gateways_paused`].
    pub gateways_paused: bool,
}

/// The versions of the DaemonSets that the standbys of all nodes were made from.
pub fn revisions<'a>(nodes: impl Iterator<Item = &'a RollingNode>) -> BTreeSet<&'a str> {
    nodes
        .flat_map(RollingNode::standbys)
        .map(|pod| pod.revision.as_str())
        .collect()
}

impl RollingNode {
    /// How far it is. `southbound`: it can be read. `newest`: see [`revisions`].
    pub fn stage(&self, southbound: bool, newest: &BTreeSet<&str>) -> Stage {
        if self.has_turn() && !(self.is_settled() && self.has_rested) {
            return Stage::TakingOver;
        }
        if self.may_begin() && self.next(southbound).next().is_some() {
            return Stage::Waiting;
        }
        let is_new = |pod: &PodView| newest.contains(pod.revision.as_str());
        if self.standbys().next().is_none() && self.pods.iter().any(is_new) {
            Stage::New
        } else {
            Stage::Old
        }
    }

    fn has_turn(&self) -> bool {
        !self.granted.is_empty() || self.parked_for_roll
    }

    /// No turn begins on a node that is on its way to another role.
    fn may_begin(&self) -> bool {
        matches!(
            self.phase,
            NodePhase::Pending | NodePhase::Active | NodePhase::Evacuated
        ) || self.phase == NodePhase::Parked && !self.parked_for_roll
    }

    /// Whether its gateway traffic has to be elsewhere for the turn that it has or gets.
    pub fn needs_parking(&self) -> bool {
        // A gateway that cannot be parked still counts, so that gateways go one at a time.
        let is_under_way = self.parked_for_roll || self.gateways_paused && self.has_turn();
        self.is_gateway && (is_under_way || self.standbys().any(PodView::is_ovs))
    }

    /// Which pods may take over on a node whose turn it is.
    pub fn grants(&self, southbound: bool) -> Vec<String> {
        // The datapath stops for a moment: not before its gateway traffic has left.
        let must_wait =
            self.needs_parking() && !self.gateways_paused && self.phase != NodePhase::Parked;
        let is_there = |uid: &&String| self.pods.iter().any(|pod| pod.uid == **uid);
        let next = self
            .next(southbound)
            .filter(|pod| !(self.is_granted(pod) || must_wait && pod.is_ovs()));
        let uids = self
            .granted
            .iter()
            .filter(is_there)
            .chain(next.map(|pod| &pod.uid));
        let uids: Vec<String> = uids.take(8).cloned().collect();
        // The pod that had the grant is gone and the node is not healthy: it keeps the turn, so that no other begins.
        if uids.is_empty() {
            self.granted.clone()
        } else {
            uids
        }
    }

    fn standbys(&self) -> impl Iterator<Item = &PodView> {
        standbys(&self.pods)
    }

    fn is_granted(&self, pod: &PodView) -> bool {
        self.granted.contains(&pod.uid)
    }

    /// The standbys whose turn it is on this node. `southbound`: it can be read.
    fn next(&self, southbound: bool) -> impl Iterator<Item = &PodView> {
        let is_ready = move |pod: &PodView| match pod.is_ovs() {
            // A hand-over of ovn-controller that has begun ends first.
            true => !self.is_under_way(COMPONENT_OVN_CONTROLLER),
            // An ovn-controller that starts without the Southbound clears the flows when it connects, and that loses packets.
            false => {
                southbound
                    && !self.standbys().any(PodView::is_ovs)
                    && !self.is_under_way(COMPONENT_OVS)
            }
        };
        // The standby must run. Otherwise a gateway would be parked for an image that cannot be pulled.
        self.standbys()
            .filter(move |pod| self.is_granted(pod) || pod.running && is_ready(pod))
    }

    /// Whether a hand-over of this DaemonSet goes on: an old pod ends, or a granted pod waits for it or is not healthy yet. A sick
    /// daemon is not waited for if a new pod may be the cure.
    fn is_under_way(&self, component: &str) -> bool {
        let reported = if component == COMPONENT_OVS {
            self.ovs
        } else {
            self.controller
        };
        // A sick datapath may need the new ovn-controller. The old one installs no flows while northd is newer
        // (`ovn-match-northd-version`).
        let may_be_cured = self.ovs == Health::Sick && reported != Health::NotReady;
        let is_well = (reported == Health::Ready || may_be_cured) && self.report_is_current();
        // A pod that has a standby of its own is not waited for. The standby may be the corrected version.
        let is_replaced = self
            .standbys()
            .any(|standby| standby.component == component);
        self.pods
            .iter()
            .filter(|pod| pod.component == component)
            .any(|pod| {
                let has_settled = pod.ready && is_well || is_replaced;
                pod.ending
                    || self.is_granted(pod)
                        && (!has_settled || older_than(&self.pods, pod).next().is_some())
            })
    }

    /// Whether the agent says that both daemons are ready.
    pub fn is_healthy(&self) -> bool {
        [self.ovs, self.controller] == [Health::Ready; 2]
    }

    /// One pod of each DaemonSet runs, and the agent says so too. Pods that wait for the node's turn do not count before it.
    pub fn is_settled(&self) -> bool {
        let waits = |pod: &PodView| {
            !self.has_turn() && self.standbys().any(|standby| standby.uid == pod.uid)
        };
        let is_alone = |pod: &PodView| {
            pod.ready && !pod.ending && older_than(&self.pods, pod).next().is_none()
        };
        self.report_is_current()
            && self.is_healthy()
            && self.pods.iter().all(|pod| waits(pod) || is_alone(pod))
    }

    /// Whether the agent's report comes from a pod that stays. The old pod's report says nothing about the new one.
    fn report_is_current(&self) -> bool {
        let speaks = |uid: &String| self.pods.iter().any(|pod| pod.uid == *uid && !pod.ending);
        self.reported_by.as_ref().is_none_or(speaks)
    }
}

/// Nodes whose standby of ovn-controller gets no grant before the Southbound can be read.
pub fn wait_for_southbound<'a>(nodes: impl Iterator<Item = &'a RollingNode>) -> Vec<String> {
    let waits = |node: &&RollingNode| {
        node.standbys()
            .any(|pod| pod.running && !node.is_granted(pod) && !pod.is_ovs())
    };
    nodes.filter(waits).map(|node| node.name.clone()).collect()
}

/// Counts the standbys of a DaemonSet that cannot get a turn now. `maxSurge` grows by this number, so that Kubernetes creates
/// standbys on other nodes.
pub fn held_up(nodes: &[&RollingNode], component: &str) -> usize {
    let of_set = |pod: &&PodView| pod.component == component;
    let newest = revisions(nodes.iter().copied());
    let has_standby = |node: &RollingNode| node.standbys().any(|pod| of_set(&pod));
    // A sick node keeps its turn, so it needs the standby that may repair it.
    let lacks_cure = |node: &&RollingNode| {
        let is_old = |pod: &PodView| !newest.contains(pod.revision.as_str());
        let is_sick = [node.ovs, node.controller].contains(&Health::Sick);
        is_sick
            && !node.granted.is_empty()
            && !has_standby(node)
            && node.pods.iter().filter(of_set).any(is_old)
    };
    let is_needed_elsewhere = nodes.iter().any(lacks_cure);
    let is_stuck = |node: &RollingNode| !node.may_begin() && !node.has_turn();
    nodes
        .iter()
        .filter(|node| has_standby(node) && (is_stuck(node) || is_needed_elsewhere))
        .count()
}

#[cfg(test)]
mod tests {
    use super::super::budget::{self, Limits, admit};
    use super::*;
    use crate::api::Role;
    use crate::controller::node::gateway_ports::PortsAround;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    fn pod(uid: &str, component: &str, ready: bool, at: i64) -> PodView {
        let (uid, component, created) = (uid.into(), component.into(), Timestamp::new(at, 0).ok());
        PodView {
            uid,
            component,
            running: true,
            ready,
            ending: false,
            created,
            revision: String::new(),
        }
    }

    fn node(name: &str, pods: Vec<PodView>, granted: &[&str]) -> RollingNode {
        RollingNode {
            name: name.into(),
            pods,
            phase: NodePhase::Active,
            has_rested: true,
            ovs: Health::Ready,
            controller: Health::Ready,
            granted: granted.iter().map(|g| (*g).to_owned()).collect(),
            ..RollingNode::default()
        }
    }

    /// A new pod of the datapath waits beside the old one.
    fn rolling(name: &str, granted: &[&str]) -> RollingNode {
        let uid = |kind: &str| format!("{name}-{kind}");
        node(
            name,
            vec![
                pod(&uid("old"), "ovs", true, 1),
                pod(&uid("new"), "ovs", false, 2),
            ],
            granted,
        )
    }

    /// A node on which both sets are rolled, some of it granted.
    fn rolling_both(ovs: Vec<PodView>, granted: &[&str]) -> RollingNode {
        let mut pods = vec![
            pod("c-old", "ovn-controller", true, 1),
            pod("c-new", "ovn-controller", false, 2),
        ];
        pods.extend(ovs);
        node("a", pods, granted)
    }

    /// Who has grants once [`admit`] has said whose turn it is, with one node at a time: `a: a-new`.
    fn granted(nodes: &[RollingNode], southbound: bool) -> String {
        let newest = revisions(nodes.iter());
        let for_admission = |node: &RollingNode| budget::Node {
            must_park_first: node.needs_parking(),
            is_healthy: node.is_healthy(),
            stage: node.stage(southbound, &newest),
            ..budget::tests::node(Role::Chassis)
        };
        let all: Vec<_> = nodes.iter().map(for_admission).collect();
        let limits = Limits {
            most_rolling: 1,
            ..budget::tests::limits()
        };
        let admitted = admit(&all, &limits, &|_| Some(PortsAround::default()));
        let has_turn = nodes
            .iter()
            .zip(admitted)
            .filter(|(_, admitted)| admitted.may_take_over);
        let grants = has_turn
            .map(|(node, _)| (&node.name, node.grants(southbound)))
            .filter(|(_, uids)| !uids.is_empty());
        grants
            .map(|(name, uids)| format!("{name}: {}", uids.join(" ")))
            .collect::<Vec<_>>()
            .join(", ")
    }

    #[test]
    fn the_second_daemon_set_of_a_node_begins_when_the_first_is_well() {
        let [old, waits, new] = [("o-old", true, 1), ("o-new", false, 2), ("o-new", true, 2)]
            .map(|(uid, ready, at)| pod(uid, "ovs", ready, at));
        let standby = || vec![old.clone(), waits.clone()];
        let taken_over = || rolling_both(vec![new.clone()], &["o-new"]);
        let said_by = |pod: &str| RollingNode {
            reported_by: Some(pod.into()),
            ..taken_over()
        };
        let ending = PodView {
            ending: true,
            ..old.clone()
        };
        let of_controller = vec![
            old.clone(),
            waits.clone(),
            pod("c-new", "ovn-controller", true, 2),
        ];
        let mended = |of: &str, set| {
            [
                pod(&format!("{of}-new"), set, true, 1),
                pod(&format!("{of}-fix"), set, false, 2),
            ]
        };
        let mended = [mended("o", "ovs"), mended("c", "ovn-controller")].concat();
        for (node, wanted, why) in [
            (
                rolling_both(standby(), &[]),
                "o-new",
                "the datapath goes first",
            ),
            (
                rolling_both(standby(), &["o-new"]),
                "o-new",
                "it waits for the old one",
            ),
            (
                rolling_both(vec![ending, new.clone()], &["o-new"]),
                "o-new",
                "the old one ends",
            ),
            (
                rolling_both(vec![waits.clone()], &["o-new"]),
                "o-new",
                "it is not ready",
            ),
            (
                RollingNode {
                    ovs: Health::NotReady,
                    ..taken_over()
                },
                "o-new",
                "its flows are on their way",
            ),
            (
                said_by("o-old"),
                "o-new",
                "what the pod before said is no word about its successor",
            ),
            (said_by("o-new"), "o-new c-new", "it is well"),
            (
                RollingNode {
                    controller: Health::NotReady,
                    ..taken_over()
                },
                "o-new c-new",
                "this may be the cure",
            ),
            (
                RollingNode {
                    ovs: Health::Sick,
                    ..taken_over()
                },
                "o-new c-new",
                "its flows may need another one",
            ),
            (
                RollingNode {
                    ovs: Health::NotReady,
                    ..rolling_both(vec![pod("o", "ovs", false, 1)], &[])
                },
                "c-new",
                "a datapath that is not rolled holds up nobody",
            ),
            (
                rolling_both(standby(), &["c-new"]),
                "c-new",
                "what has begun comes to its end first",
            ),
            (
                node("a", of_controller, &["c-new"]),
                "c-new o-new",
                "then the datapath goes",
            ),
            (
                RollingNode {
                    controller: Health::NotReady,
                    ..node("a", mended, &["o-new", "c-new"])
                },
                "o-new c-new o-fix",
                "an image that mends ovn-controller gives both sets a standby",
            ),
        ] {
            assert_eq!(granted(&[node], true), format!("a: {wanted}"), "{why}");
        }
    }

    fn gateway(node: RollingNode, phase: NodePhase, parked_for_roll: bool) -> RollingNode {
        RollingNode {
            is_gateway: true,
            phase,
            parked_for_roll,
            ..node
        }
    }

    #[test]
    fn the_next_node_waits_until_the_one_before_is_healthy_again() {
        let new = || node("a", vec![pod("a-new", "ovs", true, 2)], &["a-new"]);
        let said_by = |pod: &str| RollingNode {
            reported_by: Some(pod.into()),
            ..new()
        };
        let parked = || gateway(new(), NodePhase::Parked, true);
        let mut no_image = rolling("a", &[]);
        no_image.pods[1].running = false;
        // A new ovn-controller took over, too, and the flows are still not in.
        let mut pods = vec![
            pod("a-new", "ovs", true, 2),
            pod("c-new", "ovn-controller", true, 2),
        ];
        let sick = |pods| RollingNode {
            ovs: Health::Sick,
            ..node("a", pods, &["a-new", "c-new"])
        };
        let still_sick = sick(pods.clone());
        pods.push(pod("a-newer", "ovs", false, 3));
        for (before, wanted, why) in [
            (
                RollingNode {
                    controller: Health::NotReady,
                    ..new()
                },
                "a: a-new",
                "it is not healthy",
            ),
            (new(), "b: b-new", "it is"),
            (said_by("a-old"), "a: a-new", "nobody has said so since"),
            (said_by("a-new"), "b: b-new", "its new agent says so"),
            (still_sick, "a: a-new c-new", "it is sick"),
            (
                sick(pods),
                "a: a-new c-new a-newer",
                "the cure may come with the datapath's own pod",
            ),
            (
                node("a", vec![pod("a-old", "ovs", false, 1)], &["a-new"]),
                "a: a-new",
                "the pod that had the grant vanished",
            ),
            (
                RollingNode {
                    has_rested: false,
                    ..parked()
                },
                "a: a-new",
                "a gateway has to be well for a while",
            ),
            (parked(), "b: b-new", "it has been"),
            (
                gateway(rolling("a", &[]), NodePhase::Parked, false),
                "a: a-new",
                "whom a person parked waits as any other",
            ),
            (
                gateway(rolling("a", &[]), NodePhase::MovingTraffic, false),
                "b: b-new",
                "who is drained gets no turn",
            ),
            (
                no_image,
                "b: b-new",
                "a standby whose containers do not run gets no grant",
            ),
        ] {
            assert_eq!(granted(&[before, rolling("b", &[])], true), wanted, "{why}");
        }
    }

    #[test]
    fn an_unparked_gateway_gets_its_traffic_back_while_its_new_pod_waits() {
        assert!(gateway(rolling("a", &[]), NodePhase::Parked, false).is_settled());
        assert!(
            !gateway(rolling("a", &[]), NodePhase::Parked, true).is_settled(),
            "it is its turn"
        );
    }

    #[test]
    fn a_pod_that_cannot_take_over_or_need_not_gets_no_grant() {
        let mut no_image = rolling("a", &[]);
        no_image.pods[1].running = false;
        assert_eq!(granted(&[no_image.clone()], true), "");
        no_image.granted = vec!["a-new".into()];
        assert_eq!(
            granted(&[no_image], true),
            "a: a-new",
            "what was granted stays"
        );
        assert_eq!(
            granted(&[node("a", vec![pod("p", "ovs", false, 1)], &[])], true),
            "",
            "it is the first one"
        );
    }

    #[test]
    fn a_daemon_is_sick_once_it_had_time_to_find_a_southbound_that_can_be_read() {
        let at = |second: i64| Timestamp::new(second, 0).unwrap();
        let health = |status: &str, read_since: Option<i64>, now| {
            let (type_, status, reason) = ("OVSReady".into(), status.into(), "NotConnected".into());
            let (message, last_transition_time) = (String::new(), Time(at(100)));
            let said = Condition {
                type_,
                status,
                reason,
                message,
                observed_generation: None,
                last_transition_time,
            };
            Health::of(Some(&said), read_since.map(at), at(now))
        };
        assert_eq!(
            [health("False", Some(0), 114), health("False", Some(0), 115)],
            [Health::NotReady, Health::Sick]
        );
        assert_eq!(health("True", Some(0), 115), Health::Ready);
        assert_eq!(
            health("False", None, 400),
            Health::NotReady,
            "nobody can be well"
        );
        assert_eq!(
            [
                health("False", Some(400), 414),
                health("False", Some(400), 415)
            ],
            [Health::NotReady, Health::Sick]
        );
    }

    #[test]
    fn without_the_southbound_no_hand_over_of_ovn_controller_begins() {
        let ovs = |uid, ready, at| pod(uid, "ovs", ready, at);
        let waits = rolling_both(vec![ovs("o", true, 1)], &[]);
        assert_eq!(wait_for_southbound([&waits].into_iter()), ["a"]);
        let begun = RollingNode {
            granted: vec!["c-new".into()],
            ..waits.clone()
        };
        assert!(wait_for_southbound([&begun].into_iter()).is_empty());
        let both = rolling_both(vec![ovs("o-old", true, 1), ovs("o-new", false, 2)], &[]);
        for (node, wanted, why) in [
            (waits, "", "it would start without its flows"),
            (begun, "a: c-new", "what has begun goes on"),
            (
                both,
                "a: o-new",
                "ovn-controller keeps the flows in its memory",
            ),
            (
                rolling_both(vec![ovs("o-new", true, 2)], &["o-new"]),
                "a: o-new",
                "its turn is not over",
            ),
        ] {
            assert_eq!(granted(&[node], false), wanted, "{why}");
        }
    }

    #[test]
    fn the_standby_that_may_cure_a_node_is_made_there_too_when_kubernetes_chose_another_one() {
        let mut elsewhere = rolling_both(vec![pod("o", "ovs", true, 1)], &[]);
        elsewhere.pods[1].revision = "fix".into();
        let mut sick = node(
            "b",
            vec![
                pod("o-new", "ovs", true, 2),
                pod("c", "ovn-controller", true, 1),
            ],
            &["o-new"],
        );
        sick.ovs = Health::NotReady;
        let held_up = |sick: &RollingNode| held_up(&[&elsewhere, sick], "ovn-controller");
        assert_eq!(held_up(&sick), 0, "it may get well by itself");
        sick.ovs = Health::Sick;
        assert_eq!(held_up(&sick), 1);
        let mut has_it = sick.clone();
        has_it.pods[1].revision = "fix".into();
        assert_eq!(held_up(&has_it), 0, "no cure");
        sick.pods.push(pod("c-fix", "ovn-controller", false, 2));
        assert_eq!(held_up(&sick), 0, "it is there");
    }
}
