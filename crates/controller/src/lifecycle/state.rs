//! The in-memory state of the node reconciler. A new leader starts without it.

use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::{NodePhase, OVNChassisNode};
use ovn_chassis_ovn::OvnError;

use super::row_backoff::RowBackoff;
use crate::gateway::placement::PlacementState;
use crate::gateway::plan::hosted::HostedPorts;

/// What the reconciler keeps for one node between reconciles.
#[derive(Default)]
pub struct NodeState {
    pub phase: PhaseState,
    pub placement: PlacementState,
    pub row_backoff: RowBackoff,
    /// When the current drain started.
    pub drain_started_at: Option<Instant>,
    pub hosted_ports: HostedPorts,
    /// When `status.lifecycle.gatewayPorts` was last computed.
    pub ports_refreshed_at: Option<Instant>,
    /// When the node was first found to be orphaned.
    pub orphaned_at: Option<Instant>,
    /// When an update of the hostname in the Southbound database was last attempted.
    pub hostname_updated_at: Option<Instant>,
}

/// The part of [`NodeState`] that is reset when the phase changes.
#[derive(Default)]
pub struct PhaseState {
    /// The phase that this state belongs to, and its start on the monotonic clock.
    started: Option<(NodePhase, Instant)>,
    /// Whether the node was blocked in the previous reconcile.
    was_blocked: bool,
    /// If set, the timeout of the phase counts from here instead of from its start.
    pub timeout_restarted_at: Option<Instant>,
    /// Why the last transaction failed.
    pub last_error: Option<OvnError>,
    /// See [`super::phase::Facts::is_confirmed`].
    pub is_confirmed: bool,
}

impl PhaseState {
    /// Resets this state if the node has entered another phase, and returns the age of the phase.
    pub fn sync(&mut self, chassis_node: &OVNChassisNode, now: Timestamp) -> Duration {
        if let Some((phase, started_at)) = self.started
            && phase == chassis_node.phase()
        {
            return started_at.elapsed();
        }

        // A transition time in the future counts as now.
        let transition_time = chassis_node.lifecycle().last_transition_time.as_ref();
        let transition_time = transition_time.map_or(now, |time| time.0);
        let age = now
            .duration_since(transition_time)
            .try_into()
            .unwrap_or_default();
        let started_at = Instant::now().checked_sub(age).unwrap_or_else(Instant::now);

        *self = Self {
            started: Some((chassis_node.phase(), started_at)),
            ..Self::default()
        };
        age
    }

    /// Restarts the timeout of the phase at the time of the latest progress, if there was any.
    pub fn record_progress(&mut self, time: Option<Instant>) {
        self.timeout_restarted_at = self.timeout_restarted_at.max(time);
    }

    /// Restarts the timeout of the phase while the node is blocked, and once more afterwards,
    /// because the time since the last blocked reconcile does not count either.
    pub fn set_blocked(&mut self, is_blocked: bool) {
        if self.was_blocked || is_blocked {
            self.timeout_restarted_at = Some(Instant::now());
        }
        self.was_blocked = is_blocked;
    }
}
