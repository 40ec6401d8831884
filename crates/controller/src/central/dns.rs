//! Resolves the DNS names in database addresses, for the controller and on behalf of the nodes.
//!
//! Node pods do not use cluster DNS, because a booting node must connect without it. The last good
//! answers are stored in `status.resolvedAddresses`, so a new leader can do without DNS as well.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use ovn_chassis_api::OVNChassis;
use ovn_chassis_api::lists::format_name_list;
use ovn_chassis_api::service_names::canonical_service_name;
use ovn_chassis_ovsdb::Endpoints;
use ovn_chassis_ovsdb::endpoint::Endpoint;
use ovn_chassis_runtime::k8s::{ObjectKey, Reconciler};
use ovn_chassis_runtime::ops::PolicyTimer;
use parking_lot::Mutex;

/// The default TTL of CoreDNS's `kubernetes` plugin.
pub const LOOKUP_INTERVAL: PolicyTimer =
    PolicyTimer::new("LOOKUP_INTERVAL", Duration::from_secs(5));
const MAX_NAMES: usize = 64;
const MAX_ADDRESSES_PER_NAME: usize = 64;

/// No host in an address list has a known IP address.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot resolve {}; check the name, and that the controller can reach cluster DNS",
    format_name_list(.0)
)]
pub struct Unresolved(Vec<String>);

#[derive(Clone, Default, PartialEq)]
struct Lookup {
    /// The last good answer, sorted.
    addresses: Vec<String>,
    /// Why the most recent query failed.
    error: Option<String>,
}

/// Resolves the DNS names of one OVNChassis periodically in the background. No method blocks.
#[derive(Default)]
pub struct Resolver {
    lookups: BTreeMap<String, Arc<Mutex<Lookup>>>,
}

impl Resolver {
    /// Tracks exactly the names in `lists`, and enqueues `chassis` whenever an answer changes.
    pub fn track(
        &mut self,
        lists: &[&Endpoints],
        chassis: &OVNChassis,
        reconciler: &Arc<Reconciler>,
    ) {
        let names: BTreeSet<&str> = lists
            .iter()
            .flat_map(|list| list.dns_names())
            .take(MAX_NAMES)
            .collect();
        self.lookups.retain(|name, _| names.contains(name.as_str()));
        for name in names {
            self.lookups
                .entry(name.to_owned())
                .or_insert_with(|| spawn_lookup(name, chassis, reconciler.clone()));
        }
    }

    /// Replaces each name with its last known addresses. A name without any is omitted, because the
    /// other Raft members are sufficient.
    pub fn resolve(&self, endpoints: &Endpoints) -> Result<Endpoints, Unresolved> {
        let resolved = endpoints.replace_hosts(|host| match self.lookups.get(host) {
            Some(lookup) => lookup.lock().addresses.clone(),
            None => vec![host.to_owned()],
        });
        resolved.ok_or_else(|| {
            let failures = endpoints.dns_names().map(|name| {
                self.failure(name)
                    .unwrap_or_else(|| format!("{name} (no answer yet)"))
            });
            Unresolved(failures.collect())
        })
    }

    /// Returns one endpoint with each of its last known addresses.
    pub fn resolve_one(&self, endpoint: &Endpoint) -> Vec<String> {
        let resolved = self.resolve(&endpoint.clone().into());
        let endpoints = resolved.iter().flat_map(|list| list.iter());
        endpoints.map(ToString::to_string).collect()
    }

    /// The value for `status.resolvedAddresses`.
    pub fn addresses(&self) -> BTreeMap<String, Vec<String>> {
        self.lookups
            .iter()
            .map(|(name, lookup)| (name.clone(), lookup.lock().addresses.clone()))
            .filter(|(_, addresses)| !addresses.is_empty())
            .collect()
    }

    /// Describes the names whose most recent query failed.
    pub fn warning(&self) -> Option<String> {
        let failures: Vec<_> = self
            .lookups
            .keys()
            .filter_map(|name| self.failure(name))
            .collect();
        (!failures.is_empty())
            .then(|| format!("using the last known addresses: {}", Unresolved(failures)))
    }

    fn failure(&self, name: &str) -> Option<String> {
        let error = self.lookups.get(name)?.lock().error.clone()?;
        Some(format!("{name} ({error})"))
    }
}

/// Starts from the stored addresses, and polls until the returned value is dropped.
fn spawn_lookup(
    name: &str,
    chassis: &OVNChassis,
    reconciler: Arc<Reconciler>,
) -> Arc<Mutex<Lookup>> {
    let mut addresses = chassis
        .status_or_default()
        .resolved_addresses
        .get(name)
        .cloned()
        .unwrap_or_default();
    addresses.retain(|address| address.parse::<IpAddr>().is_ok());
    let lookup = Arc::new(Mutex::new(Lookup {
        addresses,
        error: None,
    }));

    let name = name.to_owned();
    let key = ObjectKey::from_object(chassis);
    let weak = Arc::downgrade(&lookup);
    // getaddrinfo(3) cannot be cancelled. On tokio's blocking pool it would delay the shutdown.
    thread::spawn(move || poll(&name, &key, &weak, &reconciler));
    lookup
}

fn poll(name: &str, chassis: &ObjectKey, lookup: &Weak<Mutex<Lookup>>, reconciler: &Reconciler) {
    while let Some(lookup) = lookup.upgrade() {
        let previous = lookup.lock().clone();
        let current = match query_in_namespace(name, &chassis.namespace) {
            Ok(addresses) => Lookup {
                addresses,
                error: None,
            },
            // This includes NXDOMAIN: a headless Service has no records while no pod is ready.
            Err(error) => Lookup {
                error: Some(error.to_string()),
                ..previous.clone()
            },
        };
        if current != previous {
            tracing::info!(
                name,
                addresses = ?current.addresses,
                error = current.error,
                "DNS answer changed"
            );
            *lookup.lock() = current;
            reconciler.enqueue([chassis.clone()]);
        }
        thread::sleep(LOOKUP_INTERVAL.get());
    }
}

/// Tries a single label in `namespace` first. The search path has the controller's namespace.
fn query_in_namespace(name: &str, namespace: &str) -> io::Result<Vec<String>> {
    match canonical_service_name(name, namespace) {
        Some(service) if !name.contains('.') => query(&service).or_else(|_| query(name)),
        _ => query(name),
    }
}

/// Returns the addresses sorted: DNS servers shuffle them, and every change of `ovn-remote` makes
/// all nodes reconnect. The timeout is that of resolv.conf(5).
fn query(name: &str) -> io::Result<Vec<String>> {
    let addresses: BTreeSet<IpAddr> = (name, 0)
        .to_socket_addrs()?
        .map(|socket| socket.ip())
        .collect();
    Ok(addresses
        .iter()
        .take(MAX_ADDRESSES_PER_NAME)
        .map(IpAddr::to_string)
        .collect())
}
