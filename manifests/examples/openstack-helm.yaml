# Chassis for openstack-helm or Atmosphere. This replaces the openvswitch chart and the
# ovn-controller DaemonSet of the ovn chart (manifests.daemonset_ovn_controller: false). The ovn
# chart still runs the databases and northd. If the nodes are in use, follow docs/operator/migrate.md.
apiVersion: ovn.openstack.c5c3.io/v1alpha1
kind: OVNChassis
metadata:
  name: chassis
  namespace: openstack
spec:
  # With several replicas, list every member (ovn-ovsdb-nb-1 and so on), separated by commas.
  central:
    northbound: tcp:ovn-ovsdb-nb-0.ovn-ovsdb-nb.openstack.svc.cluster.local:6641
    southbound: tcp:ovn-ovsdb-sb-0.ovn-ovsdb-sb.openstack.svc.cluster.local:6642
  # The node labels, zone and bridge mapping are the defaults of the ovn chart.
  # `ovn-chassis drain` removes these labels, and needs a confirmation if unrelated workloads
  # select them too.
  nodeSelector:
    openvswitch: enabled
  gateway:
    nodeSelector:
      l3-agent: enabled
  availabilityZones: [nova]
  bridgeMappings:
  - physicalNetwork: external
    bridge: br-ex
    # The NIC, bond or VLAN device that leads to this network. It must not have an IP address.
    # interface: eth1
    # The upstream router. A gateway that gets no answer from it loses its ports to one that does.
    # probe: {address: 203.0.113.1}
  # Replace the domain. The result must equal the Host column of `openstack compute service list`.
  hostnameTemplate: "{shortName}.example.org"
  ovs:
    # Nova connects to tcp:127.0.0.1:6640. Remove this for Atmosphere, which uses the socket.
    localPort: 6640
    # Some charts wait for an Open vSwitch pod with these labels on their node.
    podLabels:
      application: openvswitch
      component: server
  controller:
    # Nova, libvirt and the metadata agent wait for a pod with these labels on their node.
    podLabels:
      application: ovn
      component: ovn-controller
