---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ovn-chassis-controller
  namespace: ovn-chassis-system
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ovn-chassis-controller
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
rules:
# Read user-managed resources, and update their finalizers and status.
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassis]
  verbs: [get, list, watch, patch, update]
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassis/status]
  verbs: [get, patch, update]
# Required to set owner references if OwnerReferencesPermissionEnforcement is enabled.
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassis/finalizers]
  verbs: [update]
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovncentrals]
  verbs: [get, list, watch]
# Exchange spec and status with the agents.
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassisnodes]
  verbs: [get, list, watch, create, patch, update, delete]
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassisnodes/status]
  verbs: [get, patch, update]
# Read the role labels, and write the owner label and its annotations.
- apiGroups: [""]
  resources: [nodes]
  verbs: [get, list, watch, patch]
# Write the ConfigMap CHASSIS-nodes.
- apiGroups: [""]
  resources: [configmaps]
  verbs: [get, list, watch, create, patch, update, delete]
# Manage the maintenance Jobs and their status. The finalizers permission lets a Job own the pod
# that logs the cause of its failure.
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list, watch, create, patch, update, delete]
- apiGroups: [batch]
  resources: [jobs/status]
  verbs: [get, patch, update]
- apiGroups: [batch]
  resources: [jobs/finalizers]
  verbs: [update]
# Track the pods of the daemons. Creating pods is granted per namespace, because a pod gives its node
# the rights of the namespace's default ServiceAccount.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch]
- apiGroups: [events.k8s.io, ""]
  resources: [events]
  verbs: [create, patch]
---
# Read access is aggregated into the default `view` role, and through it into `edit` and `admin`.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ovn-chassis-view
  labels:
    app.kubernetes.io/name: ovn-chassis
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassis, ovnchassisnodes]
  verbs: [get, list, watch]
---
# Write access is not aggregated, so a cluster administrator must bind this role explicitly. Anyone
# who can write an OVNChassis in any namespace can drain any node and, with the operator, run any
# image as root on it.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ovn-chassis-edit
  labels: {app.kubernetes.io/name: ovn-chassis}
rules:
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassis]
  verbs: [get, list, watch, create, patch, update, delete, deletecollection]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ovn-chassis-controller
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ovn-chassis-controller}
subjects:
- {kind: ServiceAccount, name: ovn-chassis-controller, namespace: ovn-chassis-system}
---
# Leader election.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ovn-chassis-leader
  namespace: ovn-chassis-system
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, list, watch, create, patch, update]
---
# Manage the pods and PodDisruptionBudgets that make `kubectl drain` wait for gateway ports.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ovn-chassis-drain-blockers
  namespace: ovn-chassis-system
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
rules:
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [list, watch, create, delete]
- apiGroups: [""]
  resources: [pods]
  verbs: [create, delete]
# The Deployment owns them, so that they are deleted with it.
- apiGroups: [apps]
  resources: [deployments]
  resourceNames: [ovn-chassis-controller]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ovn-chassis-leader
  namespace: ovn-chassis-system
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ovn-chassis-leader}
subjects:
- {kind: ServiceAccount, name: ovn-chassis-controller, namespace: ovn-chassis-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ovn-chassis-drain-blockers
  namespace: ovn-chassis-system
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ovn-chassis-drain-blockers}
subjects:
- {kind: ServiceAccount, name: ovn-chassis-controller, namespace: ovn-chassis-system}
