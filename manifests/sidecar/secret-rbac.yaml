# Lets the controller read its client certificate for the OVN databases, and no other Secret. It is
# not needed for tcp: addresses.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ovn-chassis-client-certificate
  namespace: openstack
rules:
- {apiGroups: [""], resources: [secrets], resourceNames: [ovn-client], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ovn-chassis-client-certificate
  namespace: openstack
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ovn-chassis-client-certificate}
subjects:
- {kind: ServiceAccount, name: ovn-chassis-controller, namespace: ovn-chassis-system}
