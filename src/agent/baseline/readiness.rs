//! `/readyz`: whether everything works that worked under the last pod that was ready.
//!
//! A DaemonSet's rollout stops at a pod that does not become ready. But it replaces all old pods
//! that are not ready at once, whatever `maxUnavailable` says. So a pod that has been ready stays
//! ready, during any outage and after a restart of the agent. The conditions report later failures.
//!
//! A ready pod keeps the baseline up to date, so a fault that is already there stops no rollout. A
//! pod that is not ready leaves it alone, so it outlasts any number of those. A reboot clears the
//! file, so the status has a copy.

use std::path::PathBuf;
use std::time::Instant;

use ovn_chassis_api::Baseline;
use ovn_chassis_api::conditions::node::{CONTROLLER_READY, OVS_READY};
use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_runtime::ops::Health;

use super::observation::collect_signals;
use super::signals::{Signals, SymptomKind, VERIFICATION_PERIOD};
use crate::agent::check_result::CheckResult;
use crate::agent::decide::{Inputs, Report};
use crate::host::state_dir::{PodUid, StateDir, read_state, read_uid, replace_state, write_uid};

/// State file with the UID of the latest pod that became ready.
const READY_FILE: &str = "ready";
/// State file with the [`Signals`] of that pod, as JSON.
const BASELINE_FILE: &str = "baseline";
const COMPONENT: &str = "node";

/// The readiness of the agent's pod.
pub struct Readiness {
    state_dir: StateDir,
    pod: PodUid,
    /// See [`Baseline::template`].
    template: String,
    health: Health,
    /// The baseline that this pod wrote last.
    written: Option<Signals>,
    /// Since when nothing has been missing.
    complete_since: Option<Instant>,
    /// The run directory has neither of the two files, as after a reboot.
    must_restore: bool,
}

impl Readiness {
    /// Fails the probe in `health`, unless this pod has been ready before.
    pub fn new(state_dir: &StateDir, pod: &PodUid, template: String, health: &Health) -> Self {
        let mut readiness = Self {
            state_dir: state_dir.clone(),
            pod: pod.clone(),
            template,
            health: health.clone(),
            written: None,
            complete_since: None,
            must_restore: false,
        };

        let ready_pod = read_uid(&state_dir.file(READY_FILE)).unwrap_or_default();
        if ready_pod.as_ref() == Some(pod) {
            readiness.written = readiness.read_baseline();
        } else {
            let cause = "waiting for this node's OVNChassisNode and for ovsdb-server";
            health.set_not_ready(COMPONENT, cause);
            readiness.must_restore = ready_pod.is_none() && readiness.read_baseline().is_none();
        }
        readiness
    }

    pub fn is_ready(&self) -> bool {
        self.health.is_ready()
    }

    /// Updates the probe or the baseline. Adds what the pod has lost, and the copy of the baseline,
    /// to `report`.
    pub fn update(&mut self, inputs: &Inputs, report: &mut Report, now: Instant) {
        let status = inputs.snapshot.chassis_node.status.as_ref();
        let stored = status.and_then(|status| status.baseline.as_ref());
        if std::mem::take(&mut self.must_restore) {
            self.restore_baseline(stored);
        }
        self.compare(inputs, report, now);

        let own = self.written.as_ref().map(|signals| Baseline {
            template: self.template.clone(),
            signals: signals.format_for_reboot(),
        });
        report.status.baseline = own.or_else(|| stored.cloned());
    }

    /// If the template has worked before the reboot, any new fault is that of the node.
    fn restore_baseline(&self, stored: Option<&Baseline>) {
        if let Some(stored) = stored.filter(|stored| stored.template != self.template)
            && let Err(error) = replace_state(&self.baseline_file(), &stored.signals)
        {
            tracing::warn!("this pod will not be compared with the previous one: {error}");
        }
    }

    fn compare(&mut self, inputs: &Inputs, report: &mut Report, now: Instant) {
        let signals = collect_signals(inputs, &report.conditions, &report.uplinks);
        if !self.is_ready() {
            if let Some(cause) = self.find_obstacle(&signals, report, now) {
                return self.health.set_not_ready(COMPONENT, &cause);
            }
            if let Err(error) = write_uid(&self.state_dir.file(READY_FILE), Some(&self.pod)) {
                tracing::warn!("a restart of the agent will make the pod unready: {error}");
            }
            self.health.set_ready(COMPONENT);
        }

        // Without the database, `ovn-controller` keeps what it had.
        let mut failures = daemon_failures(report);
        let is_running = failures.all(|(reason, _)| reason == NodeReason::NotConnected);
        let is_restarting = inputs.snapshot.controller_restart.is_some();
        if is_running && !is_restarting && signals.has_datapaths.is_some() {
            self.write_baseline(Signals {
                is_connected: true,
                ..signals
            });
        }
    }

    /// Returns why the pod cannot become ready now.
    fn find_obstacle(
        &mut self,
        signals: &Signals,
        report: &mut Report,
        now: Instant,
    ) -> Option<String> {
        let complete_since = self.complete_since.take().unwrap_or(now);
        if let Some((_, message)) = daemon_failures(report).next() {
            return Some(message.to_owned());
        }
        // The conditions show missing flows only for daemons that `hook start` has started.
        if signals.has_datapaths.is_none() {
            return Some("ovn-controller has not installed its flows".to_owned());
        }

        let baseline = self.read_baseline()?;
        let losses = find_losses(&baseline, signals);
        if !losses.is_empty() {
            return Some(self.report_losses(&losses, report));
        }

        self.complete_since = Some(complete_since);
        let is_verifying = baseline.tunnel_settings != signals.tunnel_settings
            && now < complete_since + VERIFICATION_PERIOD.get();
        is_verifying.then(|| "waiting for the other nodes to react to the new settings".to_owned())
    }

    /// Fails `ControllerReady`, which also keeps gateway ports away. Returns the message.
    fn report_losses(&self, losses: &[String], report: &mut Report) -> String {
        let message = format!(
            "since the last pod that was ready, {}: undo the change or, to accept it, delete {} \
             on the node",
            losses.join("; "),
            self.baseline_file().display()
        );
        let mut conditions = report.conditions.iter_mut();
        if let Some(condition) = conditions.find(|c| c.type_ == CONTROLLER_READY) {
            let result = CheckResult::new(false, NodeReason::Regression, &message);
            *condition = result.into_condition(CONTROLLER_READY);
        }
        message
    }

    fn baseline_file(&self) -> PathBuf {
        self.state_dir.file(BASELINE_FILE)
    }

    /// Reads the file each time, because the user may have deleted it.
    fn read_baseline(&self) -> Option<Signals> {
        serde_json::from_str(&read_state(&self.baseline_file()).ok()?).ok()
    }

    fn write_baseline(&mut self, mut signals: Signals) {
        if let Some(written) = &self.written {
            signals.keep_listed_networks(written);
        }
        if self.written.as_ref() == Some(&signals) {
            return;
        }
        let text = serde_json::json!(signals).to_string();
        if let Err(error) = replace_state(&self.baseline_file(), &text) {
            tracing::warn!("the next pod will be compared with an older state: {error}");
        }
        self.written = Some(signals);
    }
}

/// Returns the reason and the message of each daemon that does not work. A broken interface counts
/// only if it is new, which the baseline shows.
fn daemon_failures(report: &Report) -> impl Iterator<Item = (NodeReason, &str)> {
    let conditions = report.conditions.iter();
    conditions
        .filter(|c| !c.status && [OVS_READY, CONTROLLER_READY].contains(&c.type_))
        .filter(|c| c.reason != NodeReason::InterfaceError)
        .map(|c| (c.reason, c.message.as_str()))
}

/// Describes what worked in `baseline` and does not now, unless it has left with its users.
///
/// Those may have left long before the baseline was written, because `ovn-controller` keeps their
/// datapaths and patch ports until it recomputes.
fn find_losses(baseline: &Signals, current: &Signals) -> Vec<String> {
    let mut symptoms = baseline.find_losses(current);
    symptoms.retain(|symptom| {
        // Any template may break the flows or the tunnels. A lost mapping is another symptom.
        let may_have_caused = symptom.kind != SymptomKind::PatchPortLost;
        !current.is_explained_by_lost_users(symptom.kind, may_have_caused)
    });
    symptoms
        .into_iter()
        .map(|symptom| symptom.message)
        .collect()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::agent::baseline::signals::Network;

    type Change = fn(&mut Signals);

    /// A gateway with two workloads.
    fn working() -> Signals {
        let network = Network {
            bridge: "br-ex".into(),
            has_patch_port: true,
            has_uplink: true,
            ..Network::default()
        };
        Signals {
            is_ovs_running: true,
            is_controller_running: true,
            is_connected: true,
            has_gateway_rows: true,
            has_datapaths: Some(true),
            listed_networks: [("physnet1".into(), "br-ex".into())].into(),
            networks: [("physnet1".into(), network)].into(),
            has_bfd_peers: true,
            has_bfd_session: true,
            workloads: [("vm1".into(), true), ("vm2".into(), true)].into(),
            ..Signals::default()
        }
    }

    fn network(node: &mut Signals) -> &mut Network {
        node.networks.values_mut().next().unwrap()
    }

    const RENAME: Change = |node| {
        let (_, network) = node.networks.pop_first().unwrap();
        node.networks.insert("physnet".into(), network);
    };
    const UNMAP: Change = |node| node.networks.clear();
    const UNLIST: Change = |node| node.listed_networks.clear();
    const LIST_NEW_NAME: Change =
        |node| node.listed_networks = [("physnet".into(), "br-ex".into())].into();
    const OTHER_BRIDGE: Change = |node| network(node).bridge = "br-two".into();
    const LIST_OTHER_BRIDGE: Change =
        |node| node.listed_networks = [("physnet1".into(), "br-two".into())].into();
    const NO_UPLINK: Change = |node| network(node).has_uplink = false;
    const NO_PATCH_PORT: Change = |node| network(node).has_patch_port = false;
    const NO_DATAPATHS: Change = |node| node.has_datapaths = Some(false);
    const NO_SESSION: Change = |node| node.has_bfd_session = false;
    const NO_PEERS: Change = |node| node.has_bfd_peers = false;
    const NEW_ENCAP: Change = |node| node.tunnel_settings = [("a".into(), "b".into())].into();
    const UNBOUND: Change = |node| _ = node.workloads.insert("vm1".into(), false);
    const ONE_LEAVES: Change = |node| _ = node.workloads.remove("vm2");
    const ALL_LEAVE: Change = |node| node.workloads.clear();
    const ONE_FAILS: Change = |node| {
        let (port, _) = node.workloads.pop_first().unwrap();
        node.failed_workloads.insert(port);
    };
    const NO_ROWS: Change = |node| node.has_gateway_rows = false;

    fn changed(changes: &[Change]) -> Signals {
        let mut signals = working();
        changes.iter().for_each(|change| change(&mut signals));
        signals
    }

    #[rstest]
    #[case::mistyped_network(&[RENAME], "physnet1:br-ex is no longer in ovn-bridge-mappings")]
    #[case::same_typo_in_the_list(&[LIST_NEW_NAME, RENAME], "physnet1:br-ex is no longer")]
    #[case::mistyped_bridge(&[OTHER_BRIDGE], "physnet1:br-ex is no longer")]
    #[case::missing_mapping(&[UNMAP], "physnet1:br-ex is no longer")]
    #[case::mistyped_uplink(&[NO_UPLINK], "physnet1 lost its uplink")]
    #[case::empty_database(&[NO_DATAPATHS], "no logical switch or router")]
    #[case::empty_database_on_a_gateway(&[ALL_LEAVE, NO_DATAPATHS], "no logical switch")]
    #[case::other_database(&[UNBOUND], "such as vm1")]
    #[case::no_host_network(&[ONE_FAILS, ONE_FAILS], "devices of all workloads, such as vm1")]
    #[case::wrong_tunnel_address(&[NO_SESSION], "no BFD session")]
    #[case::wrong_tunnel_type(&[NEW_ENCAP, NO_PEERS, NO_SESSION], "no BFD session")]
    #[case::workload_leaves_a_broken_node(&[NO_SESSION, ONE_LEAVES], "no BFD session")]
    fn names_what_is_lost(#[case] changes: &[Change], #[case] expected: &str) {
        let losses = find_losses(&working(), &changed(changes)).join("; ");
        assert!(losses.contains(expected), "{losses}");
    }

    #[rstest]
    #[case::nothing(&[])]
    #[case::workload_has_left(&[ONE_LEAVES, NO_PATCH_PORT])]
    #[case::last_workload_has_stopped(&[ONE_LEAVES, ONE_FAILS])]
    #[case::network_is_removed(&[UNLIST, UNMAP])]
    #[case::bridge_is_replaced(&[LIST_OTHER_BRIDGE, OTHER_BRIDGE])]
    #[case::gateway_is_drained(&[NO_ROWS, NO_PATCH_PORT, NO_PEERS, NO_SESSION])]
    #[case::node_is_unused(&[NO_ROWS, ALL_LEAVE, NO_DATAPATHS, NO_PATCH_PORT])]
    #[case::peers_are_drained(&[NO_PEERS, NO_SESSION])]
    #[case::new_settings_work(&[NEW_ENCAP])]
    fn deliberate_change_is_no_loss(#[case] changes: &[Change]) {
        assert_eq!(find_losses(&working(), &changed(changes)), [""; 0]);
    }

    #[rstest]
    #[case::last_on_its_network(&[ONE_LEAVES], NO_PATCH_PORT)]
    #[case::node_is_evacuated(&[NO_ROWS, ALL_LEAVE], NO_DATAPATHS)]
    fn remains_of_a_workload_are_no_loss(#[case] departure: &[Change], #[case] cleanup: Change) {
        let baseline = changed(departure);
        let mut current = baseline.clone();
        cleanup(&mut current);
        assert_eq!(find_losses(&baseline, &current), [""; 0]);
    }

    #[test]
    fn used_network_may_go_only_if_it_was_removed_from_the_list() {
        let removed = changed(&[UNLIST, UNMAP]);
        let mut baseline = changed(&[UNLIST]);
        assert_eq!(find_losses(&baseline, &removed).len(), 1);

        baseline.keep_listed_networks(&working());
        assert_eq!(find_losses(&baseline, &removed), [""; 0]);
    }

    #[test]
    fn network_may_be_renamed_once_ovn_has_stopped_using_the_old_name() {
        let renamed = changed(&[LIST_NEW_NAME, RENAME]);
        assert_eq!(find_losses(&changed(&[NO_PATCH_PORT]), &renamed), [""; 0]);
    }

    #[test]
    fn old_name_may_go_once_both_names_were_mapped() {
        let renamed = changed(&[LIST_NEW_NAME, RENAME]);
        let mut baseline = working();
        baseline.networks.extend(renamed.networks.clone());
        assert_eq!(find_losses(&baseline, &renamed), [""; 0]);
    }

    #[test]
    fn old_fault_is_no_loss() {
        let broken = changed(&[NO_UPLINK, NO_SESSION, UNBOUND]);
        assert_eq!(find_losses(&broken, &broken), [""; 0]);
    }

    #[test]
    fn reads_the_baseline_of_each_release() {
        for stored in test_support::releases::stored(&format!("run/{BASELINE_FILE}")) {
            let state_dir = StateDir::new(stored.path.parent().unwrap());
            let pod = stored.sibling(READY_FILE).text().trim().parse().unwrap();
            let readiness = Readiness::new(&state_dir, &pod, String::new(), &Health::default());

            assert!(readiness.is_ready());
            let baseline = serde_json::json!(readiness.read_baseline());
            stored.assert_whole("Run directory", &stored.json(), &baseline, &[]);
        }
    }
}
