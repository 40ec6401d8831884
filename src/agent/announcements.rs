//! Sends `status.lifecycle.announcements`: a RARP frame for each router that has moved to this
//! gateway, from which the physical switches learn where its MAC address is.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use anyhow::{anyhow, ensure};
use futures::future::join_all;
use ovn_chassis_api::{ANNOUNCEMENT_LIFETIME, Announcement, OVNChassisNode};
use ovn_chassis_ovsdb::{Operation, Outcome, Replica, View};
use ovn_chassis_runtime::k8s::{Cache, ObjectKey};
use ovn_chassis_runtime::ops::format_error_chain;
use tokio::sync::watch;
use tokio::time::Instant;

use super::gateway_probe::Mac;
use crate::ovs::appctl::transact;
use crate::ovs::datapath::integration_bridge;
use crate::ovs::openflow::{Switch, fetch_bridges};
use crate::ovs::rundir::RunDirs;

/// A larger burst can overflow the socket of the userspace datapath.
const MAX_BURST: usize = 50;

const BROADCAST: Mac = [0xff; 6];
const ETHERTYPE_VLAN: [u8; 2] = [0x81, 0x00];
const ETHERTYPE_RARP: [u8; 2] = [0x80, 0x35];
/// Ethernet, IPv4, the lengths of their addresses, and "request reverse" (RFC 903).
const RARP_HEADER: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 3];
const MIN_FRAME_BYTES: usize = 60;

/// Sends each announcement once, when it is added to the list.
pub async fn announce_arrivals(
    dirs: &RunDirs,
    key: &ObjectKey,
    cache: &Cache<OVNChassisNode>,
    mut changed: watch::Receiver<()>,
    view: View,
) -> Infallible {
    let mut known: Option<BTreeSet<Announcement>> = None;
    loop {
        changed.mark_unchanged();
        if let Some(node) = cache.get(key) {
            let listed = &node.lifecycle().placement.announcements;
            // Skip the first list. A controller that has stopped may have left it behind, and the
            // ports may have moved elsewhere since.
            if let Some(previous) = known.replace(listed.iter().cloned().collect()) {
                let added = Vec::from_iter(listed.iter().filter(|a| !previous.contains(a)));
                if let Err(error) = announce(dirs, &view, &added).await {
                    let error = format_error_chain(error.as_ref());
                    tracing::warn!("cannot announce MAC addresses: {error}");
                }
            }
        }
        // The sender outlives this loop, so `changed` cannot fail.
        let _ = changed.changed().await;
    }
}

/// Keeps the order of the list, which has the gateway ports first.
///
/// The frames enter the provider bridge through the patch port, like those of the router. The bridge
/// has learned these addresses on its uplink, and would otherwise drop the traffic that arrives.
async fn announce(
    dirs: &RunDirs,
    view: &View,
    announcements: &[&Announcement],
) -> anyhow::Result<()> {
    let Some(replica) = view.current().filter(|_| !announcements.is_empty()) else {
        return Ok(());
    };
    // One deadline for all networks: a late frame would draw the traffic of a port that has left.
    let deadline = Instant::now() + ANNOUNCEMENT_LIFETIME;
    let ports = find_patch_ports(&replica);
    let mut by_bridge: BTreeMap<_, Vec<Entry>> = BTreeMap::new();
    for announcement in announcements {
        if let Some(port) = ports.get(announcement.localnet_port.as_str())
            && let Some(frame) = build_frame(announcement)
        {
            let entries = by_bridge.entry(port.bridge).or_default();
            entries.push((port.name, frame));
        }
    }
    if by_bridge.is_empty() {
        return Ok(());
    }

    let numbers = &fetch_port_numbers(dirs).await?;
    let bridges = &fetch_bridges(dirs).await?;
    let sends = by_bridge.into_iter().map(|(name, entries)| async move {
        let count = entries.len();
        let result = match bridges.iter().find(|bridge| bridge.name == name) {
            Some(bridge) => send(&Switch::new(dirs, bridge, deadline), entries, numbers).await,
            None => Err(anyhow!("the bridge is gone")),
        };
        match result {
            Ok(()) => tracing::info!("announced {count} MAC addresses on {name}"),
            Err(error) => {
                let error = format_error_chain(error.as_ref());
                tracing::warn!("cannot announce all {count} MAC addresses on {name}: {error}");
            }
        }
    });
    join_all(sends).await;
    Ok(())
}

/// The name of the port through which a frame enters a provider bridge, and the frame.
type Entry<'a> = (&'a str, Vec<u8>);

/// The end of a patch from the integration bridge that is on a provider bridge.
struct PatchPort<'a> {
    bridge: &'a str,
    name: &'a str,
}

/// Returns the ports by their `external_ids:ovn-localnet-port`. See ovn-controller(8).
fn find_patch_ports(replica: &Replica) -> BTreeMap<&str, PatchPort<'_>> {
    let settings = replica.table("Open_vSwitch").values().next();
    let integration = settings.map(|row| integration_bridge(row));
    let bridges = replica.table("Bridge").values().filter_map(|row| {
        let name = row.text("name").ok()?;
        (Some(name) != integration).then_some((name, row.uuids("ports").ok()?))
    });
    let ports = bridges.flat_map(|(bridge, ids)| {
        ids.into_iter().filter_map(move |id| {
            let port = replica.row("Port", id)?;
            let owner = port.map_entry("external_ids", "ovn-localnet-port").ok()??;
            let name = port.text("name").ok()?;
            Some((owner, PatchPort { bridge, name }))
        })
    });
    ports.collect()
}

/// Returns the OpenFlow port numbers by the name of the interface.
async fn fetch_port_numbers(dirs: &RunDirs) -> anyhow::Result<BTreeMap<String, i64>> {
    let query = [Operation::select("Interface", vec![], &["name", "ofport"])];
    let outcomes = transact(&dirs.db_socket(), &query, ANNOUNCEMENT_LIFETIME).await?;
    let numbers = outcomes.iter().flat_map(Outcome::rows).filter_map(|row| {
        // An interface that the switch could not create has -1.
        let number = row.optional_integer("ofport").ok()?.filter(|n| *n > 0)?;
        Some((row.text("name").ok()?.to_owned(), number))
    });
    Ok(numbers.collect())
}

async fn send(
    switch: &Switch<'_>,
    entries: Vec<Entry<'_>>,
    numbers: &BTreeMap<String, i64>,
) -> anyhow::Result<()> {
    let count = entries.len();
    // A port without a number carries no traffic yet, and must not hold up the other networks.
    let frames: Vec<_> = entries
        .into_iter()
        .filter_map(|(port, frame)| Some((*numbers.get(port)?, frame)))
        .collect();
    for burst in frames.chunks(MAX_BURST) {
        switch.inject_frames(burst).await?;
    }
    let unsent = count - frames.len();
    ensure!(
        unsent == 0,
        "{unsent} of them are for a patch port without an OpenFlow port number"
    );
    Ok(())
}

/// Returns `None` if the address or the VLAN ID is invalid.
fn build_frame(announcement: &Announcement) -> Option<Vec<u8>> {
    let bytes = announcement.mac.split(':');
    let bytes: Result<Vec<_>, _> = bytes.map(|byte| u8::from_str_radix(byte, 16)).collect();
    let mac = Mac::try_from(bytes.ok()?).ok()?;

    let mut frame = [BROADCAST, mac].concat();
    if let Some(vlan) = announcement.vlan {
        let vlan = u16::try_from(vlan).ok().filter(|vlan| *vlan < 4096)?;
        frame.extend(ETHERTYPE_VLAN);
        frame.extend(vlan.to_be_bytes());
    }
    frame.extend(ETHERTYPE_RARP);
    frame.extend(RARP_HEADER);
    // The sender and the target are the same, and neither has an IP address.
    for _ in 0..2 {
        frame.extend(mac);
        frame.extend([0; 4]);
    }
    frame.resize(MIN_FRAME_BYTES, 0);
    Some(frame)
}
