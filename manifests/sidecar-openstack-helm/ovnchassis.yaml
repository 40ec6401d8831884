apiVersion: ovn.openstack.c5c3.io/v1alpha1
kind: OVNChassis
metadata:
  name: chassis
  namespace: openstack
spec:
  externalPods:
    selector:
      matchExpressions:
      - {key: component, operator: In, values: [ovn-controller, ovn-chassis-agent]}
    containerName: controller
  # With several replicas, list every member (ovn-ovsdb-nb-1 and so on), separated by commas.
  central:
    northbound: tcp:ovn-ovsdb-nb-0.ovn-ovsdb-nb.openstack.svc.cluster.local:6641
    southbound: tcp:ovn-ovsdb-sb-0.ovn-ovsdb-sb.openstack.svc.cluster.local:6642
  # These must be the labels that the charts use. The values here are their defaults.
  nodeSelector:
    openvswitch: enabled
  gateway:
    nodeSelector:
      l3-agent: enabled
  # To also detect a failure behind a working link, let the gateways probe the upstream router:
  # bridgeMappings: [{physicalNetwork: external, bridge: br-ex, probe: {address: 203.0.113.1}}]
