# Chassis for OVN databases that you run yourself, here a Raft cluster with TLS.
# Create the namespace and the Secret first:
#   kubectl create namespace ovn
#   kubectl label namespace ovn pod-security.kubernetes.io/enforce=privileged
#   kubectl create secret generic ovn-client -n ovn \
#     --from-file=tls.crt --from-file=tls.key --from-file=ca.crt
# Server certificates from ovs-pki need the chart value ovsdbVerify=chain (docs/security.md).
apiVersion: ovn.openstack.c5c3.io/v1alpha1
kind: OVNChassis
metadata:
  name: chassis
  namespace: ovn
spec:
  central:
    northbound: ssl:192.0.2.1:6641,ssl:192.0.2.2:6641,ssl:192.0.2.3:6641
    southbound: ssl:192.0.2.1:6642,ssl:192.0.2.2:6642,ssl:192.0.2.3:6642
    clientSecretName: ovn-client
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
  # Tunnels use the Node's InternalIP, unless you specify a tunnel network:
  # encapCIDRs: [10.20.0.0/24]
  # If the hosts already keep conf.db outside /var/lib/openvswitch, set this now. It is immutable:
  # ovs:
  #   databaseDirectory: /etc/openvswitch
