//! The controller's Prometheus metrics.

use ovn_chassis_api::reason::Reason;
use ovn_chassis_api::{OVNChassis, OVNChassisNode};
use ovn_chassis_runtime::k8s::{ObjectKey, api_server::Requests};
use ovn_chassis_runtime::ops::Metrics;
use ovn_chassis_runtime::ops::metrics::{Gauges, label_text, with_labels};
use prometheus_client::metrics::{family::Family, gauge::Gauge, histogram::Histogram};

use super::context::{Context, Counters};
use super::provisioners::Provisioners;

/// Histogram buckets in seconds. A gateway without ports drains in under a second, whereas a
/// move of many ports takes minutes.
const DURATION_BUCKETS: [f64; 10] = [0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3600.0];

fn duration_histogram() -> Histogram {
    Histogram::new(DURATION_BUCKETS)
}

/// The controller's metrics. Gauges are computed from the caches on each scrape; counters and
/// histograms are updated by the code that they measure.
pub struct ControllerMetrics {
    is_leader: Gauge,
    conditions: Gauges,
    nodes: Gauges,
    phase_start: Gauges,
    failed_drains: Gauges,
    failed_tunnels: Gauges,
    gateway_ports: Gauges,
    ports_without_standby: Gauges,
    unavailable_ports: Gauges,
    unreachable_gateways: Gauges,
    returned_chassis: Gauge,
    database_connected: Gauges,
    certificate_expiry: Gauges,
    certificate_pending: Gauges,
    unreadable_objects: Gauges,
    pub(super) requests: Requests,
    pub(super) counters: Counters,
}

impl ControllerMetrics {
    /// Creates the metrics and adds them to the registry.
    pub fn register(metrics: &Metrics) -> Self {
        let counters = Counters {
            phases: metrics.add(
                "controller_phase_duration_seconds",
                "Time that nodes spent in a phase",
                Family::new_with_constructor(duration_histogram as fn() -> Histogram),
            ),
            drains: metrics.add(
                "controller_drain_duration_seconds",
                "Time from the start of a drain until the node no longer acted as a gateway",
                duration_histogram(),
            ),
            connections: metrics.add(
                "controller_moved_connections",
                "Connections in planned moves, by whether the new gateway received them",
                Family::default(),
            ),
            transfer_failures: metrics.add(
                "controller_connection_transfer_failures",
                "Planned moves that did not transfer all connections, by reason",
                Family::default(),
            ),
            port_moves: metrics.add(
                "controller_gateway_port_moves",
                "Gateway ports that the controller moved, by cause: drain, park, restart, \
                 stop, failover, return or undo",
                Family::default(),
            ),
        };
        counters.initialize_transfers();

        Self {
            counters,
            is_leader: metrics.add(
                "controller_is_leader",
                "1 while this process is the leader and is reconciling",
                Gauge::default(),
            ),
            conditions: metrics.add(
                "controller_condition",
                "1 while the condition of the OVNChassis is true",
                Gauges::default(),
            ),
            nodes: metrics.add(
                "controller_nodes",
                "Nodes by phase and reason",
                Gauges::default(),
            ),
            phase_start: metrics.add(
                "controller_phase_start_timestamp_seconds",
                "Earliest Unix time at which a node that is still in the phase entered it",
                Gauges::default(),
            ),
            failed_drains: metrics.add(
                "controller_failed_drains",
                "Nodes whose last Job failed",
                Gauges::default(),
            ),
            failed_tunnels: metrics.add(
                "controller_tunnel_failed",
                "1 while the tunnel from a gateway to a running peer is down, or cannot be created",
                Gauges::default(),
            ),
            gateway_ports: metrics.add(
                "controller_gateway_ports",
                "Gateway ports that a node hosts",
                Gauges::default(),
            ),
            ports_without_standby: metrics.add(
                "controller_gateway_ports_without_standby",
                "Gateway ports that no healthy gateway could take over",
                Gauges::default(),
            ),
            unavailable_ports: metrics.add(
                "controller_gateway_ports_unavailable",
                "Gateway ports that are bound nowhere, or to a node that does not forward",
                Gauges::default(),
            ),
            unreachable_gateways: metrics.add(
                "controller_gateway_unreachable",
                "1 while the agent of a node with gateway rows sends no heartbeats",
                Gauges::default(),
            ),
            returned_chassis: metrics.add(
                "controller_returned_chassis",
                "Nodes that have left, but whose database rows exist again",
                Gauge::default(),
            ),
            database_connected: metrics.add(
                "controller_database_connected",
                "1 while the database can be read and written",
                Gauges::default(),
            ),
            certificate_expiry: metrics.add(
                "controller_certificate_expiry_timestamp_seconds",
                "Unix time at which the client certificate in a Secret expires",
                Gauges::default(),
            ),
            certificate_pending: metrics.add(
                "controller_certificate_pending",
                "1 while the new certificate in a Secret is rejected or cannot be tested",
                Gauges::default(),
            ),
            unreadable_objects: metrics.add(
                "controller_unreadable_objects",
                "Watched objects with a field that cannot be decoded, by kind",
                Gauges::default(),
            ),
            requests: metrics.add(
                "controller_api_requests",
                "Requests to the API server by result, excluding watches",
                Family::default(),
            ),
        }
    }

    /// Recomputes all gauges from the caches.
    pub(super) fn set_gauges(&self, ctx: &Context, provisioners: &Provisioners) {
        self.conditions.clear();
        self.nodes.clear();
        self.phase_start.clear();
        self.failed_drains.clear();
        self.failed_tunnels.clear();
        self.gateway_ports.clear();
        self.ports_without_standby.clear();
        self.unavailable_ports.clear();
        self.unreachable_gateways.clear();
        self.database_connected.clear();
        self.certificate_expiry.clear();
        self.certificate_pending.clear();
        self.unreadable_objects.clear();
        self.returned_chassis.set(0);

        self.is_leader.set(ctx.api.leadership.is_leader().into());

        for object in provisioners.unreadable_objects(ctx) {
            with_labels(&self.unreadable_objects, &[("kind", &object.kind)]).inc();
        }
        for provisioner in provisioners.all() {
            provisioner.update_metrics(ctx);
        }
        for chassis in ctx.chassis.all() {
            self.record_chassis(ctx, &chassis);
        }
    }

    fn record_chassis(&self, ctx: &Context, chassis: &OVNChassis) {
        let key = ObjectKey::from_object(chassis);
        let namespace = ("namespace", &*key.namespace);
        let name = ("chassis", &*key.name);
        let status = chassis.status_or_default();
        let shared = ctx.shared_state(&key);

        for condition in &status.conditions {
            let labels = [
                namespace,
                name,
                ("condition", &condition.type_),
                ("reason", &condition.reason),
            ];
            with_labels(&self.conditions, &labels).set((condition.status == "True").into());
        }
        for tunnel in &status.failed_tunnels {
            let peer = label_text(&tunnel.peer);
            let labels = [namespace, ("gateway", &tunnel.node), ("peer", &peer)];
            with_labels(&self.failed_tunnels, &labels).set(1);
        }
        for node in &status.removed_nodes {
            self.returned_chassis
                .inc_by(i64::from(node.returned.is_some()));
        }

        if let Some(databases) = &shared.databases {
            for (database, is_synced) in [
                ("OVN_Northbound", databases.northbound.is_synced()),
                ("OVN_Southbound", databases.southbound.is_synced()),
            ] {
                let labels = [namespace, name, ("database", database)];
                with_labels(&self.database_connected, &labels).set(is_synced.into());
            }
        }
        for (secret, expiry) in &shared.certificate_expiries {
            with_labels(&self.certificate_expiry, &[namespace, ("secret", secret)]).set(*expiry);
        }
        for secret in &shared.pending_certificates {
            with_labels(&self.certificate_pending, &[namespace, ("secret", secret)]).set(1);
        }

        let unavailable = status.unavailable_ports.as_ref().map_or(0, |all| all.count);
        with_labels(&self.unavailable_ports, &[namespace, name]).set(unavailable.into());

        let failed_drains = with_labels(&self.failed_drains, &[namespace, name]);
        let without_standby = with_labels(&self.ports_without_standby, &[namespace, name]);
        for node in ctx.chassis_nodes_of(&key) {
            let groups = node.lifecycle().gateway_ports.iter();
            for group in groups.filter(|group| group.next.is_none()) {
                without_standby.inc_by(group.count.into());
            }
            failed_drains.inc_by(node.lifecycle().failure.is_some().into());
            self.record_node(&key.namespace, &node);
        }
    }

    fn record_node(&self, namespace: &str, node: &OVNChassisNode) {
        let phase = node.phase().to_string();
        let reason = node.reason().map_or("", Reason::as_str);
        let drain = node.lifecycle();

        with_labels(&self.nodes, &[("phase", &phase), ("reason", reason)]).inc();

        if let Some(time) = &drain.last_transition_time {
            let since = time.0.as_second();
            let earliest = with_labels(&self.phase_start, &[("phase", &phase)]);
            if earliest.get() == 0 || since < earliest.get() {
                earliest.set(since);
            }
        }

        if node.may_host_ports() {
            let ports = drain
                .gateway_ports
                .iter()
                .map(|group| i64::from(group.count))
                .sum();
            let labels = [("namespace", namespace), ("node", &node.spec.node_name)];
            with_labels(&self.gateway_ports, &labels).set(ports);
            let is_unreachable = drain.placement.missed_heartbeat.is_some();
            with_labels(&self.unreachable_gateways, &labels).set(is_unreachable.into());
        }
    }
}
