# The image of the controller and of all pods that it creates. A digest replaces the tag. Without either, the tag is the chart's
# appVersion. Any change of these values, or of imagePullSecrets, is a rollout on all nodes.
image:
  repository: ovn-chassis
  tag: ""
  digest: ""
  # With Always, a node that restarts while the registry is out of reach stays without a network.
  pullPolicy: IfNotPresent

# Secrets for a private registry, like [{name: registry}]. They must exist in this namespace and, with the same names, in the
# namespace of every OVNChassis.
imagePullSecrets: []

# What the certificates of the OVN databases must prove: `name`, or `chain` for certificates without names, as ovs-pki makes them.
ovsdbVerify: name

# Log level of the controller: error, warn, info (the default), debug or trace, or a filter like "info,ovn_chassis=debug".
logLevel: ""

# More flags of `ovn-chassis controller`, like [--log-format=json].
extraArgs: []

# Where the controller runs, and what it may use. The pods on the chassis nodes have their settings in the OVNChassis.
nodeSelector: {}
tolerations:
- {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {memory: 512Mi}

# The controller reads the databases' client certificates from Secrets, in any namespace. If false, bind the ClusterRole
# ovn-chassis-secrets yourself in the namespace of every OVNChassis (docs/security.md).
readAllSecrets: true

# Creates a PodMonitor for the controller and the agents, alert rules, and a dashboard for Grafana. Needs the Prometheus operator.
monitoring:
  enabled: false
  # Labels by which your Prometheus selects PodMonitors and rules, like {release: kube-prometheus-stack}.
  labels: {}

# Running beside CobaltCore's OVN operator (docs/cobaltcore.md).
cobaltcore:
  fence:
    # That operator's ServiceAccount, as NAMESPACE/NAME. If set, an admission policy denies its
    # writes to every OVNChassis and to the objects they own. It can still manage its OVNCentral.
    serviceAccount: ""
    # Each OVNChassis with spec.fabric that it should keep managing, as NAMESPACE/NAME.
    except: []
