//! Determines the addresses and client certificates of the OVN databases, and connects to them.

mod address;
mod candidates;
mod certificate;
mod dns;
mod error;
mod rotation;
mod secrets;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kube::ResourceExt;

use self::address::Entry;
use self::candidates::{Candidates, Search};
use self::certificate::{Certificate, Consumer, Source};
use self::dns::{Resolver, Unresolved};
use self::error::{CentralError, NotReady, SecretError};
use super::context::{CentralForNodes, Context, SharedState};
use super::databases::{DatabaseConfig, Servers};
use crate::api::{
    CentralEndpoints, ImageRef, OVNCentral, OVNCentralStatus, OVNChassis, SouthboundAddress,
};
use crate::k8s::{IndexKey, ObjectKey, earliest};
use crate::model::conditions::Explanation;
use crate::model::ids::SystemId;
use crate::model::names::{COMPONENT_NODE_TLS, FORCE_REVISION_ANNOTATION};
use crate::model::reason::CentralReason;
use crate::model::remotes;
use crate::model::service_names::canonical_service_name;
use crate::ops::PolicyTimer;
use crate::ovsdb::Endpoints;
use crate::ovsdb::endpoint::Endpoint;

/// How often valid Secrets are read again. The controller has no RBAC permission to watch Secrets.
const SECRET_POLL_INTERVAL: PolicyTimer =
    PolicyTimer::new("SECRET_POLL_INTERVAL", Duration::from_secs(10));
/// How often a missing or invalid Secret is read again.
const SECRET_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a connection may be down before `CentralReady` reports it.
pub const OUTAGE_REPORT_THRESHOLD: Duration = Duration::from_secs(2);

/// The validated connection settings of a central, for the controller and for the nodes.
#[derive(Clone, Debug)]
pub struct Central {
    pub databases: DatabaseConfig,
    /// The Southbound address that the nodes connect to.
    ovn_remote: Endpoints,
    /// The elements of `ovn_remote` before and after their names were resolved.
    entries: Vec<Entry>,
    /// The Secret that the nodes mount, if they share a certificate. It is a copy of `node_source`.
    pub node_secret: Option<String>,
    node_source: Option<String>,
}

impl Central {
    fn resolve_names(&mut self, dns: &Resolver) -> Result<(), Unresolved> {
        let entries = self.ovn_remote.iter().map(|endpoint| Entry {
            written: endpoint.to_string(),
            resolved: dns.resolve_one(endpoint),
        });
        self.entries = entries.collect();

        for endpoints in [
            &mut self.databases.northbound.endpoints,
            &mut self.databases.southbound.endpoints,
            &mut self.ovn_remote,
        ] {
            *endpoints = dns.resolve(endpoints)?;
        }
        Ok(())
    }

    /// Returns the sources of the controller's and of the nodes' certificate.
    fn certificate_sources(&self) -> [Option<Source>; 2] {
        let databases = [&self.databases.northbound, &self.databases.southbound]
            .map(|servers| (servers.endpoints.clone(), servers.accepted_names.clone()));
        let controller = self.databases.client_secret.clone().map(|secret| Source {
            secret,
            consumer: Consumer::Controller(databases),
        });
        let nodes = self.node_source.clone().map(|secret| Source {
            secret,
            consumer: Consumer::Nodes(self.ovn_remote.clone()),
        });
        [controller, nodes]
    }
}

/// An unparsed address list, with the field that it came from for error messages.
struct Address {
    field: String,
    value: String,
}

impl Address {
    fn parse(&self) -> Result<Endpoints, CentralError> {
        self.value
            .parse()
            .map_err(|cause| CentralError::InvalidAddress {
                field: self.field.clone(),
                value: self.value.clone(),
                cause,
            })
    }
}

/// Reads the addresses from the OVNChassis or from the OVNCentral that it refers to.
///
/// `access_error` is set if the controller is not allowed to read OVNCentrals.
fn resolve(
    chassis: &OVNChassis,
    central: Option<&OVNCentral>,
    access_error: Option<String>,
) -> Result<Central, CentralError> {
    let central_ref = chassis.spec.central_ref.as_ref();
    let (found, fields) = match &chassis.spec.central {
        Some(inline) => {
            let fields = ["northbound", "southbound", "southboundForNodes"]
                .map(|field| format!("spec.central.{field}"));
            (inline.clone(), fields)
        }
        None => {
            // The CRD requires exactly one of `central` and `centralRef`.
            let name = central_ref.map_or("", |central| central.name.as_str());
            let fields = [
                "northbound.internalDbAddress",
                "southbound.internalDbAddress",
                "relayAddress",
            ]
            .map(|field| format!("status.{field} of OVNCentral {name}"));
            (published_endpoints(name, central, access_error)?, fields)
        }
    };
    let [northbound_field, southbound_field, remote_field] = fields;

    let northbound = Address {
        field: northbound_field,
        value: found.northbound,
    };
    let southbound = Address {
        field: southbound_field,
        value: found.southbound,
    };
    let remote = match central_ref.and_then(|central| central.southbound_for_nodes.clone()) {
        Some(value) => Address {
            field: "spec.centralRef.southboundForNodes".to_owned(),
            value,
        },
        None => Address {
            field: remote_field,
            value: found
                .southbound_for_nodes
                .unwrap_or_else(|| southbound.value.clone()),
        },
    };

    let config = DatabaseConfig {
        northbound: servers(chassis, northbound.parse()?, "nb"),
        southbound: servers(chassis, southbound.parse()?, "sb"),
        client_secret: found.client_secret_name,
        namespace: ObjectKey::from_object(chassis).namespace,
    };
    let ovn_remote = remote.parse()?;
    let node_source = node_secret(chassis, &remote, config.client_secret.as_ref())?;
    let copy = ObjectKey::from_object(chassis).resource_name(COMPONENT_NODE_TLS);
    Ok(Central {
        databases: config,
        entries: Vec::new(),
        ovn_remote,
        node_secret: node_source.is_some().then_some(copy),
        node_source,
    })
}

/// Returns the name of the Secret with the nodes' shared client certificate, if they need one.
fn node_secret(
    chassis: &OVNChassis,
    remote: &Address,
    controller_secret: Option<&String>,
) -> Result<Option<String>, CentralError> {
    let uses_tls = remotes::uses_tls(&remote.value);
    let has_node_certificates = chassis.spec.node_certificates.is_some();
    if has_node_certificates && !uses_tls {
        let address = remote.value.clone();
        return Err(CentralError::TlsRequired { address });
    }
    if has_node_certificates || !uses_tls {
        return Ok(None);
    }

    let secret = chassis.spec.node_client_secret_name.as_ref();
    let Some(secret) = secret.or(controller_secret) else {
        let field = remote.field.clone();
        return Err(CentralError::NoNodeCertificate { field });
    };
    Ok(Some(secret.clone()))
}

/// Adds the names to accept in the server certificates of a database (`nb` or `sb`).
///
/// CobaltCore publishes cluster IPs, but issues its certificates for the database's Service, always
/// in the domain `cluster.local`.
fn servers(chassis: &OVNChassis, endpoints: Endpoints, database: &str) -> Servers {
    let namespace = ObjectKey::from_object(chassis).namespace;
    let hosts = endpoints.iter().filter_map(Endpoint::host);
    let mut accepted_names: Vec<String> = hosts.map(str::to_owned).collect();
    for name in endpoints.dns_names() {
        if let Some(service) = canonical_service_name(name, &namespace) {
            accepted_names.extend([format!("{service}.cluster.local"), service]);
        }
    }
    if let Some(central) = &chassis.spec.central_ref {
        accepted_names.push(format!(
            "{}-{database}.{namespace}.svc.cluster.local",
            central.name
        ));
    }
    let mut seen = BTreeSet::new();
    accepted_names.retain(|name| seen.insert(name.clone()));
    Servers {
        endpoints,
        accepted_names,
    }
}

/// Describes why a referenced OVNCentral is not in the cache.
fn missing_central(name: &str, access_error: Option<String>) -> CentralError {
    let name = name.to_owned();
    match access_error {
        Some(cause) => CentralError::Forbidden { name, cause },
        None => CentralError::NotFound { name },
    }
}

fn not_ready(name: &str, cause: NotReady) -> CentralError {
    let name = name.to_owned();
    CentralError::NotReady { name, cause }
}

/// Fails unless the addresses of an OVNCentral may be passed to the nodes.
fn check_ready(central: &OVNCentral) -> Result<(), CentralError> {
    let name = &central.name_any();
    let status = &central.status.clone().unwrap_or_default();
    let Some(ready) = status.conditions.iter().find(|c| c.type_ == "Ready") else {
        return Err(not_ready(name, NotReady::NoCondition));
    };
    if ready.status == "True" || has_usable_addresses(status) {
        return Ok(());
    }
    let cause = NotReady::Condition {
        reason: ready.reason.clone(),
        message: ready.message.clone(),
    };
    Err(not_ready(name, cause))
}

fn non_empty(value: Option<String>) -> Option<String> {
    value.filter(|value| !value.is_empty())
}

fn require_address(
    name: &str,
    database: &'static str,
    value: Option<String>,
) -> Result<String, CentralError> {
    non_empty(value).ok_or_else(|| not_ready(name, NotReady::NoAddress { database }))
}

/// Returns the addresses in the status of an OVNCentral, or the reason why they cannot be used.
fn published_endpoints(
    name: &str,
    central: Option<&OVNCentral>,
    access_error: Option<String>,
) -> Result<CentralEndpoints, CentralError> {
    let central = central.ok_or_else(|| missing_central(name, access_error))?;
    let status = central.status.clone().unwrap_or_default();

    let northbound = status.northbound.unwrap_or_default().internal_db_address;
    let northbound = require_address(name, "northbound", northbound)?;
    let southbound = status.southbound.unwrap_or_default().internal_db_address;
    let southbound = require_address(name, "southbound", southbound)?;
    let ovn_remote = non_empty(status.relay_address).unwrap_or_else(|| southbound.clone());

    let uses_tls = [&northbound, &southbound, &ovn_remote]
        .iter()
        .any(|address| remotes::uses_tls(address));
    let client_secret_name = non_empty(status.client_secret_name).filter(|_| uses_tls);
    if uses_tls && client_secret_name.is_none() {
        return Err(not_ready(name, NotReady::NoClientSecret));
    }
    Ok(CentralEndpoints {
        northbound,
        southbound,
        southbound_for_nodes: Some(ovn_remote),
        client_secret_name,
    })
}

/// Whether the published addresses can be used although the OVNCentral is not Ready.
///
/// CobaltCore's `Ready` is also False after a failed backup, or while one Raft member is down.
/// `RelayReady` matters because a new relay's address is published before its pods run.
fn has_usable_addresses(status: &OVNCentralStatus) -> bool {
    ["EndpointsReady", "RelayReady"].iter().all(|type_| {
        let mut conditions = status.conditions.iter();
        conditions.any(|c| c.type_ == *type_ && c.status == "True")
    })
}

/// Fails while an OVNCentral is changing its image. Both of OVN's upgrade procedures upgrade the
/// central and the nodes one after the other.
fn check_upgrade(central: &OVNCentral) -> Result<(), CentralError> {
    let installed = central.installed_image().map(str::to_owned);
    match (installed, desired_image(central)) {
        (Some(installed), Some(desired)) if installed != desired => Err(CentralError::Upgrading {
            name: central.name_any(),
            installed,
            desired,
        }),
        _ => Ok(()),
    }
}

/// Returns the image in the spec of an OVNCentral, if it has a tag or a digest.
fn desired_image(central: &OVNCentral) -> Option<String> {
    let image = central.spec.image.clone()?;
    if image.tag.is_none() && image.digest.is_none() {
        return None;
    }
    let image = ImageRef {
        repository: image.repository,
        tag: image.tag,
        digest: image.digest,
        pull_policy: None,
    };
    Some(image.reference())
}

/// The state of the connection between an OVNChassis and its central.
#[derive(Default)]
pub struct Connection {
    pub dns: Resolver,
    candidates: Candidates,
    controller: Certificate,
    nodes: Certificate,
    /// The UID of the OVNChassis that the Secrets were last read for, and when.
    secrets_read: Option<(Option<String>, Instant)>,
    down_since: Option<Instant>,
}

impl Connection {
    /// Connects to the databases and publishes the result to the node reconciler.
    ///
    /// The controller connects whenever it knows the addresses, because a failover must not wait
    /// for the OVNCentral to be ready. Returns the central if the nodes may use it too, and any
    /// problem to report. Both can be set.
    pub async fn connect(
        &mut self,
        ctx: &Context,
        chassis: &OVNChassis,
    ) -> (Option<Central>, Option<Explanation<CentralReason>>) {
        let key = ObjectKey::from_object(chassis);
        let referenced = ctx.central_of(chassis);
        let referenced = referenced.as_deref();
        let result = self.try_connect(ctx, chassis, referenced).await;
        let result = referenced.map_or(Ok(()), check_ready).and(result);

        let shared = ctx.shared_state(&key);
        let for_nodes = self.central_for_nodes(chassis, &result, &shared);
        if for_nodes != shared.central {
            ctx.update_shared_state(&key, |shared| shared.central = for_nodes);
            ctx.enqueue_nodes(IndexKey::Owner(key));
        }

        let outage = self.track_outage(&shared);
        if let Some(Err(upgrade)) = referenced.map(check_upgrade) {
            return (result.ok(), Some(upgrade.explain()));
        }
        match result {
            Ok(central) => {
                let error = self.secret_error().cloned().map(CentralError::Secret);
                let hold = self.nodes.hold.as_ref().or(self.controller.hold.as_ref());
                let problem = error.map(|error| error.explain()).or(outage);
                (Some(central), problem.or(hold.cloned()))
            }
            Err(error) => (None, Some(error.explain())),
        }
    }

    /// Returns the Southbound address for the desired revision, given the `known` ones. `ids` are
    /// the nodes that run, whose Chassis rows identify the database.
    pub fn plan_address(
        &mut self,
        ctx: &Context,
        chassis: &OVNChassis,
        central: &Central,
        known: &[SouthboundAddress],
        ids: &BTreeSet<SystemId>,
    ) -> SouthboundAddress {
        // Without a running node, there is nothing to look for and nothing to protect.
        let known = if ids.is_empty() { &[] } else { known };
        let findings = |server: &str| self.candidates.has_our_rows(server);
        let forced = chassis.annotations().get(FORCE_REVISION_ANNOTATION);
        let rollout = chassis.status_or_default().rollout.as_ref();
        let is_forced = rollout.is_some_and(|rollout| Some(&rollout.revision) == forced);
        let plan = address::plan(known, &central.entries, &findings, is_forced);

        let material = self.nodes.material.as_ref();
        let search = Search {
            ids,
            material: material.or(self.controller.material.as_ref()).cloned(),
            chassis: ObjectKey::from_object(chassis),
            reconciler: &ctx.chassis_reconciler,
        };
        self.candidates.track(&plan.candidates, search);
        plan.address
    }

    /// Describes the names and servers in the addresses that cannot be used.
    pub fn warning(&self) -> Option<String> {
        let warnings = [self.dns.warning(), self.candidates.warning()];
        let warnings = Vec::from_iter(warnings.into_iter().flatten());
        (!warnings.is_empty()).then(|| warnings.join("; "))
    }

    fn central_for_nodes(
        &self,
        chassis: &OVNChassis,
        result: &Result<Central, CentralError>,
        shared: &SharedState,
    ) -> CentralForNodes {
        let authority = match &self.controller.material {
            Some(material) if chassis.spec.node_certificates.is_some() => {
                Some(String::from_utf8_lossy(&material.ca).into_owned())
            }
            _ => None,
        };
        let databases = shared.databases.as_ref();
        let southbound = databases.and_then(|databases| databases.southbound_facts());

        CentralForNodes {
            problem: result.as_ref().err().map(ToString::to_string),
            authority,
            southbound: southbound.unwrap_or_else(|| shared.central.southbound.clone()),
        }
    }

    /// Records whether a database is down, and returns a problem once it has been for long enough.
    fn track_outage(&mut self, shared: &SharedState) -> Option<Explanation<CentralReason>> {
        let error = shared.databases.as_ref().and_then(|databases| {
            databases
                .northbound
                .connection_error()
                .or_else(|| databases.southbound.connection_error())
        });
        let Some(error) = error else {
            self.down_since = None;
            return None;
        };

        let since = self.down_since.get_or_insert_with(Instant::now);
        (since.elapsed() >= OUTAGE_REPORT_THRESHOLD)
            .then_some((CentralReason::DatabaseNotReachable, error))
    }

    async fn try_connect(
        &mut self,
        ctx: &Context,
        chassis: &OVNChassis,
        referenced: Option<&OVNCentral>,
    ) -> Result<Central, CentralError> {
        let key = &ObjectKey::from_object(chassis);
        let access_error = ctx.centrals.access_error(&key.namespace);
        let mut central = resolve(chassis, referenced, access_error)?;

        let lists = [
            &central.ovn_remote,
            &central.databases.southbound.endpoints,
            &central.databases.northbound.endpoints,
        ];
        self.dns.track(&lists, chassis, &ctx.chassis_reconciler);
        central.resolve_names(&self.dns)?;

        let [controller, nodes] = central.certificate_sources();
        let has_new_source = self.controller.set_source(controller) | self.nodes.set_source(nodes);
        let read_for = self.secrets_read.as_ref().map(|(uid, _)| uid);
        if has_new_source || read_for != Some(&chassis.metadata.uid) {
            self.sync_certificates(ctx, chassis).await;
        }

        // Once a certificate is in use, a broken Secret is only reported.
        let material = self.controller.material.clone();
        if let (Some(error), None) = (&self.controller.error, &material) {
            return Err(error.clone().into());
        }
        ctx.connect(key, &central.databases, material)?;
        match &self.nodes.error {
            Some(error) if !self.nodes.is_copied => Err(error.clone().into()),
            _ => Ok(central),
        }
    }

    /// Reads the Secrets again if that is due. Returns the requeue delay.
    pub async fn refresh(&mut self, ctx: &Context, chassis: &OVNChassis) -> Duration {
        let max_delay = self.down_since.map(|_| OUTAGE_REPORT_THRESHOLD);
        let has_verdicts = self.controller.has_verdicts() || self.nodes.has_verdicts();
        if let Some((_, read_at)) = &self.secrets_read
            && let Some(remaining) = self.poll_interval().checked_sub(read_at.elapsed())
            && !has_verdicts
        {
            return earliest(remaining, max_delay);
        }

        if self.sync_certificates(ctx, chassis).await {
            return Duration::ZERO;
        }
        earliest(self.poll_interval(), max_delay)
    }

    fn secret_error(&self) -> Option<&SecretError> {
        self.controller.error.as_ref().or(self.nodes.error.as_ref())
    }

    fn poll_interval(&self) -> Duration {
        match self.secret_error() {
            Some(_) => SECRET_RETRY_INTERVAL,
            None => SECRET_POLL_INTERVAL.get(),
        }
    }

    /// Returns whether a certificate or its problem has changed.
    async fn sync_certificates(&mut self, ctx: &Context, chassis: &OVNChassis) -> bool {
        let (controller_changed, nodes_changed) = tokio::join!(
            self.controller.sync(ctx, chassis),
            self.nodes.sync(ctx, chassis)
        );
        self.secrets_read = Some((chassis.metadata.uid.clone(), Instant::now()));

        let both = [&self.controller, &self.nodes];
        ctx.update_shared_state(&ObjectKey::from_object(chassis), |shared| {
            shared.certificate_expiries = both.iter().flat_map(|c| c.expiries.clone()).collect();
            shared.held_certificates = both.iter().filter_map(|c| c.held_secret()).collect();
        });
        controller_changed || nodes_changed
    }
}

#[cfg(test)]
mod tests;
