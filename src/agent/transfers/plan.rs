//! Translates between OVN's routers and the zones of a transfer. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use ovn_chassis_api::{
    ConnectionTransfer, TransferAction, TransferCheck, TransferProblem, TransferResult,
};
use ovn_chassis_conntrack::{Counts, Limits, PullError, Transfer, Zones};
use ovn_chassis_ovsdb::Replica;

use crate::ovs::datapath::integration_bridge;

/// A router has one zone for SNAT, and one for DNAT and load balancers.
const ZONE_SUFFIXES: [&str; 2] = ["_snat", "_dnat"];

/// Returns the zones that `ovn-controller` has allocated, or `None` if the integration bridge does
/// not use the kernel datapath. See `external_ids:ct-zone-*` in ovn-controller(8).
pub fn parse_zones(replica: &Replica) -> Option<Zones> {
    let name = integration_bridge(replica.table("Open_vSwitch").values().next()?);
    let mut bridges = replica.table("Bridge").values();
    let bridge = bridges.find(|row| row.text("name").ok() == Some(name))?;
    if !matches!(bridge.text("datapath_type").ok()?, "" | "system") {
        return None;
    }

    let entries = bridge.text_map("external_ids").ok()?.into_iter();
    let zones = entries
        .filter_map(|(key, value)| Some((key.strip_prefix("ct-zone-")?, value.parse().ok()?)));
    Some(zones.collect())
}

fn list_zones(routers: &[String]) -> impl Iterator<Item = String> {
    let routers = routers.iter();
    routers.flat_map(|router| ZONE_SUFFIXES.map(|suffix| format!("{router}{suffix}")))
}

/// Returns the zones that may have connections of the routers. If one has no zone under its name,
/// as before OVN 23.06.1, that is the zone of any router.
pub fn select_zones(zones: &Zones, routers: &[String]) -> BTreeSet<u16> {
    let named: Option<_> = list_zones(routers)
        .map(|name| zones.number(&name))
        .collect();
    named.unwrap_or_else(|| {
        let is_of_router = |name: &str| ZONE_SUFFIXES.iter().any(|end| name.ends_with(end));
        let of_routers = zones.iter().filter(|(name, _)| is_of_router(name));
        of_routers.map(|(_, number)| number).collect()
    })
}

pub fn parse_check(assigned: &TransferCheck) -> Option<Transfer> {
    Some(Transfer {
        id: assigned.id.clone(),
        address: assigned.address.parse().ok()?,
        fingerprint: assigned.fingerprint.clone(),
        zones: BTreeSet::new(),
        // Longer than the wait for the connection, so that a firewall is reported as `Unreachable`.
        timeout: 2 * Limits::default().connect_timeout,
        is_final: false,
    })
}

pub fn parse_transfer(assigned: &ConnectionTransfer) -> Option<Transfer> {
    Some(Transfer {
        id: assigned.id.clone(),
        address: assigned.address.parse().ok()?,
        fingerprint: assigned.fingerprint.clone(),
        zones: list_zones(&assigned.routers).collect(),
        timeout: Duration::from_secs(assigned.timeout_seconds.try_into().ok()?),
        is_final: assigned.action == TransferAction::SendAndDelete,
    })
}

pub fn build_result(id: String, counts: Counts, error: Option<&PullError>) -> TransferResult {
    let problem = match error {
        Some(PullError::Unreachable(_)) => Some(TransferProblem::Unreachable),
        Some(PullError::TimedOut) => Some(TransferProblem::TimedOut),
        Some(PullError::Interrupted(_) | PullError::InvalidEntry) => {
            Some(TransferProblem::Interrupted)
        }
        Some(PullError::SourceUnavailable | PullError::Table(_)) => {
            Some(TransferProblem::ConntrackUnavailable)
        }
        Some(PullError::TableFull) => Some(TransferProblem::TableFull),
        _ if counts.without_room > 0 => Some(TransferProblem::TableFull),
        Some(PullError::SourceLacksZones) => Some(TransferProblem::ZoneMissing),
        None if counts.without_zone > 0 => Some(TransferProblem::ZoneMissing),
        None if counts.conflicting > 0 => Some(TransferProblem::Conflict),
        None if counts.unsupported > 0 => Some(TransferProblem::UnsupportedProtocol),
        None => None,
    };
    let is_complete = matches!(error, None | Some(PullError::SourceLacksZones));
    let limit = |count: u32| count.try_into().unwrap_or(i32::MAX);
    TransferResult {
        id,
        transferred: limit(counts.copied + counts.present),
        missed: is_complete.then(|| limit(counts.missed())),
        problem,
    }
}
