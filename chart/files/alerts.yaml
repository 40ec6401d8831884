# Prometheus alerting rules, installed by the chart if monitoring.enabled is set. Without the
# Prometheus Operator, add this file to rule_files. Each rule is tested in tests/alerts.yaml.
groups:
- name: ovn-chassis
  rules:
  - alert: OVNChassisDrainFailed
    expr: max by (namespace, chassis) (ovn_chassis_controller_failed_drains) > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: A node of OVNChassis {{ $labels.namespace }}/{{ $labels.chassis }} could not be drained
      runbook: docs/troubleshooting.md#a-drain-is-stuck
  - alert: OVNChassisDrainSlow
    expr: |
      time() - min by (phase) (ovn_chassis_controller_phase_start_timestamp_seconds{phase=~"MovingTraffic|Returning|ClearingFlag|RemovingRows|Stopping|Deregistering"}) > 900
    labels: {severity: warning}
    annotations:
      summary: A node has been in phase {{ $labels.phase }} for {{ $value | humanizeDuration }}
      runbook: docs/troubleshooting.md#a-drain-is-stuck
  - alert: OVNChassisNodeNotReady
    # An uplink that is down has its own alert.
    expr: |
      min by (node, condition) (ovn_chassis_agent_condition{condition=~"Applied|OVSReady|ControllerReady"}) == 0
      or (
        min by (node, condition) (ovn_chassis_agent_condition{condition="UplinksReady"}) == 0
        unless on (node) (ovn_chassis_agent_uplink_up == 0 and ovn_chassis_agent_uplink_needed == 1)
      )
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.condition }} is False on node {{ $labels.node }}"
      runbook: docs/troubleshooting.md#a-node-is-not-ready
  - alert: OVNChassisUplinkDown
    expr: min by (node, network) (ovn_chassis_agent_uplink_up == 0 and ovn_chassis_agent_uplink_needed == 1)
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: The uplink of physical network {{ $labels.network }} is down on node {{ $labels.node }}
      runbook: docs/troubleshooting.md#a-node-is-not-ready
  - alert: OVNChassisProbeUnanswered
    expr: min by (node, network) (ovn_chassis_agent_probe_answered) == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: The probe of physical network {{ $labels.network }} gets no answer on node {{ $labels.node }}
      runbook: docs/failover.md#probe-the-network
  - alert: OVNChassisTunnelsDown
    expr: min by (node) (ovn_chassis_agent_condition{condition="TunnelsReady"}) == 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: All BFD sessions are down on node {{ $labels.node }}
      runbook: docs/troubleshooting.md#a-node-is-not-ready
  - alert: OVNChassisTunnelFailed
    expr: max by (namespace, gateway, peer) (ovn_chassis_controller_tunnel_failed) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: The tunnel between {{ $labels.gateway }} and {{ $labels.peer }} does not work
      runbook: docs/troubleshooting.md#a-tunnel-has-failed
  - alert: OVNChassisConntrackNearlyFull
    expr: max by (node) (ovn_chassis_agent_conntrack_entries / (ovn_chassis_agent_conntrack_entries_limit > 0)) >= 0.9
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: The conntrack table of node {{ $labels.node }} is {{ $value | humanizePercentage }} full
      runbook: docs/troubleshooting.md#the-conntrack-table-is-nearly-full
  # Nothing can be done about the other two reasons.
  - alert: OVNChassisConnectionsNotTransferred
    expr: |
      sum by (reason) (increase(ovn_chassis_controller_connection_transfer_failures_total{reason!~"Conflict|UnsupportedProtocol"}[1h])) > 0
    labels: {severity: warning}
    annotations:
      summary: Gateway ports have moved without some of their connections ({{ $labels.reason }})
      runbook: docs/connections.md#check-the-result
  - alert: OVNChassisAgentDown
    expr: max by (node) (up{job=~".*ovn-chassis", node!=""}) == 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The agent on node {{ $labels.node }} is unreachable on port 9478
      runbook: docs/troubleshooting.md#a-node-is-not-ready
  - alert: OVNChassisRolloutStalled
    expr: |
      (max(ovn_chassis_controller_updating_nodes) > 0 and sum(increase(ovn_chassis_controller_node_updates_total[30m])) == 0)
      or min(ovn_chassis_controller_condition{reason=~"MaintenanceError|RolloutStalled|PodsFailed"}) == 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A rollout is stalled or cannot start
      runbook: docs/operator/troubleshooting.md#a-rollout-is-stalled
  - alert: OVNChassisRolloutFailed
    expr: max by (namespace, chassis, revision, change, failed_node, symptom) (ovn_chassis_controller_rollout_failed) > 0
    labels: {severity: warning}
    annotations:
      summary: "The change to {{ $labels.change }} of OVNChassis {{ $labels.namespace }}/{{ $labels.chassis }} failed on node {{ $labels.failed_node }}: {{ $labels.symptom }}"
      runbook: docs/operator/rollouts.md#when-a-revision-fails
  - alert: OVNChassisRolloutBlocked
    expr: min by (namespace, chassis) (ovn_chassis_controller_condition{condition="RolloutReady", reason="NetworkInUse"}) == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The spec of OVNChassis {{ $labels.namespace }}/{{ $labels.chassis }} removes a physical network that is in use
      runbook: docs/operator/rollouts.md#the-update-of-a-node
  - alert: OVNChassisRemovalBlocked
    expr: min by (namespace, chassis) (ovn_chassis_controller_condition{condition="NodesReady", reason="RemovalBlocked"}) == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: OVNChassis {{ $labels.namespace }}/{{ $labels.chassis }} keeps nodes in use that it no longer selects
      runbook: docs/drain.md#when-a-removal-is-blocked
  - alert: OVNChassisMaintenanceUnsafe
    expr: min by (namespace, chassis) (ovn_chassis_controller_condition{condition="GatewaysReady", reason=~"TransferUnavailable|DrainBlockerMissing"}) == 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: Maintenance of a gateway of OVNChassis {{ $labels.namespace }}/{{ $labels.chassis }} would be blocked, or would lose traffic
      runbook: docs/troubleshooting.md#maintenance-is-not-safe
  - alert: OVNChassisDatabaseUnreachable
    expr: |
      max by (namespace, chassis, database) (ovn_chassis_controller_database_connected) == 0
      or (
        min by (namespace, chassis) (ovn_chassis_controller_condition{condition="CentralReady", reason!="CentralUpgrading"}) == 0
        unless on (namespace, chassis) ovn_chassis_controller_database_connected
      )
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: The controller cannot use {{ or $labels.database "the databases" }} of OVNChassis {{ $labels.namespace }}/{{ $labels.chassis }}
      runbook: docs/troubleshooting.md#a-database-is-unreachable
  - alert: OVNChassisCertificateExpiring
    expr: min by (namespace, secret) (ovn_chassis_controller_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: The certificate in Secret {{ $labels.namespace }}/{{ $labels.secret }} {{ if lt $value 0.0 }}has expired{{ else }}expires in {{ $value | humanizeDuration }}{{ end }}
      runbook: docs/troubleshooting.md#a-certificate-is-expiring
  - alert: OVNChassisCertificatePending
    expr: max by (namespace, secret) (ovn_chassis_controller_certificate_pending) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The new certificate in Secret {{ $labels.namespace }}/{{ $labels.secret }} is rejected or cannot be tested
      runbook: docs/operator/troubleshooting.md#a-certificate-is-pending
  - alert: OVNChassisCertificateNotSigned
    expr: max by (phase) (ovn_chassis_controller_nodes{reason="CertificateNotSigned"}) > 0
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} nodes are waiting for cert-manager to sign their certificates"
      runbook: docs/troubleshooting.md#a-certificate-is-expiring
  - alert: OVNChassisPodsNotSelected
    expr: max(ovn_chassis_controller_nodes{reason="PodsNotSelected"}) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: spec.externalPods selects no ovn-controller on some nodes, so a drain would not deregister them
      runbook: docs/troubleshooting.md#a-node-is-not-ready
  - alert: OVNChassisRowsReturned
    expr: max(ovn_chassis_controller_returned_chassis) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: Database rows of a chassis exist again after its node has left
      runbook: docs/troubleshooting.md#rows-of-a-removed-chassis-return
  - alert: OVNChassisSuspended
    expr: min by (namespace, chassis) (ovn_chassis_controller_condition{condition="SpecAccepted", reason!="UnsupportedField"}) == 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: OVNChassis {{ $labels.namespace }}/{{ $labels.chassis }} is suspended, so its nodes neither drain nor fail over
      runbook: docs/troubleshooting.md#an-ovnchassis-is-suspended
  - alert: OVNChassisGatewayPortDown
    expr: max by (namespace, chassis) (ovn_chassis_controller_gateway_ports_unavailable) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $value }} gateway ports in the cloud of OVNChassis {{ $labels.namespace }}/{{ $labels.chassis }} carry no traffic"
      runbook: docs/troubleshooting.md#a-gateway-port-carries-no-traffic
  - alert: OVNChassisGatewayUnreachable
    expr: max by (namespace, node) (ovn_chassis_controller_gateway_unreachable) > 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: The agent of gateway {{ $labels.node }} does not report, so the node gets no ports and its failures go unnoticed
      runbook: docs/troubleshooting.md#a-node-is-not-ready
  - alert: OVNChassisGatewayWithoutStandby
    expr: max by (namespace, chassis) (ovn_chassis_controller_gateway_ports_without_standby) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} gateway ports of OVNChassis {{ $labels.namespace }}/{{ $labels.chassis }} have no healthy standby"
      runbook: docs/troubleshooting.md#a-gateway-port-has-no-standby
  - alert: OVNChassisControllerDown
    expr: absent(ovn_chassis_controller_is_leader == 1)
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: The controller has no leader. Nodes keep forwarding, but a gateway that loses an uplink keeps its ports
      runbook: docs/troubleshooting.md#the-controller-has-no-leader
