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
  # The networks whose failure moves a gateway's ports to another one.
  bridgeMappings:
  - physicalNetwork: external
    bridge: br-ex
    # The upstream router. A gateway that gets no answer from it loses its ports to one that does.
    # probe: {address: 203.0.113.1}
  drain:
    # `kubectl drain` moves the gateway ports off the node, and waits for them.
    onCordon: MoveGateways
    # Keeps NAT connections alive when gateway ports move. Allow TCP 9479 between the gateways.
    transferConnections: true
