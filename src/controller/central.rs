//! Finds the addresses of the databases and their client certificate, and connects to them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Secret;

use super::context::{CentralForNodes, Context, NodeRemote};
use super::databases::{Access, Servers};
use super::dns::{Resolver, Unresolved};
use crate::api::{CentralEndpoints, ImageRef, OVNCentral, OVNCentralStatus, OVNChassis};
use crate::controller::chassis::status::Explanation as Problem;
use crate::k8s::{By, NEVER, NOW, ObjectKey};
use crate::model::service_names::canonical_service_name;
use crate::ops::chain;
use crate::ovn::southbound::ChassisIndex;
use crate::ovsdb::endpoint::Endpoint;
use crate::ovsdb::{Endpoints, TlsMaterial};

/// How soon a broken Secret is read again, and a good one. The controller has no right to watch Secrets.
const SECRET_BROKEN: Duration = Duration::from_secs(1);
const SECRET_GOOD: Duration = Duration::from_secs(10);
/// How long a connection may be down before `CentralReady` says so.
pub const CONNECT_TIME: Duration = Duration::from_secs(2);
const SECRET_KEYS: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];

#[derive(Clone, Debug)]
pub struct Central {
    pub access: Access,
    /// The Southbound as the nodes reach it.
    pub ovn_remote: Endpoints,
    /// `ovn_remote` as configured, if it has DNS names.
    pub unresolved_remote: Option<String>,
    /// The Secret with the nodes' certificate, if they share one.
    pub node_secret: Option<String>,
}

impl Central {
    fn resolve_names(&mut self, dns: &Resolver) -> Result<(), Unresolved> {
        for endpoints in [
            &mut self.access.northbound.endpoints,
            &mut self.access.southbound.endpoints,
            &mut self.ovn_remote,
        ] {
            *endpoints = dns.resolve(endpoints)?;
        }
        Ok(())
    }

    fn node_remote(&self) -> NodeRemote {
        NodeRemote {
            resolved: self.ovn_remote.to_string(),
            unresolved: self.unresolved_remote.clone(),
        }
    }
}

/// Reads the addresses from the OVNChassis itself, or from its OVNCentral. `refusal`: why no OVNCentral can be read.
fn resolve(
    chassis: &OVNChassis,
    central: Option<&OVNCentral>,
    refusal: Option<String>,
) -> Result<Central, Problem> {
    let (found, [of_northbound, of_southbound, of_remote]) = match &chassis.spec.central {
        Some(inline) => {
            let fields = ["northbound", "southbound", "southboundForNodes"];
            (
                inline.clone(),
                fields.map(|field| format!("spec.central.{field}")),
            )
        }
        None => {
            // The CRD asks for exactly one of the two.
            let name = chassis
                .spec
                .central_ref
                .as_ref()
                .map(|r| r.name.as_str())
                .unwrap_or_default();
            let fields = [
                "northbound.internalDbAddress",
                "southbound.internalDbAddress",
                "relayAddress",
            ];
            (
                published(name, central, refusal)?,
                fields.map(|field| format!("status.{field} of OVNCentral {name}")),
            )
        }
    };
    let endpoints = |field: String, text: &str| -> Result<Endpoints, Problem> {
        text.parse()
            .map_err(|error| ("AddressInvalid", format!("{field} is {text:?}: {error}")))
    };
    let northbound = endpoints(of_northbound, &found.northbound)?;
    let southbound = endpoints(of_southbound, &found.southbound)?;
    let listener = chassis
        .spec
        .central_ref
        .as_ref()
        .and_then(|central| central.southbound_for_nodes.clone());
    let (of_remote, ovn_remote) = match listener {
        Some(listener) => ("spec.centralRef.southboundForNodes".to_owned(), listener),
        None => (
            of_remote,
            found.southbound_for_nodes.unwrap_or(found.southbound),
        ),
    };
    let remote = endpoints(of_remote.clone(), &ovn_remote)?;
    let (uses_tls, client_secret) = (ovn_remote.contains("ssl:"), found.client_secret_name);
    let has_own = chassis.spec.node_certificates.is_some();
    if has_own && !uses_tls {
        let message = format!(
            "spec.nodeCertificates needs an ssl: address of the Southbound for the nodes, not {ovn_remote}"
        );
        return Err(("AddressInvalid", message));
    }
    let shared = chassis
        .spec
        .node_client_secret_name
        .as_ref()
        .or(client_secret.as_ref());
    let node_secret = shared.filter(|_| uses_tls && !has_own).cloned();
    if uses_tls && !has_own && node_secret.is_none() {
        let message = format!(
            "{of_remote} is an ssl: address, but the nodes have no client certificate: set \
             spec.nodeClientSecretName"
        );
        return Err(("AddressInvalid", message));
    }
    let access = Access {
        northbound: servers(chassis, northbound, "nb"),
        southbound: servers(chassis, southbound, "sb"),
        client_secret,
        namespace: ObjectKey::of(chassis).namespace,
    };
    let has_names = remote.dns_names().next().is_some();
    Ok(Central {
        access,
        unresolved_remote: has_names.then_some(ovn_remote),
        ovn_remote: remote,
        node_secret,
    })
}

/// Adds the names that identify the servers of a database (`nb` or `sb`).
///
/// CobaltCore publishes cluster IPs, but issues its certificates for the database's Service, always
/// in the domain `cluster.local`.
fn servers(chassis: &OVNChassis, endpoints: Endpoints, database: &str) -> Servers {
    let namespace = ObjectKey::of(chassis).namespace;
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

/// The addresses that an OVNCentral publishes, or what is missing.
fn published(
    name: &str,
    central: Option<&OVNCentral>,
    refusal: Option<String>,
) -> Result<CentralEndpoints, Problem> {
    let central = central.ok_or_else(|| match refusal {
        Some(refusal) => {
            let message = format!("OVNCentral {name} cannot be read: {refusal}; grant it to the controller");
            ("CentralReadError", message)
        }
        None => {
            let message = format!(
                "OVNCentral {name} does not exist in the namespace of this OVNChassis: create it (or install its \
                 CustomResourceDefinition), or use spec.central with addresses"
            );
            ("CentralNotFound", message)
        }
    })?;
    let status = central.status.clone().unwrap_or_default();
    // In both of OVN's upgrade procedures, the central and the nodes change one after the other.
    if let (Some(wanted), Some(installed)) = (wanted_image(central), &status.installed_image)
        && wanted != *installed
    {
        let message = format!(
            "OVNCentral {name} is on its way from {installed} to {wanted}: the nodes follow when it is there"
        );
        return Err(("CentralUpgrading", message));
    }
    let not_ready = |why: String| ("CentralNotReady", format!("OVNCentral {name} {why}"));
    match status.conditions.iter().find(|c| c.type_ == "Ready") {
        Some(ready) if ready.status == "True" || has_usable_addresses(&status) => {}
        Some(ready) => {
            let why = format!(
                "is not Ready ({}: {}): look at its own conditions",
                ready.reason, ready.message
            );
            return Err(not_ready(why));
        }
        None => {
            return Err(not_ready(
                "has no condition Ready yet: its operator has not reported".to_owned(),
            ));
        }
    }
    let is_set = |value: &String| !value.is_empty();
    let field = |path: &str, value: Option<String>| {
        value
            .filter(is_set)
            .ok_or_else(|| not_ready(format!("has no {path}: its operator has to publish it")))
    };
    let (of_northbound, of_southbound) = (
        status.northbound.unwrap_or_default(),
        status.southbound.unwrap_or_default(),
    );
    let northbound = field(
        "status.northbound.internalDbAddress",
        of_northbound.internal_db_address,
    )?;
    let southbound = field(
        "status.southbound.internalDbAddress",
        of_southbound.internal_db_address,
    )?;
    let ovn_remote = status
        .relay_address
        .filter(is_set)
        .unwrap_or_else(|| southbound.clone());
    let uses_tls = [&northbound, &southbound, &ovn_remote]
        .iter()
        .any(|a| a.contains("ssl:"));
    let client_secret_name = status
        .client_secret_name
        .filter(|name| uses_tls && is_set(name));
    if uses_tls && client_secret_name.is_none() {
        return Err(not_ready(
            "has ssl: addresses and no status.clientSecretName".to_owned(),
        ));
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

/// The image that an OVNCentral asks for, if it names one.
fn wanted_image(central: &OVNCentral) -> Option<String> {
    let image = central
        .spec
        .image
        .clone()
        .filter(|image| image.tag.is_some() || image.digest.is_some())?;
    Some(
        ImageRef {
            repository: image.repository,
            tag: image.tag,
            digest: image.digest,
            pull_policy: None,
        }
        .reference(),
    )
}

/// The state of an OVNChassis' connection to its central.
#[derive(Default)]
pub struct Connection {
    pub dns: Resolver,
    /// The Secrets of the controller and of the nodes.
    names: [Option<String>; 2],
    read_at: Option<Instant>,
    secret_problem: Option<Problem>,
    /// The Secrets were good once. A rotation that breaks them ends no connection.
    were_good: bool,
    /// The controller's last good certificate.
    material: Option<TlsMaterial>,
    down_since: Option<Instant>,
}

impl Connection {
    /// Connects to the databases and tells the node reconciler. Returns the central if it can be used, and what is wrong with it.
    pub async fn connect(
        &mut self,
        ctx: &Context,
        chassis: &OVNChassis,
    ) -> (Option<Central>, Option<Problem>) {
        let key = ObjectKey::of(chassis);
        let result = self.try_connect(ctx, chassis, &key).await;
        let (central, problem, shared) = (result.clone().ok(), result.err(), ctx.shared(&key));
        let ovn_remote = central.as_ref().map(Central::node_remote);
        let is_proven = central.is_some()
            && shared
                .link
                .as_ref()
                .is_some_and(|link| link.southbound.is_synced());
        let material = self
            .material
            .as_ref()
            .filter(|_| chassis.spec.node_certificates.is_some());
        let northd_version = shared
            .link
            .as_ref()
            .and_then(|link| link.southbound.read(ChassisIndex::northd_version)?);
        let for_nodes = CentralForNodes {
            northd_version: northd_version.or_else(|| shared.central.northd_version.clone()),
            problem: problem.clone().map(|(_, message)| message),
            proven_remote: if is_proven {
                ovn_remote.clone()
            } else {
                shared.central.proven_remote.clone()
            },
            authority: material.map(|material| String::from_utf8_lossy(&material.ca).into_owned()),
            ovn_remote,
        };
        if for_nodes != shared.central {
            ctx.share(&key, |shared| shared.central = for_nodes);
            ctx.wake_nodes(By::Owner(key));
        }
        let fault = shared
            .link
            .as_ref()
            .and_then(|link| link.northbound.fault().or_else(|| link.southbound.fault()));
        self.down_since = fault
            .as_ref()
            .map(|_| self.down_since.unwrap_or_else(Instant::now));
        let fault = fault.filter(|_| {
            self.down_since
                .is_some_and(|since| since.elapsed() >= CONNECT_TIME)
        });
        (
            central,
            problem
                .or(self.secret_problem.clone())
                .or(fault.map(|fault| ("DatabaseNotReachable", fault))),
        )
    }

    async fn try_connect(
        &mut self,
        ctx: &Context,
        chassis: &OVNChassis,
        key: &ObjectKey,
    ) -> Result<Central, Problem> {
        let named = chassis
            .spec
            .central_ref
            .as_ref()
            .map(|central| ObjectKey::new(&key.namespace, &central.name));
        let found = named.and_then(|name| ctx.centrals.get(&name));
        let mut central = resolve(chassis, found.as_deref(), ctx.centrals.refusal())?;
        let lists = [
            &central.ovn_remote,
            &central.access.southbound.endpoints,
            &central.access.northbound.endpoints,
        ];
        self.dns.follow(&lists, chassis, &ctx.chassis_reconciler);
        central
            .resolve_names(&self.dns)
            .map_err(|error| ("AddressNotResolved", error.to_string()))?;

        let names = [
            central.access.client_secret.clone(),
            central.node_secret.clone(),
        ];
        if names != self.names {
            *self = Self {
                names,
                dns: std::mem::take(&mut self.dns),
                ..Self::default()
            };
            self.refresh(ctx, key).await;
        }
        if let Some(problem) = self.secret_problem.clone().filter(|_| !self.were_good) {
            return Err(problem);
        }
        let connected = ctx.connect(key, &central.access, self.material.clone());
        connected
            .map(|()| central)
            .map_err(|error| ("DatabaseNotReachable", error.to_string()))
    }

    /// Reads the Secrets again if that is due. Returns the time until the next pass.
    pub async fn refresh(&mut self, ctx: &Context, chassis: &ObjectKey) -> Duration {
        let period = |this: &Self| {
            if this.secret_problem.is_some() {
                SECRET_BROKEN
            } else {
                SECRET_GOOD
            }
        };
        let while_down = if self.down_since.is_some() {
            CONNECT_TIME
        } else {
            NEVER
        };
        if let Some(left) = self
            .read_at
            .and_then(|at| period(self).checked_sub(at.elapsed()))
        {
            return left.min(while_down);
        }
        let (before, mut expiries) = (
            (self.secret_problem.take(), self.material.clone()),
            BTreeMap::new(),
        );
        for name in self.names.iter().flatten().collect::<BTreeSet<_>>() {
            let read = read_secret(ctx, &chassis.namespace, name)
                .await
                .and_then(|material| {
                    // An expired certificate counts too, so that its alert keeps firing.
                    expiries.extend(material.expires().map(|at| (name.clone(), at)));
                    let broken =
                        |error| ("ClientSecretIncomplete", format!("Secret {name}: {error}"));
                    material.check().map(|()| material).map_err(broken)
                });
            match read {
                Ok(material) if self.names[0].as_ref() == Some(name) => {
                    self.material = Some(material)
                }
                Ok(_) => {}
                Err(problem) => self.secret_problem = Some(problem),
            }
        }
        ctx.share(chassis, |shared| shared.expiries = expiries);
        self.were_good |= self.secret_problem.is_none();
        self.read_at = Some(Instant::now());
        if before == (self.secret_problem.clone(), self.material.clone()) {
            period(self).min(while_down)
        } else {
            NOW
        }
    }
}

async fn read_secret(ctx: &Context, namespace: &str, name: &str) -> Result<TlsMaterial, Problem> {
    let unreadable = |error| {
        format!(
            "Secret {name} cannot be read: {}; grant it to the controller",
            chain(&error)
        )
    };
    let secret = ctx
        .api
        .get::<Secret>(&ObjectKey::new(namespace, name))
        .await;
    let secret = secret
        .map_err(|error| ("ClientSecretReadError", unreadable(error)))?
        .ok_or_else(|| {
            (
                "ClientSecretPending",
                format!("Secret {name} does not exist: create it with tls.crt, tls.key and ca.crt"),
            )
        })?;
    let data = secret.data.unwrap_or_default();
    let value = |key: &str| {
        data.get(key)
            .map(|value| value.0.clone())
            .unwrap_or_default()
    };
    let missing: Vec<&str> = SECRET_KEYS
        .into_iter()
        .filter(|key| value(key).is_empty())
        .collect();
    if !missing.is_empty() {
        let message = format!(
            "Secret {name} lacks {}: add what is missing",
            missing.join(", ")
        );
        return Err(("ClientSecretIncomplete", message));
    }
    let [certificate, key, ca] = SECRET_KEYS.map(value);
    Ok(TlsMaterial {
        ca,
        certificate,
        key,
    })
}

#[cfg(test)]
mod tests {
    use super::super::resources::tests::chassis;
    use super::*;
    use serde_json::{Value, json};

    /// The reason of `CentralReady` for an OVNCentral that asks for this image, and whose status is another one in this field.
    fn reason(image: Value, (field, value): (&str, Value)) -> &'static str {
        let mut status = json!({
            "conditions": [{"type": "Ready", "status": "True", "reason": "AllReady", "message": ""}],
            "clientSecretName": "client",
            "installedImage": "r.example/ovn:24.03",
            "northbound": {"internalDbAddress": "ssl:192.0.2.1:6641"},
            "southbound": {"internalDbAddress": "ssl:192.0.2.1:6642"},
        });
        status[field] = value;
        let central =
            json!({"metadata": {"name": "central"}, "spec": {"image": image}, "status": status});
        let central: OVNCentral = serde_json::from_value(central).unwrap();
        resolve(&chassis(json!({})), Some(&central), None)
            .map_or_else(|problem| problem.0, |_| "CentralResolved")
    }

    #[test]
    fn nodes_wait_while_the_central_is_missing_something_or_on_its_way_to_another_image() {
        let image = |tag: &str| json!({"repository": "r.example/ovn", "tag": tag});
        let as_it_is = || ("relayAddress", Value::Null);
        for (image, change, wanted) in [
            (image("24.03"), as_it_is(), "CentralResolved"),
            (image("25.03"), as_it_is(), "CentralUpgrading"),
            // Nobody names one.
            (Value::Null, as_it_is(), "CentralResolved"),
            (
                Value::Null,
                ("clientSecretName", Value::Null),
                "CentralNotReady",
            ),
            (Value::Null, ("northbound", Value::Null), "CentralNotReady"),
            (Value::Null, ("conditions", json!([])), "CentralNotReady"),
        ] {
            assert_eq!(reason(image, change.clone()), wanted, "{change:?}");
        }
    }

    #[test]
    fn a_central_that_may_not_be_read_is_no_missing_one() {
        let without = |refusal: Option<&str>| {
            resolve(&chassis(json!({})), None, refusal.map(str::to_owned))
                .unwrap_err()
                .0
        };
        assert_eq!(
            (without(None), without(Some("forbidden"))),
            ("CentralNotFound", "CentralReadError")
        );
    }
}
