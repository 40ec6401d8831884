{{- define "ovn-chassis.agentEndpoint" }}
  relabelings:
  - {action: keep, sourceLabels: [__meta_kubernetes_pod_container_name], regex: agent}
  - {sourceLabels: [__meta_kubernetes_pod_ip], regex: "([^:]+)", replacement: "$1:9478", targetLabel: __address__}
  - {sourceLabels: [__meta_kubernetes_pod_ip], regex: "(.+:.+)", replacement: "[$1]:9478", targetLabel: __address__}
  - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}
  - {action: labeldrop, regex: pod}
{{- end }}
{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: ovn-chassis
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/name: ovn-chassis
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Agents run in the namespace of their OVNChassis.
  namespaceSelector: {any: true}
  selector:
    matchLabels: {app.kubernetes.io/name: ovn-chassis}
  podMetricsEndpoints:
  # The controller. honorLabels preserves the `namespace` label of its metrics, which refers to the
  # OVNChassis.
  - port: http
    honorLabels: true
  # The agents. Their pods declare no port, because it would be a host port and a rollout runs two
  # pods on one node. Both pods have the same address, so dropping the `pod` label merges them into
  # one target.
  - {{ include "ovn-chassis.agentEndpoint" . | indent 2 | trim }}
---
# The agents in sidecar mode, whose pods have a name of their own. The alerts expect this suffix.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: external-ovn-chassis
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/name: ovn-chassis
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  namespaceSelector: {any: true}
  selector:
    matchLabels: {ovn.openstack.c5c3.io/agent: external}
    matchExpressions: [{key: app.kubernetes.io/name, operator: NotIn, values: [ovn-chassis]}]
  podMetricsEndpoints:
  - {{ include "ovn-chassis.agentEndpoint" . | indent 2 | trim }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: ovn-chassis
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/name: ovn-chassis
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: ovn-chassis-dashboard
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/name: ovn-chassis
    # Grafana's sidecar discovers dashboards by this label.
    grafana_dashboard: "1"
data:
  ovn-chassis.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
