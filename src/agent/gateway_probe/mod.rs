//! Probes `spec.bridgeMappings[].probe` on the uplinks of a gateway.
//!
//! The frames bypass Open vSwitch, so standby gateways and restarting ones can probe too. They have
//! a MAC address of their own, so that no entry in the table of a switch moves.

mod frames;
pub mod history;
pub mod plan;
mod socket;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::sync::watch;

pub use frames::Mac;
use frames::{Request, parse_answer};
use history::{GatewayProbeResult, GatewayProbeResults, ProbeHistory, Target};
use socket::PacketSocket;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Probes the `targets`. Receivers of `publish` are woken only if a state or an error has changed.
pub async fn probe_networks(
    mut targets: watch::Receiver<Vec<Target>>,
    publish: &watch::Sender<GatewayProbeResults>,
) -> Infallible {
    let mut probers: BTreeMap<Target, Prober> = BTreeMap::new();
    loop {
        let wanted = targets.borrow_and_update().clone();
        probers.retain(|target, _| wanted.contains(target));

        let mut results = GatewayProbeResults::new();
        for target in wanted {
            let result = probers.entry(target.clone()).or_default().run(&target);
            results.insert(target, result);
        }
        publish.send_if_modified(|current| {
            let has_changed = !summarize(current).eq(summarize(&results));
            *current = results;
            has_changed
        });

        if probers.is_empty() {
            // The sender outlives this loop, so `changed` cannot fail.
            let _ = targets.changed().await;
        } else {
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
}

fn summarize(results: &GatewayProbeResults) -> impl Iterator<Item = impl PartialEq> {
    let results = results.iter();
    results.map(|(target, result)| (target.clone(), result.state, result.error.clone()))
}

/// The probe of one target.
#[derive(Default)]
struct Prober {
    /// By the name of the interface.
    sockets: BTreeMap<String, PacketSocket>,
    history: ProbeHistory,
    /// When the latest requests were sent, if any could be.
    sent_at: Option<Instant>,
}

impl Prober {
    /// Collects the answers to the previous requests, and sends the next ones.
    fn run(&mut self, target: &Target) -> GatewayProbeResult {
        let Ok(address) = target.probe.address.parse() else {
            let error = format!("{} is not an IP address", target.probe.address);
            return self.history.result(Some(error));
        };

        // All sockets are read, or their frames would count as answers to a later request.
        let frames = Vec::from_iter(self.sockets.values().flat_map(PacketSocket::receive));
        let sender = frames.iter().find_map(|frame| parse_answer(frame, address));
        if let Some(sent_at) = self.sent_at.take() {
            self.history.record(sent_at, sender.is_some());
        }

        let mut errors = Vec::new();
        for (position, interface) in target.interfaces.iter().enumerate() {
            // While the target answers, no other device gets the requests.
            let request = request(target, address, position, sender);
            match self.send(interface, request) {
                Ok(()) => self.sent_at = Some(Instant::now()),
                Err(error) => errors.push(format!("{interface}: {error}")),
            }
        }
        if self.sent_at.is_some() {
            return self.history.result(None);
        }
        self.history = ProbeHistory::default();
        self.history.result(Some(errors.join(", ")))
    }

    fn send(&mut self, interface: &str, request: Request) -> std::io::Result<()> {
        let socket = match self.sockets.remove(interface) {
            Some(socket) => socket,
            None => PacketSocket::open(interface, request.source)?,
        };
        let result = socket.send(&request.to_frame());
        // A device that was recreated needs a new socket. Closing one is slow, so it is kept
        // through other errors, like those of a bond member that is down.
        let errno = result.as_ref().err().and_then(|e| e.raw_os_error());
        if errno != Some(nix::libc::ENXIO) {
            self.sockets.insert(interface.to_owned(), socket);
        }
        result
    }
}

/// Each member of an Open vSwitch bond has a different last byte in its source address.
fn request(target: &Target, address: IpAddr, position: usize, destination: Option<Mac>) -> Request {
    let [a, b, c, d] = target.mac_seed.to_be_bytes();
    Request {
        // A locally administered address. Its first byte differs from that of
        // `generateChassisMACs`.
        source: [0x0a, a, b, c, d, position as u8],
        destination,
        target: address,
        vlan_id: target.probe.vlan_id.and_then(|id| id.try_into().ok()),
    }
}
