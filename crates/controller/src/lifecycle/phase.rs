//! The state machine of one node: its phases and the transitions between them. Pure.
//!
//! The phase is stored in `OVNChassisNode.status.lifecycle.phase`. A new leader resumes from three
//! records: `status.lifecycle`, which also has the state of the current move; the lowered and the
//! original priorities in the Northbound rows; and a failed Job, which stops the drain until the
//! user deletes it. [`next`] is a pure function of the stored phase and the observed [`Facts`]. All
//! [`Work`] is idempotent.
//!
//! ```text
//! A new node         Pending ► Active
//! Park and return    Active ► MovingTraffic ► Parked ► Returning ► Active
//! Gateway drain      Active ► MovingTraffic ► ClearingFlag ► RemovingRows ► Evacuated
//! The node leaves    Active or Evacuated ► Stopping ► Deregistering ► Gone
//! ```
//!
//! A former gateway that remains a chassis stays in `Evacuated`. If the gateway label returns
//! before `Stopping`, the node goes to `Parked`. If the chassis label returns in `Stopping` or
//! `Deregistering`, it goes to `Pending`.
//!
//! Decisions that involve several nodes are made earlier, when the chassis reconciler writes
//! `spec.role`: whether the last gateway may be drained, and which nodes may leave.

use ovn_chassis_api::{NodePhase as Phase, Role};

use crate::gateway::moves::ports::PortStatus;
use crate::gateway::placement::Placement;

/// The Northbound rows (`Gateway_Chassis`, `HA_Chassis`) that refer to a chassis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GatewayRows {
    /// The Northbound database cannot be read.
    #[default]
    Unknown,
    /// No row refers to the chassis.
    Absent,
    /// At least one row refers to the chassis.
    Present,
    /// Another client keeps recreating the rows, and their removal is backing off. They are
    /// reported, but do not block the node.
    BackingOff,
}

/// The observed state of one node. `None` means "cannot be read now", never "absent".
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// `spec.role`: the role that the labels request, as far as [`super::roles`] allows.
    pub role: Role,
    /// The node must not host gateway traffic for now: see [`crate::gateway::parking`].
    pub must_park: bool,
    /// The node has to be evacuated before it can do without the gateway role. Its spec has the
    /// gateway flag, the OVNChassis status lists it as a gateway, or it leaves and was a gateway
    /// before this controller adopted it.
    pub needs_evacuation: bool,
    /// The agent has applied the settings of this phase (see [`wants_gateway_flag`]).
    pub is_applied: bool,
    /// The node leaves and is no longer waited for: its Node is deleted, or its agent does not
    /// respond in `ClearingFlag`.
    pub is_lost: bool,
    /// The OVNChassis status reflects the current state of the node.
    pub is_status_current: bool,
    /// The OVNChassis status (still) reports the node as evacuated.
    pub is_reported_evacuated: bool,
    /// The Jobs do not show the phase yet, or the Node still has the owner label or `force-drain`
    /// after its drain. Jobs that the API server has rejected are not waited for.
    pub awaits_reporter: bool,
    /// The number of pods of the daemons and the agent that are still on the node.
    /// `None` while that is unknown.
    pub pods: Option<usize>,
    /// The Northbound rows that make the chassis a gateway.
    pub gateway_rows: GatewayRows,
    /// A transaction in this phase has confirmed that no row is left: in the Southbound database
    /// in `Deregistering`, otherwise in the Northbound. The monitored tables may be slightly stale.
    pub is_confirmed: bool,
    /// Some Northbound rows of the chassis have a lower priority than before its traffic was moved.
    pub is_lowered: Option<bool>,
    /// Some priority changes are due.
    pub has_priority_changes: bool,
    /// The progress of the gateway ports that have to move.
    pub ports: PortStatus,
    /// The number of Southbound rows (`Chassis`, `Chassis_Private`) of the chassis. A node without
    /// a system-id has none.
    pub registration_rows: Option<usize>,
}

impl Facts {
    /// Sets the facts that follow from the placement of the node's gateway ports.
    pub fn add_placement(&mut self, placement: &Placement) {
        self.must_park = placement.status.parking.is_some();
        self.has_priority_changes = placement.port_move.transaction().is_some();
        self.ports = placement.port_move.progress.status;
    }
}

/// A change to the OVN databases. Each is one guarded transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Lower or restore the gateway priorities that are due.
    ChangePriorities,
    /// Remove the gateway rows of the chassis from the Northbound database.
    RemoveGatewayRows,
    /// Delete the chassis from the Southbound database.
    DeleteRegistration,
}

/// The next step for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Store this phase and reconcile again.
    Enter(Phase),
    /// Run this transaction and reconcile again.
    Do(Work),
    /// Do nothing until something changes. The text completes "waiting for …".
    Wait(&'static str),
}

/// Decides the next step for a node.
pub fn next(phase: Phase, facts: &Facts) -> Next {
    use GatewayRows::{Absent, BackingOff, Present};
    use Next::{Do, Enter, Wait};
    use Phase::*;

    const NORTHBOUND: Next = Wait("the Northbound database");
    const SOUTHBOUND: Next = Wait("the Southbound database");
    const OTHER_GATEWAYS: Next = Wait("other gateways to take over the node's ports");

    let leaves = facts.role == Role::None;
    let stays_gateway = facts.role == Role::Gateway;
    let keeps_rows = facts.role.keeps_rows(facts.needs_evacuation);
    let keeps_traffic = keeps_rows && !facts.must_park;

    match phase {
        Pending | Active if facts.needs_evacuation && !keeps_traffic => Enter(MovingTraffic),
        Pending | Active if facts.must_park && facts.gateway_rows == Present => {
            Enter(MovingTraffic)
        }
        Pending | Active if leaves => match facts.gateway_rows {
            Present => Enter(MovingTraffic),
            GatewayRows::Unknown => Enter(RemovingRows),
            Absent | BackingOff => Enter(Stopping),
        },
        // The node's previous owner did not restore its priority, or a backup of the Northbound
        // database has brought a lowered one back.
        Pending | Active if facts.is_lowered == Some(true) => Enter(Parked),
        Pending if facts.is_applied => Enter(Active),
        Pending => Wait("the node's agent"),
        Active => Wait("a change"),

        MovingTraffic if keeps_traffic => Enter(Parked),
        Parked if !keeps_rows => Enter(MovingTraffic),
        Returning if !keeps_traffic => Enter(MovingTraffic),
        MovingTraffic | Parked | Returning if facts.has_priority_changes => {
            Do(Work::ChangePriorities)
        }
        MovingTraffic => match facts.ports {
            PortStatus::Vacated if keeps_rows => Enter(Parked),
            PortStatus::Vacated => Enter(ClearingFlag),
            _ if facts.is_lost => Enter(ClearingFlag),
            PortStatus::Unknown => SOUTHBOUND,
            _ => OTHER_GATEWAYS,
        },

        Parked if facts.must_park => Wait("the reason for parking to end"),
        Parked => match facts.is_lowered {
            Some(false) => Enter(Active),
            Some(true) => Enter(Returning),
            None => NORTHBOUND,
        },
        Returning => match facts.ports {
            PortStatus::Returned => Enter(Active),
            PortStatus::Unknown => SOUTHBOUND,
            _ => Wait("the node's ports to return"),
        },

        ClearingFlag | RemovingRows if stays_gateway => Enter(Parked),
        // A client must find the Jobs of each of these phases. The ports have left for good, so no
        // traffic waits for that.
        ClearingFlag | RemovingRows | Evacuated | Stopping | Deregistering
            if facts.awaits_reporter =>
        {
            Wait("the Jobs and the Node to be updated")
        }

        ClearingFlag if facts.is_applied || facts.is_lost => Enter(RemovingRows),
        ClearingFlag => Wait("the node's agent to remove enable-chassis-as-gw"),

        RemovingRows => match facts.gateway_rows {
            GatewayRows::Unknown => NORTHBOUND,
            Present => Do(Work::RemoveGatewayRows),
            _ if !facts.is_confirmed => Do(Work::RemoveGatewayRows),
            // The status must show `gateway: true` first, so that a single write clears it and
            // sets `gatewayEvacuated`.
            _ if !facts.is_status_current => Wait("the status to show the gateway role"),
            _ if facts.ports == PortStatus::Vacated || facts.is_lost => Enter(Evacuated),
            Absent | BackingOff => OTHER_GATEWAYS,
        },

        Evacuated if stays_gateway => Enter(Parked),
        // A client that waits for the drain must see its result before the node disappears.
        Evacuated if leaves && facts.is_status_current => Enter(Stopping),
        // Another Northbound client has recreated the rows.
        Evacuated if facts.gateway_rows == Present => Do(Work::RemoveGatewayRows),
        Evacuated => Wait("a change"),

        Stopping | Deregistering if !leaves => Enter(Pending),
        Stopping if facts.pods != Some(0) => Wait("the node's pods to terminate"),
        Stopping if !facts.is_status_current => Wait("the status to show that the node leaves"),
        Stopping => Enter(Deregistering),

        Deregistering if facts.pods != Some(0) => Enter(Stopping),
        Deregistering => match (facts.gateway_rows, facts.registration_rows) {
            (GatewayRows::Unknown, _) => NORTHBOUND,
            (Present, _) => Do(Work::RemoveGatewayRows),
            (Absent | BackingOff, Some(0)) if facts.is_confirmed => Enter(Gone),
            (Absent | BackingOff, Some(_)) => Do(Work::DeleteRegistration),
            (Absent | BackingOff, None) => SOUTHBOUND,
        },

        Gone => Wait("the node to be removed from the status"),
    }
}

/// Returns whether the node's settings announce it as a gateway (`enable-chassis-as-gw`).
///
/// The reconciler writes the settings before it calls [`next`]. From `Stopping` on it writes none.
pub fn wants_gateway_flag(phase: Phase, facts: &Facts) -> bool {
    // Only `ClearingFlag` removes the flag. It is set again only after the status has cleared
    // `gatewayEvacuated`, and the `apply` Job shows the promotion.
    let becomes_gateway =
        facts.role == Role::Gateway && !facts.is_reported_evacuated && !facts.awaits_reporter;
    !phase.forbids_gateway_flag() && (facts.needs_evacuation || becomes_gateway)
}

#[cfg(test)]
mod tests;
