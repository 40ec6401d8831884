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
  # The networks whose failure moves a gateway's ports to another one.
  bridgeMappings:
  - physicalNetwork: physnet1
    bridge: br-ex
    # The upstream router. A gateway that gets no answer from it loses its ports to one that does.
    # probe: {address: 203.0.113.1}
  drain:
    # `kubectl drain` moves the gateway ports off the node, and waits for them.
    onCordon: MoveGateways
    # Keeps NAT connections alive when gateway ports move. Allow TCP 9479 between the gateways.
    transferConnections: true
