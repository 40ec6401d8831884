//! Checks for common configuration mistakes. A finding does not stop the node, and includes a fix.
//! Pure.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use ovn_chassis_api::conditions::node;
use ovn_chassis_api::reason::NodeReason;
use ovn_chassis_runtime::ops::PolicyTimer;

use crate::agent::check_result::CheckResult;
use crate::agent::observe::database::LocalDatabase;
use crate::agent::observe::probe::Probes;

/// A problem is reported after this time. A new bridge briefly has no port, and modules load while
/// the node boots.
const PROBLEM_REPORT_DELAY: PolicyTimer =
    PolicyTimer::new("PROBLEM_REPORT_DELAY", Duration::from_secs(10));

/// Debounces the results of [`find_problems`].
#[derive(Debug, Clone, Default)]
pub struct Problems {
    since: Option<Instant>,
    /// Empty until problems have persisted for [`PROBLEM_REPORT_DELAY`].
    pub reported: Vec<String>,
}

impl Problems {
    /// Computes the `ChecksPassed` condition.
    pub fn check_result(&self) -> CheckResult {
        if self.reported.is_empty() {
            CheckResult::new(
                true,
                NodeReason::NoProblemsFound,
                "no known misconfiguration found",
            )
        } else {
            CheckResult::new(false, NodeReason::ProblemsFound, self.reported.join("; "))
        }
    }

    /// Stores the current problems. Returns when they are due to be reported, if not yet.
    ///
    /// The delay does not apply if `conditions` already report a problem.
    pub fn update(
        &mut self,
        found: Vec<String>,
        conditions: &[Condition],
        now: Instant,
    ) -> Option<Instant> {
        self.reported.clear();
        if found.is_empty() {
            self.since = None;
            return None;
        }

        let due_at = *self.since.get_or_insert(now) + PROBLEM_REPORT_DELAY.get();
        let is_reported = conditions
            .iter()
            .any(|c| c.type_ == node::CHECKS_PASSED && c.status == "False");
        if !is_reported && now < due_at {
            return Some(due_at);
        }
        self.reported = found;
        None
    }
}

/// Runs all checks and returns one message per problem.
pub fn find_problems(database: &LocalDatabase, probes: &Probes) -> Vec<String> {
    let mut problems = find_missing_modules(database, probes);
    problems.extend(find_small_mtu(database, probes));
    problems.extend(find_lacp_bonds(database));
    problems.extend(probes.openflow_error.clone());
    if let Some(directory) = &probes.full_directory {
        problems.push(format!(
            "the file system of {} is full, so the next restart cannot save the flows: free some \
             space on it",
            directory.display()
        ));
    }
    if let Some(size) = probes.full_conntrack_size {
        problems.push(format!(
            "the conntrack table is nearly full, and the kernel drops new connections at {size} \
             entries: raise the sysctl net.netfilter.nf_conntrack_max"
        ));
    }
    if probes.meters.is_some_and(|meters| meters.max_meters == 0) {
        // Before Open vSwitch 3.5.3, the meters that a killed daemon leaves in the kernel can fail
        // the test by which the next daemon detects support for them.
        problems.push(
            "the datapath has no meters, so no bandwidth limit applies: run ovs-appctl exit \
             --cleanup beside ovs-vswitchd, which interrupts the node's traffic, and upgrade to \
             Open vSwitch 3.5.3 or later"
                .to_owned(),
        );
    }
    if let Some(errors) = &probes.southbound {
        problems.push(format!(
            "this node cannot reach the Southbound database: {errors}: check routes and firewalls"
        ));
    }
    problems
}

fn find_missing_modules(database: &LocalDatabase, probes: &Probes) -> Vec<String> {
    let mut problems = Vec::new();
    for module in &probes.missing_modules {
        if is_module_needed(module, database, probes) {
            problems.push(format!(
                "the kernel module {module} is missing: run modprobe {module} on the node; if \
                 that fails, install the kernel's extra modules package"
            ));
        }
    }
    problems
}

/// Whether the absence of the module explains a failure. It may be built in or unused otherwise.
fn is_module_needed(module: &str, database: &LocalDatabase, probes: &Probes) -> bool {
    if module == "openvswitch" {
        return probes.vswitchd.is_ok() && database.lacks_datapath;
    }
    database
        .broken_interfaces
        .iter()
        .any(|broken| broken.kind == module && uses_kernel_datapath(database, &broken.bridge))
}

fn uses_kernel_datapath(database: &LocalDatabase, bridge: &str) -> bool {
    database
        .bridges
        .get(bridge)
        .is_some_and(|datapath| datapath != "netdev")
}

/// Finds Open vSwitch bonds with LACP on mapped bridges.
///
/// A new `ovs-vswitchd` has no LACP state, so its first LACPDU makes the partner stop forwarding.
/// It receives no packets, and thus cannot negotiate, until `flow-restore-wait` is cleared.
fn find_lacp_bonds(database: &LocalDatabase) -> Vec<String> {
    let mut problems = Vec::new();
    for (port, bridge) in &database.lacp_ports {
        if database
            .bridge_mappings()
            .any(|(_, mapped)| mapped == bridge)
        {
            problems.push(format!(
                "port {port} of bridge {bridge} is an Open vSwitch bond with LACP, which drops \
                 traffic for several seconds whenever ovs-vswitchd restarts: replace it with a \
                 kernel bond in mode 802.3ad"
            ));
        }
    }
    problems
}

/// Checks that the packets of the workloads fit through the tunnels.
fn find_small_mtu(database: &LocalDatabase, probes: &Probes) -> Option<String> {
    let workloads = probes.workloads.as_ref()?;
    let ip: IpAddr = database.external_id("ovn-encap-ip")?.parse().ok()?;
    let address = probes.addresses.iter().find(|address| address.ip == ip)?;
    if address.has_host_prefix {
        // Such an address is not on the egress device.
        return None;
    }

    let device_mtu = address.mtu?;
    let workload_mtu = workloads.mtu?;
    let overhead = tunnel_overhead(database.external_id("ovn-encap-type")?, ip)?;
    if workload_mtu + overhead <= device_mtu {
        return None;
    }

    // Workloads that fit a physical network may be attached to it and need no tunnel.
    let fits_physical_network = workloads.physical_mtu.is_none_or(|mtu| mtu >= workload_mtu);
    if database.has_physical_network && fits_physical_network {
        return None;
    }

    let device = &address.device;
    Some(format!(
        "tunnels drop large packets: workloads have an MTU of {workload_mtu}, and {device} with \
         the tunnel address {ip} has {device_mtu}, including {overhead} bytes of encapsulation: \
         raise the MTU of {device} and its network to {}, or lower that of the workload networks \
         to {}",
        workload_mtu + overhead,
        device_mtu - overhead
    ))
}

/// The encapsulation overhead in bytes: the inner Ethernet header, the tunnel header with OVN's
/// option, UDP and IP.
fn tunnel_overhead(encap_type: &str, ip: IpAddr) -> Option<i64> {
    let ip_header = if ip.is_ipv4() { 20 } else { 40 };
    match encap_type {
        "geneve" => Some(ip_header + 38),
        "vxlan" => Some(ip_header + 30),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::decide::tests::pairs;
    use crate::agent::observe::database::BrokenInterface;
    use crate::agent::observe::host::Address;
    use crate::agent::observe::host::tests::address;
    use crate::agent::observe::probe::MeterSupport;
    use crate::agent::observe::workloads::Workloads;

    /// A node with a dedicated tunnel network, a mapped bridge with a port, and a workload.
    fn healthy_node() -> (LocalDatabase, Probes) {
        let ids = [
            ("ovn-encap-ip", "10.20.0.11"),
            ("ovn-encap-type", "geneve"),
            ("ovn-bridge-mappings", "ext:br-ex"),
        ];
        let database = LocalDatabase {
            external_ids: pairs(&ids),
            bridges: pairs(&[("br-ex", ""), ("br-int", "")]),
            ..LocalDatabase::default()
        };
        let probes = Probes {
            vswitchd: Ok("3.1.0".to_owned()),
            addresses: vec![
                address("192.0.2.11"),
                Address {
                    mtu: Some(1558),
                    ..address("10.20.0.11")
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

    /// Asserts that the change causes one problem with all these words, or no problem if there are
    /// no words.
    #[track_caller]
    fn assert_finds(words: &[&str], change: fn(&mut LocalDatabase, &mut Probes)) {
        let (mut database, mut probes) = healthy_node();
        change(&mut database, &mut probes);
        let found = find_problems(&database, &probes);
        assert_eq!(found.len(), usize::from(!words.is_empty()), "{found:?}");
        assert!(
            words.iter().all(|word| found[0].contains(word)),
            "{found:?}"
        );
    }

    fn broken_tunnel() -> BrokenInterface {
        BrokenInterface {
            name: "ovn-b-0".into(),
            kind: "geneve".into(),
            bridge: "br-int".into(),
            error: "Operation not supported".into(),
        }
    }

    #[test]
    fn accepts_valid_setups() {
        assert_finds(&[], |_, _| {});
        // The workload may be on the physical network.
        assert_finds(&[], |database, probes| {
            database.has_physical_network = true;
            probes.addresses[1].mtu = Some(1500);
        });
        // Neutron's default for an underlay MTU of 1500.
        assert_finds(&[], |_, probes| {
            probes.workloads.as_mut().unwrap().mtu = Some(1442);
            probes.addresses[1].mtu = Some(1500);
        });
        // Routed with BGP: the address is not on the egress device.
        assert_finds(&[], |_, probes| {
            probes.addresses[1].mtu = Some(1500);
            probes.addresses[1].has_host_prefix = true;
        });
        // A module that is built in.
        assert_finds(&[], |_, probes| {
            probes.missing_modules = vec!["openvswitch", "geneve"]
        });
        // The userspace datapath needs no modules.
        assert_finds(&[], |database, probes| {
            database.bridges.insert("br-int".into(), "netdev".into());
            probes.missing_modules = vec!["openvswitch", "geneve"];
            database.broken_interfaces = vec![broken_tunnel()];
        });
    }

    #[test]
    fn reports_problems_with_fix() {
        assert_finds(&["eth1", "10.20.0.11", "1558", "1499"], |_, probes| {
            probes.addresses[1].mtu = Some(1557)
        });
        assert_finds(&["9000", "1442"], |database, probes| {
            database.has_physical_network = true;
            probes.workloads.as_mut().unwrap().mtu = Some(8942);
            probes.addresses[1].mtu = Some(1500);
        });
        assert_finds(&["modprobe openvswitch"], |database, probes| {
            database.lacks_datapath = true;
            probes.missing_modules = vec!["openvswitch"];
        });
        assert_finds(&["modprobe geneve"], |database, probes| {
            database.broken_interfaces = vec![broken_tunnel()];
            probes.missing_modules = vec!["geneve"];
        });
        assert_finds(
            &["Southbound", "ssl:192.0.2.1:6642 (timed out)", "firewalls"],
            |_, probes| {
                probes.southbound = Some("ssl:192.0.2.1:6642 (timed out)".into());
            },
        );
    }

    #[test]
    fn reports_lacp_on_mapped_bridges() {
        assert_finds(&["bond0", "br-ex", "kernel bond"], |database, _| {
            database.lacp_ports = pairs(&[("bond0", "br-ex"), ("bond1", "br-storage")]);
        });
    }

    #[test]
    fn reports_lost_meters() {
        fn support(max_meters: u32) -> Option<MeterSupport> {
            let started_at = std::time::UNIX_EPOCH;
            Some(MeterSupport {
                max_meters,
                started_at,
            })
        }
        assert_finds(&[], |_, probes| probes.meters = support(200_000));
        assert_finds(&["no meters", "exit --cleanup"], |_, probes| {
            probes.meters = support(0);
        });
    }

    #[test]
    fn reports_lost_openflow_rules() {
        assert_finds(&["rules were lost"], |_, probes| {
            probes.openflow_error = Some("rules were lost".into());
        });
    }

    #[test]
    fn computes_tunnel_overhead() {
        for (encap_type, ip, expected) in [
            ("geneve", "10.20.0.11", 58),
            ("geneve", "2001:db8::1", 78),
            ("vxlan", "10.20.0.11", 50),
            ("vxlan", "2001:db8::1", 70),
        ] {
            let overhead = tunnel_overhead(encap_type, ip.parse().unwrap());
            assert_eq!(overhead, Some(expected), "{encap_type} {ip}");
        }
    }

    #[test]
    fn debounces_new_problems() {
        let now = Instant::now();
        let found = vec!["no port".to_owned()];
        let mut problems = Problems::default();
        assert_eq!(
            problems.update(found.clone(), &[], now),
            Some(now + PROBLEM_REPORT_DELAY.get())
        );
        assert!(problems.reported.is_empty());
        assert_eq!(
            problems.update(found.clone(), &[], now + PROBLEM_REPORT_DELAY.get()),
            None
        );
        assert_eq!(problems.reported, found);

        // A restarted agent keeps reporting without a new delay.
        let condition: Condition = serde_json::from_value(serde_json::json!({
            "type": "ChecksPassed",
            "status": "False",
            "reason": "ProblemsFound",
            "message": "no port",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }))
        .unwrap();
        let mut next = Problems::default();
        assert_eq!(next.update(found.clone(), &[condition], now), None);
        assert_eq!(next.reported, found);
        next.update(Vec::new(), &[], now);
        assert!(next.reported.is_empty());
    }
}
