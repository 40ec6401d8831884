# A minimal OVNChassis for the operator (operator.enabled=true). To add a node, label it:
#   kubectl label node NODE openstack.c5c3.io/chassis=true openstack.c5c3.io/gateway=true
apiVersion: ovn.openstack.c5c3.io/v1alpha1
kind: OVNChassis
metadata:
  name: controlplane-chassis
  namespace: openstack
spec:
  centralRef:
    name: controlplane-ovn
  # Without an OVNCentral, replace centralRef with:
  # central:
  #   northbound: ssl:192.0.2.1:6641,ssl:192.0.2.2:6641,ssl:192.0.2.3:6641
  #   southbound: ssl:192.0.2.1:6642,ssl:192.0.2.2:6642,ssl:192.0.2.3:6642
  #   clientSecretName: ovn-client
  nodeSelector:
    openstack.c5c3.io/chassis: "true"
  gateway:
    nodeSelector:
      openstack.c5c3.io/gateway: "true"
  bridgeMappings:
  - physicalNetwork: physnet1
    bridge: br-ex
    # The NIC, bond or VLAN device that leads to this network. It must not have an IP address.
    # interface: eth1
    # The upstream router. A gateway that gets no answer from it loses its ports to one that does.
    # probe: {address: 203.0.113.1}
  # A certificate that grants access to the Southbound database only. By default, the nodes use the
  # central's certificate (see docs/operator/security.md).
  # nodeClientSecretName: ovn-node-client
