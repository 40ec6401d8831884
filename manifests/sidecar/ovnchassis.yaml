apiVersion: ovn.openstack.c5c3.io/v1alpha1
kind: OVNChassis
metadata:
  name: controlplane-chassis
  namespace: openstack
spec:
  externalPods:
    selector:
      matchLabels: {app: chassis}
  # With several Raft members, list them all, separated by commas.
  central:
    northbound: ssl:192.0.2.1:6641
    southbound: ssl:192.0.2.1:6642
    clientSecretName: ovn-client
  nodeSelector:
    openstack.c5c3.io/chassis: "true"
  gateway:
    nodeSelector:
      openstack.c5c3.io/gateway: "true"
  # To also detect a failure behind a working link, let the gateways probe the upstream router:
  # bridgeMappings: [{physicalNetwork: physnet1, bridge: br-ex, probe: {address: 203.0.113.1}}]
