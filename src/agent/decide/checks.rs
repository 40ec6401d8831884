//! Checks for common configuration mistakes. A finding does not stop the node, and says how to fix the mistake.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use crate::agent::observe::{LocalDatabase, Probes};
use crate::model::conditions::node;

/// A problem is reported after this time. A new bridge briefly has no port, and modules load while the node boots.
const LASTS: Duration = Duration::from_secs(10);

/// Problems that last.
#[derive(Debug, Clone, Default)]
pub struct Problems {
    since: Option<Instant>,
    /// Problems to report: none until there have been some for [`LASTS`].
    pub said: Vec<String>,
}

impl Problems {
    /// Stores the result of [`find_problems`]. The delay does not apply if the status already reports a problem. Returns when a
    /// running delay ends.
    pub fn update(
        &mut self,
        found: Vec<String>,
        reported: &[Condition],
        now: Instant,
    ) -> Option<Instant> {
        self.since = if found.is_empty() {
            None
        } else {
            self.since.or(Some(now))
        };
        let is_reported = reported
            .iter()
            .any(|c| c.type_ == node::CHECKS_PASSED && c.status == "False");
        let lasts_at = self
            .since
            .map(|since| since + LASTS)
            .filter(|at| !is_reported && now < *at);
        self.said = if lasts_at.is_some() {
            Vec::new()
        } else {
            found
        };
        lasts_at
    }
}

/// Everything that is wrong now.
pub fn find_problems(database: &LocalDatabase, probes: &Probes) -> Vec<String> {
    let mut problems = find_missing_modules(database, probes);
    problems.extend(find_bridges_without_port(database, probes));
    problems.extend(find_small_mtu(database, probes));
    problems.extend(probes.southbound.as_ref().map(|why| {
        format!(
            "this node cannot reach the Southbound database: {why}: look at the route to it, and at firewalls on the way"
        )
    }));
    problems
}

fn find_missing_modules(database: &LocalDatabase, probes: &Probes) -> Vec<String> {
    let in_kernel = |bridge: &str| {
        database
            .bridges
            .get(bridge)
            .is_some_and(|datapath| datapath != "netdev")
    };
    let is_needed = |module: &&&str| match **module {
        "openvswitch" => probes.vswitchd.is_ok() && database.lacks_datapath,
        kind => database
            .broken
            .iter()
            .any(|broken| broken.kind == kind && in_kernel(&broken.bridge)),
    };
    let say = |module: &&str| {
        format!(
            "the kernel module {module} is missing: run modprobe {module} on the node; if there is none, install the package with the kernel's further modules"
        )
    };
    probes
        .missing_modules
        .iter()
        .filter(is_needed)
        .map(say)
        .collect()
}

/// Finds mapped bridges without a port. A bridge with an IP address needs none, because the host routes for it.
fn find_bridges_without_port(database: &LocalDatabase, probes: &Probes) -> Vec<String> {
    let leads_nowhere = |(network, bridge): (&str, &str)| {
        let is_routed = probes
            .addresses
            .iter()
            .any(|address| address.device == bridge);
        (database.without_ports.contains(bridge) && !is_routed).then(|| {
            format!(
                "bridge {bridge} has no physical port, so the physical network {network} ends on this node: ovs-vsctl add-port {bridge} DEVICE"
            )
        })
    };
    database
        .bridge_mappings()
        .filter_map(leads_nowhere)
        .collect()
}

/// Workloads whose packets are too large for the tunnels. Those that fit into a physical network may be on that, and need none.
fn find_small_mtu(database: &LocalDatabase, probes: &Probes) -> Option<String> {
    let workloads = probes.workloads.as_ref()?;
    let get = |key: &str| database.external_ids.get(key).map(String::as_str);
    let ip: IpAddr = get("ovn-encap-ip")?.parse().ok()?;
    let address = probes.addresses.iter().find(|address| address.ip == ip)?;
    // An address without a network is on a device that sends nothing itself.
    let mtu = address.mtu.filter(|_| !address.is_alone)?;
    let header = tunnel_header(get("ovn-encap-type")?, ip)?;
    let largest = workloads.mtu.filter(|largest| largest + header > mtu)?;
    if database.has_physical_network
        && workloads
            .physical_mtu
            .is_none_or(|physical| physical >= largest)
    {
        return None;
    }
    Some(format!(
        "tunnels lose large packets: workloads have an MTU of {largest}, and {} with the tunnel address {ip} has {mtu}, of which the tunnel takes {header}: give {} and its network an MTU of {}, or the workloads' networks one of {}",
        address.device,
        address.device,
        largest + header,
        mtu - header
    ))
}

/// Bytes that a tunnel adds to the MTU of what it carries: the inner Ethernet header, its own with OVN's option, UDP and IP.
fn tunnel_header(kind: &str, ip: IpAddr) -> Option<i64> {
    let outer = if ip.is_ipv4() { 20 } else { 40 };
    match kind {
        "geneve" => Some(outer + 38),
        "vxlan" => Some(outer + 30),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::decide::tests::pairs;
    use crate::agent::host::Address;
    use crate::agent::host::tests::address;
    use crate::agent::observe::BrokenInterface;
    use crate::agent::workloads::Workloads;

    /// A node with a tunnel network of its own, a mapped bridge with a port, and a workload.
    fn sound() -> (LocalDatabase, Probes) {
        let ids = [
            ("ovn-encap-ip", "10.20.0.11"),
            ("ovn-encap-type", "geneve"),
            ("ovn-bridge-mappings", "ext:br-ex"),
        ];
        let database = LocalDatabase {
            external_ids: pairs(&ids),
            bridges: pairs(&[("br-ex", ""), ("br-int", "")]),
            without_ports: ["br-int".to_owned()].into(),
            ..LocalDatabase::default()
        };
        let (of_node, of_tunnels) = (address("192.0.2.11"), address("10.20.0.11"));
        let probes = Probes {
            vswitchd: Ok("3.1.0".to_owned()),
            addresses: vec![
                of_node,
                Address {
                    mtu: Some(1558),
                    ..of_tunnels
                },
            ],
            missing_modules: vec!["vxlan"],
            workloads: Some(Workloads {
                count: 1,
                mtu: Some(1500),
                physical_mtu: Some(1500),
                ..Workloads::default()
            }),
            ..Probes::default()
        };
        (database, probes)
    }

    /// Asserts that the change causes one problem with all these words, or no problem if there are no words.
    #[track_caller]
    fn finds(words: &[&str], change: fn(&mut LocalDatabase, &mut Probes)) {
        let (mut database, mut probes) = sound();
        change(&mut database, &mut probes);
        let found = find_problems(&database, &probes);
        assert_eq!(found.len(), usize::from(!words.is_empty()), "{found:?}");
        assert!(
            words.iter().all(|word| found[0].contains(word)),
            "{found:?}"
        );
    }

    fn broken_tunnel() -> BrokenInterface {
        let [name, kind, bridge, error] =
            ["ovn-b-0", "geneve", "br-int", "Operation not supported"].map(str::to_owned);
        BrokenInterface {
            name,
            kind,
            bridge,
            error,
        }
    }

    #[test]
    fn each_mistake_is_named_with_the_way_out_and_nothing_else() {
        finds(&[], |_, _| {});
        // The bridge's own device has an address: the host routes for it.
        finds(&[], |database, probes| {
            database.without_ports.insert("br-ex".into());
            probes.addresses[0].device = "br-ex".into();
        });
        // The workload may be on the physical network.
        finds(&[], |database, probes| {
            database.has_physical_network = true;
            probes.addresses[1].mtu = Some(1500);
        });
        // Neutron's own choice for a network of 1500 bytes.
        finds(&[], |_, probes| {
            probes.workloads.as_mut().unwrap().mtu = Some(1442);
            probes.addresses[1].mtu = Some(1500);
        });
        // Routed by BGP: the address is on a device that sends nothing.
        finds(&[], |_, probes| {
            (probes.addresses[1].mtu, probes.addresses[1].is_alone) = (Some(1500), true)
        });
        // A module that is built in.
        finds(&[], |_, probes| {
            probes.missing_modules = vec!["openvswitch", "geneve"]
        });
        // In user space nobody needs a module.
        finds(&[], |database, probes| {
            database.bridges.insert("br-int".into(), "netdev".into());
            probes.missing_modules = vec!["openvswitch", "geneve"];
            database.broken = vec![broken_tunnel()];
        });

        finds(
            &[
                "br-ex has no physical port",
                "network ext",
                "ovs-vsctl add-port br-ex",
            ],
            |database, _| {
                database.without_ports.insert("br-ex".into());
            },
        );
        finds(&["eth1", "10.20.0.11", "1558", "1499"], |_, probes| {
            probes.addresses[1].mtu = Some(1557)
        });
        finds(&["9000", "1442"], |database, probes| {
            database.has_physical_network = true;
            probes.workloads.as_mut().unwrap().mtu = Some(8942);
            probes.addresses[1].mtu = Some(1500);
        });
        finds(&["modprobe openvswitch"], |database, probes| {
            database.lacks_datapath = true;
            probes.missing_modules = vec!["openvswitch"];
        });
        finds(&["modprobe geneve"], |database, probes| {
            database.broken = vec![broken_tunnel()];
            probes.missing_modules = vec!["geneve"];
        });
        finds(
            &["Southbound", "ssl:192.0.2.1:6642 (no answer)", "firewalls"],
            |_, probes| {
                probes.southbound = Some("ssl:192.0.2.1:6642 (no answer)".into());
            },
        );
    }

    #[test]
    fn tunnels_take_what_their_headers_need() {
        let header = |kind, ip: &str| tunnel_header(kind, ip.parse().unwrap());
        assert_eq!(
            (
                header("geneve", "10.20.0.11"),
                header("geneve", "2001:db8::1")
            ),
            (Some(58), Some(78))
        );
        assert_eq!(
            (
                header("vxlan", "10.20.0.11"),
                header("vxlan", "2001:db8::1")
            ),
            (Some(50), Some(70))
        );
    }

    #[test]
    fn a_problem_is_said_once_it_lasts_and_a_restart_of_the_agent_does_not_take_it_back() {
        let (now, found) = (Instant::now(), vec!["no port".to_owned()]);
        let mut problems = Problems::default();
        assert_eq!(problems.update(found.clone(), &[], now), Some(now + LASTS));
        assert!(problems.said.is_empty());
        assert_eq!(problems.update(found.clone(), &[], now + LASTS), None);
        assert_eq!(problems.said, found);
        let condition: Condition = serde_json::from_value(serde_json::json!({
            "type": "ChecksPassed", "status": "False", "reason": "ProblemsFound", "message": "no port",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }))
        .unwrap();
        let mut next = Problems::default();
        assert_eq!(next.update(found.clone(), &[condition], now), None);
        assert_eq!(next.said, found);
        next.update(Vec::new(), &[], now);
        assert!(next.said.is_empty());
    }
}
