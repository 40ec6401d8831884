# Chassis for CobaltCore (https://github.com/C5C3/cobaltcore), whose operator runs the OVNCentral.
# That operator also reconciles OVNChassis objects: read docs/operator/cobaltcore.md first.
apiVersion: ovn.openstack.c5c3.io/v1alpha1
kind: OVNChassis
metadata:
  name: controlplane-chassis
  namespace: openstack
spec:
  # The database addresses, the client certificate and the nodes' image come from this OVNCentral.
  centralRef:
    name: controlplane-ovn
  # To upgrade the nodes before the central, name their image (see docs/operator/upgrade.md):
  # image:
  #   repository: registry.example/ovn
  #   tag: "26.03"
  nodeSelector:
    openstack.c5c3.io/chassis: "true"
  gateway:
    nodeSelector:
      openstack.c5c3.io/gateway: "true"
  # The node pods already tolerate every taint. This list is for CobaltCore's metadata agent, which
  # copies it and must run on the same nodes.
  tolerations:
  - operator: Exists
  bridgeMappings:
  - physicalNetwork: physnet1
    bridge: br-ex
    # The NIC, bond or VLAN device that leads to this network. It must not have an IP address.
    # interface: eth1
    # The upstream router. A gateway that gets no answer from it loses its ports to one that does.
    # probe: {address: 203.0.113.1}
