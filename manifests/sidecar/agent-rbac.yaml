apiVersion: v1
kind: ServiceAccount
metadata:
  name: chassis
  namespace: openstack
---
# Lets each agent report the status of its own node.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: chassis
  namespace: openstack
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ovn-chassis-agent}
subjects:
- {kind: ServiceAccount, name: chassis, namespace: openstack}
