//! What must hold in every history. No controller can know of a fault at once, so each invariant
//! allows for the time that a report takes.

use std::collections::BTreeMap;

use kube::ResourceExt;
use ovn_chassis_api::names::{PARK_ANNOTATION, PARK_FORCED};
use ovn_chassis_api::{NodePhase, ParkingCause, Role};
use ovn_chassis_ovn::northbound::priority::MIN_PRIORITY;

use super::database::{GATEWAYS, NETWORK, system_id};
use super::world::{Fault, MAX_LAG, Machine, World};
use crate::gateway::moves::transaction::Transaction;

/// How long a change may go unnoticed: two gateways answer their sync requests one after the other.
const REPORT_SECONDS: i64 = 2 * MAX_LAG + 2;
/// How long an unreachable agent goes unnoticed. A new leader starts counting again.
const UNREACHABLE_SECONDS: i64 = 70;
/// How long a port may be down although it has a working candidate. Each of its four other
/// candidates may be given 20 seconds to claim it.
const OUTAGE_SECONDS: i64 = 100;
/// How long restarts may delay a move in total.
const RESTART_WAIT_SECONDS: i64 = 90;

#[derive(Default)]
pub struct Monitor {
    /// The gateway that our latest change chose, by port.
    chosen: BTreeMap<usize, usize>,
    /// The gateway that each port of a batch has yet to reach, and when the batch was committed.
    in_transit: BTreeMap<usize, (usize, i64)>,
    /// Since when each port has been down although the controller could have moved it.
    down_since: BTreeMap<usize, i64>,
    /// For how many seconds of each gateway's current move some node could be taken for restarting.
    unsettled_seconds: [i64; GATEWAYS],
}

impl Monitor {
    /// Commits a transaction of the node `source`, and checks where it sends ports and when.
    pub fn commit(
        &mut self,
        world: &mut World,
        source: usize,
        transaction: &Transaction,
    ) -> Result<(), String> {
        let ports = 0..world.databases.ports.len();
        let before: Vec<_> = ports.clone().map(|port| world.choice(port)).collect();
        world.databases.commit(&transaction.steps);
        world.has_changed = true;

        let names = Vec::from_iter(transaction.ports());
        let kind = (transaction.direction, transaction.is_batch());
        world.log(format_args!("node {source} commits {kind:?} {names:?}"));
        if transaction.is_batch() {
            self.check_no_restart(world, source)?;
        }

        for port in ports {
            let Some(target) = world.choice(port).filter(|new| Some(*new) != before[port]) else {
                continue;
            };
            // The removal of a label is never undone, whatever becomes of the ports.
            match world.machines[source].chassis_node.keeps_rows() {
                true => self.chosen.insert(port, target),
                false => self.chosen.remove(&port),
            };
            self.in_transit.remove(&port);
            if transaction.is_batch() {
                self.in_transit.insert(port, (target, world.second));
            }
            let host = world.databases.ports[port].host;
            if let Some(host) = host.filter(|host| Some(*host) == before[port])
                && !is_forced_or_drained(&world.machines[source])
            {
                check_move(world, port, [host, target], transaction.is_batch())?;
                if host == source && !transaction.is_batch() && is_only_unreachable(world, host) {
                    return Err(format!(
                        "port {port} is taken from the unreachable node {host}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_no_restart(&self, world: &World, source: usize) -> Result<(), String> {
        if self.unsettled_seconds[source] >= RESTART_WAIT_SECONDS {
            return Ok(());
        }
        let index = world.machines.iter().position(|machine| {
            let since = machine.restarting_since;
            let is_reported = since.is_some_and(|since| world.second - since > MAX_LAG + 1);
            let is_assessable = machine.unreachable_at < world.second - UNREACHABLE_SECONDS
                && !machine.has(&[Fault::Hung, Fault::Paused, Fault::NoFlows])
                && machine.out_of_sync_at < world.second - REPORT_SECONDS
                && machine.changed_at <= since.unwrap_or(world.second - REPORT_SECONDS);
            (machine.is_replacing_pod() || is_reported) && is_assessable
        });
        match index {
            Some(index) => Err(format!("ports move while node {index} restarts")),
            None => Ok(()),
        }
    }

    /// Whether a port of a batch is on its way to a gateway that can take it.
    pub fn has_ports_in_transit(&self, world: &World) -> bool {
        self.in_transit.iter().any(|(port, (target, _))| {
            let has_arrived = world.databases.ports[*port].host == Some(*target);
            // The removal of a label ends a return at once.
            let target = &world.machines[*target];
            !has_arrived && is_working(target) && target.chassis_node.keeps_rows()
        })
    }

    /// Checks that each port with a working candidate is soon on a gateway that forwards.
    pub fn check_ports(&mut self, world: &World) -> Result<(), String> {
        let is_unsettled = |machine: &Machine| {
            machine.restarting_since.is_some()
                || machine.is_replacing_pod()
                || machine.has(&[Fault::Hung, Fault::Power, Fault::Unreachable])
                || world.second - machine.changed_at <= MAX_LAG
        };
        let has_restart = world.machines.iter().any(is_unsettled);
        for (seconds, machine) in self.unsettled_seconds.iter_mut().zip(&world.machines) {
            let node = &machine.chassis_node;
            let is_moving = node.lifecycle().placement.port_move.is_some()
                || matches!(
                    node.phase(),
                    NodePhase::MovingTraffic | NodePhase::Returning
                );
            match is_moving {
                true => *seconds += i64::from(has_restart),
                false => *seconds = 0,
            }
        }
        let ports = &world.databases.ports;
        self.in_transit.retain(|port, (target, second)| {
            ports[*port].host != Some(*target) && world.second <= *second + 1
        });

        for (number, port) in ports.iter().enumerate() {
            let is_available = port
                .host
                .is_some_and(|host| world.machines[host].forwards());
            let mut candidates = port.rows.iter().map(|(node, _)| &world.machines[*node]);
            if is_available || !candidates.any(is_working) || !self.is_our_fault(world, number) {
                self.down_since.remove(&number);
                continue;
            }
            let since = *self.down_since.entry(number).or_insert(world.second);
            if world.second - since > OUTAGE_SECONDS {
                return Err(format!("port {number} has been down since {since}"));
            }
        }
        Ok(())
    }

    /// Whether OVN wants a gateway for the port that reports its failure, or one that we chose
    /// and that has not claimed it.
    fn is_our_fault(&self, world: &World, port: usize) -> bool {
        let Some(choice) = world.choice(port) else {
            return false;
        };
        if is_tied_behind_dead_host(world, port, choice) {
            return false;
        }

        let machine = &world.machines[choice];
        let rows = world.databases.ports[port].rows.iter();
        let mut candidates = rows.map(|(node, _)| &world.machines[*node]);
        let has_drain = candidates.any(|machine| {
            machine.chassis_node.phase().is_giving_up_ports() && !machine.chassis_node.keeps_rows()
        });
        // A known limit: the move to a gateway that is parked afterwards is not always undone.
        let is_parked = machine.chassis_node.parking_cause().is_some();
        let is_chosen = self.chosen.get(&port) == Some(&choice) && !has_drain && !is_parked;
        let is_unclaimed = world.databases.ports[port].host != Some(choice);

        let is_router_down = world.second < world.router_up_at;
        let is_hidden = machine.has(&[Fault::Switch]) && is_router_down;

        (!machine.forwards() && machine.can_report() && !is_hidden) || (is_chosen && is_unclaimed)
    }
}

/// Whether the controller has had the time to learn that the node is in sync.
pub fn is_known_in_sync(world: &World, node: usize) -> bool {
    let machine = &world.machines[node];
    machine.is_in_sync()
        && machine.unreachable_at < world.second - UNREACHABLE_SECONDS
        && machine.changed_at < world.second - REPORT_SECONDS
}

/// A known limit: OVN chooses among parked gateways by name (`controller/ha-chassis.c`). If its
/// choice claims nothing, the port stays bound to a dead host, which looks like an unreachable one.
fn is_tied_behind_dead_host(world: &World, port: usize, choice: usize) -> bool {
    let port = &world.databases.ports[port];
    let host = port.host.map(|host| &world.machines[host]);
    let mut rows = port.rows.iter();
    host.is_some_and(|host| host.has(&[Fault::Power]))
        && rows.any(|(node, row)| *node == choice && row.priority == MIN_PRIORITY)
}

/// No action of ours takes a port from a node that forwards to one that does not.
fn check_move(world: &World, port: usize, ends: [usize; 2], is_batch: bool) -> Result<(), String> {
    let [host, target] = ends.map(|node| &world.machines[node]);
    let is_known = |machine: &Machine| {
        // Only a batch waits for both agents, and so notices at once if one has become unreachable.
        let is_stale = !is_batch && machine.unreachable_at >= world.second - REPORT_SECONDS;
        let placement = &machine.chassis_node.lifecycle().placement;
        let is_marked = placement.missed_heartbeat.is_some();
        // Only another gateway's answers reveal this fault.
        let is_hidden = machine.has(&[Fault::Switch]) && placement.probe_failures.is_empty();
        machine.changed_at < world.second - REPORT_SECONDS && (!is_stale || is_marked) && !is_hidden
    };
    if host.forwards() && !target.forwards() && is_known(host) && is_known(target) {
        return Err(format!("port {port} is taken to a failed node: {ends:?}"));
    }
    Ok(())
}

/// An unreachable agent alone must not start a move. A failed network in its last report still
/// counts.
fn is_only_unreachable(world: &World, node: usize) -> bool {
    let machine = &world.machines[node];
    let is_settled = machine.changed_at < world.second - UNREACHABLE_SECONDS;
    let is_parked = machine.chassis_node.parking_cause().is_some();
    let probe_failure = machine.chassis_node.probe_failure(NETWORK);
    machine.has(&[Fault::Unreachable])
        && machine.chassis_node.failed_networks().is_empty()
        && probe_failure.is_none()
        && machine.forwards()
        && machine.claims()
        && is_settled
        && is_parked
}

/// Checks that no node is parked for a failure that is not its own, such as that of the router.
pub fn check_failure_causes(world: &World) -> Result<(), String> {
    let index = world.machines.iter().position(|machine| {
        let is_stable = is_working(machine) && machine.changed_at < world.second - OUTAGE_SECONDS;
        let is_blamed = machine.chassis_node.parking_cause() == Some(ParkingCause::Failure);
        is_stable && is_blamed && !is_recovery_hidden(world, machine)
    });
    match index {
        Some(index) => Err(format!("node {index} works, but is parked for a failure")),
        None => Ok(()),
    }
}

/// Checks that no reboot or restart is reported as the failure of a tunnel.
pub fn check_tunnels(world: &World) -> Result<(), String> {
    for tunnel in &world.chassis.status_or_default().failed_tunnels {
        let is_real = world.machines.iter().any(|machine| {
            let is_end =
                [&tunnel.node, &tunnel.peer].contains(&&machine.chassis_node.spec.node_name);
            is_end && machine.cut_at >= world.second - UNREACHABLE_SECONDS
        });
        if !is_real {
            return Err(format!("false alarm: {}", tunnel.describe()));
        }
    }
    Ok(())
}

/// A probe failure ends with an answer, or when the gateways in `reachableFrom` report that they
/// get none either.
fn is_recovery_hidden(world: &World, machine: &Machine) -> bool {
    let Some(failure) = machine.chassis_node.probe_failure(NETWORK) else {
        return false;
    };
    let has_failed_peer = (0..GATEWAYS).any(|node| {
        let peer = &world.machines[node];
        let has_changed = peer.changed_at >= world.second - UNREACHABLE_SECONDS;
        failure
            .reachable_from
            .contains(&system_id(node).to_string())
            && (!is_working(peer) || has_changed)
    });
    has_failed_peer && world.second < world.router_up_at + REPORT_SECONDS
}

fn is_working(machine: &Machine) -> bool {
    machine.forwards() && machine.claims() && machine.can_report()
}

/// Whether a user has forced the node's ports off it, or has removed its label.
fn is_forced_or_drained(machine: &Machine) -> bool {
    let annotation = machine.node.annotations().get(PARK_ANNOTATION);
    annotation.is_some_and(|value| value == PARK_FORCED) || !machine.chassis_node.keeps_rows()
}

/// Checks that all moves and drains have ended, and that no priority is left lowered.
pub fn check_converged(world: &World) -> Result<(), String> {
    for (index, machine) in world.machines.iter().enumerate() {
        let node = &machine.chassis_node;
        let mut ports = world.databases.ports.iter();
        let is_last_gateway =
            ports.any(|port| matches!(port.rows[..], [(only, _)] if only == index));
        let has_label = world.chassis.desired_role(&machine.node) == Role::Gateway;
        let is_drained = index < GATEWAYS && !has_label && !is_last_gateway;
        let phase = match is_drained {
            true => NodePhase::Evacuated,
            false => NodePhase::Active,
        };
        let placement = &node.lifecycle().placement;
        let is_idle = placement.parking.is_none()
            && placement.port_move.is_none()
            && node.lifecycle().transfers.is_empty()
            && placement.failed_successors.is_empty();
        if node.phase() != phase || !is_idle || !is_working(machine) {
            let state = (node.phase(), placement);
            return Err(format!("node {index} has not converged: {state:?}"));
        }
    }

    for (number, port) in world.databases.ports.iter().enumerate() {
        let mut rows = port.rows.iter().map(|(_, row)| row);
        let is_restored = rows.all(|row| row.priority > 0 && row.markers == Default::default());
        if !is_restored || port.host.is_none() || port.host != world.choice(number) {
            return Err(format!("port {number} has not converged: {:?}", port.rows));
        }
    }
    Ok(())
}
