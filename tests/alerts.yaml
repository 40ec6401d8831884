# Checks that each alert fires on its failure and stays silent on a healthy cluster.
# Run with: promtool test rules tests/alerts.yaml
rule_files: [../chart/files/alerts.yaml]
evaluation_interval: 1m
tests:
- name: no alerts on a healthy cluster
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_controller_is_leader{pod="a"}', values: 1x90}
  - {series: 'ovn_chassis_controller_is_leader{pod="b"}', values: 0x90}
  - {series: 'ovn_chassis_controller_condition{namespace="n", chassis="c", condition="MaintenanceReady", reason="MaintenanceIdle"}', values: 1x90}
  - {series: 'ovn_chassis_agent_condition{node="a", condition="OVSReady"}', values: 1x20 0x5 1x60} # a rollout
  - {series: 'ovn_chassis_controller_phase_start_timestamp_seconds{phase="Active"}', values: 0x90}
  - {series: 'ovn_chassis_controller_updating_nodes', values: 1x90}
  - {series: 'ovn_chassis_controller_node_updates_total', values: 0+1x90}
  - {series: 'ovn_chassis_controller_database_connected{database="OVN_Northbound"}', values: 1x30 0x3 1x60}
  - {series: 'ovn_chassis_controller_certificate_expiry_timestamp_seconds{secret="s"}', values: 9000000x90}
  - {series: 'ovn_chassis_controller_returned_chassis', values: 0x90}
  - {series: 'ovn_chassis_controller_failed_drains{namespace="n", chassis="c"}', values: 0x90}
  - {series: 'ovn_chassis_controller_condition{namespace="n", chassis="c", condition="CentralReady", reason="CentralResolved"}', values: 1x90}
  - {series: 'ovn_chassis_controller_condition{namespace="n", chassis="c", condition="SpecAccepted", reason="UnsupportedField"}', values: 0x90}
  - {series: 'ovn_chassis_controller_nodes{phase="Active", reason="UpToDate"}', values: 3x90}
  - {series: 'up{job="ovn-chassis-system/ovn-chassis", node="a"}', values: 1x90}
  - {series: 'ovn_chassis_agent_uplink_up{node="a", network="ext"}', values: 1x90}
  - {series: 'ovn_chassis_agent_uplink_needed{node="a", network="ext"}', values: 1x90}
  - {series: 'ovn_chassis_agent_condition{node="a", condition="TunnelsReady"}', values: 1x90}
  - {series: 'ovn_chassis_agent_conntrack_entries{node="a"}', values: 100x90}
  - {series: 'ovn_chassis_agent_conntrack_entries_limit{node="a"}', values: 1000x90}
  alert_rule_test:
  - {alertname: OVNChassisUplinkDown, eval_time: 80m}
  - {alertname: OVNChassisProbeUnanswered, eval_time: 80m}
  - {alertname: OVNChassisTunnelsDown, eval_time: 80m}
  - {alertname: OVNChassisTunnelFailed, eval_time: 80m}
  - {alertname: OVNChassisAgentDown, eval_time: 80m}
  - {alertname: OVNChassisConntrackNearlyFull, eval_time: 80m}
  - {alertname: OVNChassisSuspended, eval_time: 80m}
  - {alertname: OVNChassisCertificateNotSigned, eval_time: 80m}
  - {alertname: OVNChassisDrainFailed, eval_time: 80m}
  - {alertname: OVNChassisDrainSlow, eval_time: 80m}
  - {alertname: OVNChassisNodeNotReady, eval_time: 25m}
  - {alertname: OVNChassisRolloutStalled, eval_time: 80m}
  - {alertname: OVNChassisRolloutFailed, eval_time: 80m}
  - {alertname: OVNChassisRolloutBlocked, eval_time: 80m}
  - {alertname: OVNChassisRemovalBlocked, eval_time: 80m}
  - {alertname: OVNChassisMaintenanceUnsafe, eval_time: 80m}
  - {alertname: OVNChassisDatabaseUnreachable, eval_time: 33m}
  - {alertname: OVNChassisCertificateExpiring, eval_time: 80m}
  - {alertname: OVNChassisRowsReturned, eval_time: 80m}
  - {alertname: OVNChassisPodsNotSelected, eval_time: 80m}
  - {alertname: OVNChassisControllerDown, eval_time: 80m}
- name: only a nearly full conntrack table alerts
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_agent_conntrack_entries{node="full"}', values: 950x10}
  - {series: 'ovn_chassis_agent_conntrack_entries_limit{node="full"}', values: 1000x10}
  - {series: 'ovn_chassis_agent_conntrack_entries{node="busy"}', values: 850x10}
  - {series: 'ovn_chassis_agent_conntrack_entries_limit{node="busy"}', values: 1000x10}
  - {series: 'ovn_chassis_agent_conntrack_entries{node="unlimited"}', values: 950x10}
  - {series: 'ovn_chassis_agent_conntrack_entries_limit{node="unlimited"}', values: 0x10}
  alert_rule_test:
  - alertname: OVNChassisConntrackNearlyFull
    eval_time: 3m
    exp_alerts:
    - exp_labels: {severity: warning, node: full}
      exp_annotations:
        summary: The conntrack table of node full is 95% full
        runbook: docs/troubleshooting.md#the-conntrack-table-is-nearly-full
- name: stopped rollouts alert
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_controller_rollout_failed{namespace="n", chassis="c", revision="r", change="spec.encapType", failed_node="a", symptom="no tunnels"}', values: 1x10}
  - {series: 'ovn_chassis_controller_condition{namespace="n", chassis="d", condition="RolloutReady", reason="NetworkInUse"}', values: 0x10}
  - {series: 'ovn_chassis_controller_condition{namespace="n", chassis="e", condition="NodesReady", reason="RemovalBlocked"}', values: 0x10}
  - {series: 'ovn_chassis_controller_condition{namespace="n", chassis="f", condition="GatewaysReady", reason="TransferUnavailable"}', values: 0x20}
  alert_rule_test:
  - alertname: OVNChassisMaintenanceUnsafe
    eval_time: 16m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: "n", chassis: f}
      exp_annotations:
        summary: Maintenance of a gateway of OVNChassis n/f would be blocked, or would lose traffic
        runbook: docs/troubleshooting.md#maintenance-is-not-safe
  - alertname: OVNChassisRemovalBlocked
    eval_time: 6m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: "n", chassis: e}
      exp_annotations:
        summary: OVNChassis n/e keeps nodes in use that it no longer selects
        runbook: docs/drain.md#when-a-removal-is-blocked
  - alertname: OVNChassisRolloutFailed
    eval_time: 1m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: "n", chassis: c, revision: r, change: spec.encapType, failed_node: a, symptom: no tunnels}
      exp_annotations:
        summary: "The change to spec.encapType of OVNChassis n/c failed on node a: no tunnels"
        runbook: docs/operator/rollouts.md#when-a-revision-fails
  - alertname: OVNChassisRolloutBlocked
    eval_time: 6m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: "n", chassis: d}
      exp_annotations:
        summary: The spec of OVNChassis n/d removes a physical network that is in use
        runbook: docs/operator/rollouts.md#the-update-of-a-node
- name: only lasting failures of needed uplinks and of tunnels alert
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_agent_uplink_up{node="a", network="ext"}', values: 0x30}
  - {series: 'ovn_chassis_agent_uplink_needed{node="a", network="ext"}', values: 1x30}
  - {series: 'ovn_chassis_agent_uplink_up{node="a", network="unused"}', values: 0x30}
  - {series: 'ovn_chassis_agent_uplink_needed{node="a", network="unused"}', values: 0x30}
  - {series: 'ovn_chassis_agent_condition{node="a", condition="UplinksReady"}', values: 0x30}
  - {series: 'ovn_chassis_agent_condition{node="a", condition="TunnelsReady"}', values: 0x30}
  - {series: 'ovn_chassis_agent_uplink_up{node="brief", network="ext"}', values: 1x19 0 1x10}
  - {series: 'ovn_chassis_agent_uplink_needed{node="brief", network="ext"}', values: 1x30}
  - {series: 'ovn_chassis_agent_condition{node="brief", condition="TunnelsReady"}', values: 1x19 0 1x10}
  - {series: 'ovn_chassis_agent_uplink_up{node="refused", network="ext"}', values: 1x30}
  - {series: 'ovn_chassis_agent_uplink_needed{node="refused", network="ext"}', values: 1x30}
  - {series: 'ovn_chassis_agent_condition{node="refused", condition="UplinksReady"}', values: 0x30}
  - {series: 'ovn_chassis_agent_probe_answered{node="b", network="ext"}', values: 0x30}
  - {series: 'ovn_chassis_agent_probe_answered{node="brief", network="ext"}', values: 1x19 0 1x10}
  - {series: 'ovn_chassis_controller_tunnel_failed{namespace="n", gateway="b", peer="c"}', values: 1x30}
  - {series: 'ovn_chassis_controller_tunnel_failed{namespace="n", gateway="b", peer="repaired"}', values: 1x10 stale}
  alert_rule_test:
  - alertname: OVNChassisTunnelFailed
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: critical, namespace: "n", gateway: b, peer: c}
      exp_annotations:
        summary: The tunnel between b and c does not work
        runbook: docs/troubleshooting.md#a-tunnel-has-failed
  - alertname: OVNChassisProbeUnanswered
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: critical, node: b, network: ext}
      exp_annotations:
        summary: The probe of physical network ext gets no answer on node b
        runbook: docs/failover.md#probe-the-network
  - alertname: OVNChassisUplinkDown
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: critical, node: a, network: ext}
      exp_annotations:
        summary: The uplink of physical network ext is down on node a
        runbook: docs/troubleshooting.md#a-node-is-not-ready
  - alertname: OVNChassisTunnelsDown
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: critical, node: a}
      exp_annotations:
        summary: All BFD sessions are down on node a
        runbook: docs/troubleshooting.md#a-node-is-not-ready
  - alertname: OVNChassisNodeNotReady
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: critical, node: refused, condition: UplinksReady}
      exp_annotations:
        summary: UplinksReady is False on node refused
        runbook: docs/troubleshooting.md#a-node-is-not-ready
- name: a rollout that cannot start is stalled
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_controller_condition{namespace="n", chassis="c", condition="MaintenanceReady", reason="MaintenanceError"}', values: 0x90}
  - {series: 'ovn_chassis_controller_updating_nodes', values: 0x90}
  - {series: 'ovn_chassis_controller_node_updates_total', values: 5x90}
  promql_expr_test:
  - {expr: 'count(ALERTS{alertname="OVNChassisRolloutStalled", alertstate="firing"})', eval_time: 80m, exp_samples: [{value: 1}]}
- name: each alert fires on its failure
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_controller_is_leader{pod="a"}', values: 0x90}
  - {series: 'ovn_chassis_controller_failed_drains{namespace="n", chassis="c"}', values: 1x90}
  - {series: 'ovn_chassis_controller_condition{namespace="n", chassis="c", condition="CentralReady", reason="DatabaseNotReachable"}', values: 0x90}
  - {series: 'ovn_chassis_controller_condition{namespace="n", chassis="other", condition="CentralReady", reason="CentralNotFound"}', values: 0x90}
  - {series: 'ovn_chassis_controller_condition{namespace="n", chassis="c", condition="SpecAccepted", reason="UnreadableSpec"}', values: 0x90}
  - {series: 'ovn_chassis_controller_nodes{phase="Active", reason="CertificateNotSigned"}', values: 2x90}
  - {series: 'up{job="ovn-chassis-system/ovn-chassis", node="a"}', values: 0x90}
  - {series: 'up{job="ovn-chassis-system/ovn-chassis", pod="ovn-chassis-controller"}', values: 0x90}
  - {series: 'ovn_chassis_agent_condition{node="a", condition="OVSReady"}', values: 0x90}
  - {series: 'ovn_chassis_controller_phase_start_timestamp_seconds{phase="MovingTraffic"}', values: 0x90}
  - {series: 'ovn_chassis_controller_updating_nodes', values: 1x90}
  - {series: 'ovn_chassis_controller_node_updates_total', values: 5x90}
  - {series: 'ovn_chassis_controller_database_connected{namespace="n", chassis="c", database="OVN_Northbound"}', values: 0x90}
  - {series: 'ovn_chassis_controller_certificate_expiry_timestamp_seconds{namespace="n", secret="s"}', values: 91200x90}
  - {series: 'ovn_chassis_controller_returned_chassis', values: 2x90}
  - {series: 'ovn_chassis_controller_nodes{phase="Active", reason="PodsNotSelected"}', values: 1x90}
  alert_rule_test:
  - alertname: OVNChassisSuspended
    eval_time: 10m
    exp_alerts:
    - exp_labels: {severity: critical, namespace: "n", chassis: c}
      exp_annotations:
        summary: OVNChassis n/c is suspended, so its nodes neither drain nor fail over
        runbook: docs/troubleshooting.md#an-ovnchassis-is-suspended
  - alertname: OVNChassisDrainFailed
    eval_time: 80m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: n, chassis: c}
      exp_annotations:
        summary: A node of OVNChassis n/c could not be drained
        runbook: docs/troubleshooting.md#a-drain-is-stuck
  - alertname: OVNChassisDrainSlow
    eval_time: 80m
    exp_alerts:
    - exp_labels: {severity: warning, phase: MovingTraffic}
      exp_annotations:
        summary: A node has been in phase MovingTraffic for 1h 20m 0s
        runbook: docs/troubleshooting.md#a-drain-is-stuck
  - alertname: OVNChassisNodeNotReady
    eval_time: 80m
    exp_alerts:
    - exp_labels: {severity: critical, node: a, condition: OVSReady}
      exp_annotations:
        summary: OVSReady is False on node a
        runbook: docs/troubleshooting.md#a-node-is-not-ready
  - alertname: OVNChassisRolloutStalled
    eval_time: 80m
    exp_alerts:
    - exp_labels: {severity: warning}
      exp_annotations:
        summary: 'A rollout is stalled or cannot start'
        runbook: docs/operator/troubleshooting.md#a-rollout-is-stalled
  - alertname: OVNChassisDatabaseUnreachable
    eval_time: 80m
    exp_alerts:
    - exp_labels: {severity: critical, namespace: n, chassis: c, database: OVN_Northbound}
      exp_annotations:
        summary: The controller cannot use OVN_Northbound of OVNChassis n/c
        runbook: docs/troubleshooting.md#a-database-is-unreachable
    - exp_labels: {severity: critical, namespace: n, chassis: other}
      exp_annotations:
        summary: The controller cannot use the databases of OVNChassis n/other
        runbook: docs/troubleshooting.md#a-database-is-unreachable
  - alertname: OVNChassisAgentDown
    eval_time: 80m
    exp_alerts:
    - exp_labels: {severity: warning, node: a}
      exp_annotations:
        summary: The agent on node a is unreachable on port 9478
        runbook: docs/troubleshooting.md#a-node-is-not-ready
  - alertname: OVNChassisCertificateNotSigned
    eval_time: 80m
    exp_alerts:
    - exp_labels: {severity: warning, phase: Active}
      exp_annotations:
        summary: 2 nodes are waiting for cert-manager to sign their certificates
        runbook: docs/troubleshooting.md#a-certificate-is-expiring
  - alertname: OVNChassisCertificateExpiring
    eval_time: 80m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: n, secret: s}
      exp_annotations:
        summary: The certificate in Secret n/s expires in 1d 0h 0m 0s
        runbook: docs/troubleshooting.md#a-certificate-is-expiring
  - alertname: OVNChassisPodsNotSelected
    eval_time: 80m
    exp_alerts:
    - exp_labels: {severity: warning}
      exp_annotations:
        summary: spec.externalPods selects no ovn-controller on some nodes, so a drain would not deregister them
        runbook: docs/troubleshooting.md#a-node-is-not-ready
  - alertname: OVNChassisRowsReturned
    eval_time: 80m
    exp_alerts:
    - exp_labels: {severity: warning}
      exp_annotations:
        summary: Database rows of a chassis exist again after its node has left
        runbook: docs/troubleshooting.md#rows-of-a-removed-chassis-return
  - alertname: OVNChassisControllerDown
    eval_time: 80m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations: &no-leader
        summary: The controller has no leader. Nodes keep forwarding, but a gateway that loses an uplink keeps its ports
        runbook: docs/troubleshooting.md#the-controller-has-no-leader
- name: both replicas run, but neither has synced
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_controller_is_leader{pod="a"}', values: 1x2 0x10}
  - {series: 'ovn_chassis_controller_is_leader{pod="b"}', values: 0x13}
  alert_rule_test:
  - {alertname: OVNChassisControllerDown, eval_time: 6m}
  - alertname: OVNChassisControllerDown
    eval_time: 9m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations: *no-leader
- name: a pending certificate
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_controller_certificate_pending{namespace="n", secret="s"}', values: 1x2 stale _x10 1x20}
  alert_rule_test:
  - {alertname: OVNChassisCertificatePending, eval_time: 6m}
  - alertname: OVNChassisCertificatePending
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: n, secret: s}
      exp_annotations:
        summary: The new certificate in Secret n/s is rejected or cannot be tested
        runbook: docs/operator/troubleshooting.md#a-certificate-is-pending
- name: gateway ports without a standby
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_controller_gateway_ports_without_standby{namespace="n", chassis="c"}', values: 0x10 2x5 0x10 2x20}
  alert_rule_test:
  - {alertname: OVNChassisGatewayWithoutStandby, eval_time: 16m}
  - alertname: OVNChassisGatewayWithoutStandby
    eval_time: 45m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: n, chassis: c}
      exp_annotations:
        summary: 2 gateway ports of OVNChassis n/c have no healthy standby
        runbook: docs/troubleshooting.md#a-gateway-port-has-no-standby
- name: a gateway port is down
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_controller_gateway_ports_unavailable{namespace="n", chassis="c"}', values: 0x5 3 0x5 3x10}
  alert_rule_test:
  - {alertname: OVNChassisGatewayPortDown, eval_time: 7m}
  - alertname: OVNChassisGatewayPortDown
    eval_time: 15m
    exp_alerts:
    - exp_labels: {severity: critical, namespace: n, chassis: c}
      exp_annotations:
        summary: 3 gateway ports in the cloud of OVNChassis n/c carry no traffic
        runbook: docs/troubleshooting.md#a-gateway-port-carries-no-traffic
- name: a gateway is unreachable
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_controller_gateway_unreachable{namespace="n", node="a"}', values: 0x5 1x1 0x5 1x10}
  alert_rule_test:
  - {alertname: OVNChassisGatewayUnreachable, eval_time: 7m}
  - alertname: OVNChassisGatewayUnreachable
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: n, node: a}
      exp_annotations:
        summary: The agent of gateway a does not report, so the node gets no ports and its failures go unnoticed
        runbook: docs/troubleshooting.md#a-node-is-not-ready
- name: connections were not transferred
  interval: 1m
  input_series:
  - {series: 'ovn_chassis_controller_connection_transfer_failures_total{reason="Conflict"}', values: 0+1x90}
  - {series: 'ovn_chassis_controller_connection_transfer_failures_total{reason="Unreachable"}', values: 0x10 1x80}
  alert_rule_test:
  - {alertname: OVNChassisConnectionsNotTransferred, eval_time: 9m}
  - {alertname: OVNChassisConnectionsNotTransferred, eval_time: 80m}
  - alertname: OVNChassisConnectionsNotTransferred
    eval_time: 12m
    exp_alerts:
    - exp_labels: {severity: warning, reason: Unreachable}
      exp_annotations:
        summary: Gateway ports have moved without some of their connections (Unreachable)
        runbook: docs/connections.md#check-the-result
