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
# Track the pods of the daemons, and create drain blockers and the pod that logs why a Job failed.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, create]
- apiGroups: [events.k8s.io, ""]
  resources: [events]
  verbs: [create, patch]
# Run the daemons and the agents.
- apiGroups: [apps]
  resources: [daemonsets]
  verbs: [get, list, watch, create, patch, update, delete]
# Replace their pods in a rollout. The policy ovn-chassis-pods limits this to those pods.
- apiGroups: [""]
  resources: [pods]
  verbs: [patch, delete]
- apiGroups: [""]
  resources: [serviceaccounts]
  verbs: [get, list, watch, create, patch, update, delete]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [rolebindings]
  verbs: [get, list, watch, create, patch, update, delete]
# Request per-node certificates (spec.nodeCertificates) from cert-manager.
- apiGroups: [cert-manager.io]
  resources: [certificaterequests]
  verbs: [get, list, watch, create, delete]
# The only role that the controller's RoleBindings may grant.
- apiGroups: [rbac.authorization.k8s.io]
  resources: [clusterroles]
  resourceNames: [ovn-chassis-agent]
  verbs: [bind]
# Only Events report why a pod cannot be created.
- apiGroups: [""]
  resources: [events]
  verbs: [list]
---
# Read the databases' client certificates, and keep copies of those in use. The names depend on the
# OVNChassis, so resourceNames cannot be used. This is a separate role so that it can be bound per
# namespace (see docs/security.md).
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ovn-chassis-secrets
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
rules:
- apiGroups: [""]
  resources: [secrets]
  # With OwnerReferencesPermissionEnforcement, adopting an orphaned copy requires delete.
  verbs: [get, create, update, delete]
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
# Write access is not aggregated. Anyone who can write an OVNChassis in any namespace can run any
# image as root on any node (`spec.image`, `spec.nodeSelector`), so a cluster administrator must
# bind this role explicitly.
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
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ovn-chassis-secrets
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ovn-chassis-secrets}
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
  verbs: [delete]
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
---
# RBAC can restrict neither the names nor the type of the Secrets that the controller writes.
# Without this policy, it could overwrite any Secret, or get a token for any ServiceAccount.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ovn-chassis-secrets
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [CREATE, UPDATE, DELETE]
      resources: [secrets]
  matchConditions:
  - name: is-controller
    expression: >-
      request.userInfo.?username.orValue('')
      .matches('^system:serviceaccount:[^:]+:ovn-chassis-controller$')
  validations:
  - expression: >-
      [object, oldObject].all(secret, secret == null || (secret.type == 'Opaque' &&
      secret.metadata.name.matches('-(node|controller)-tls$') &&
      secret.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') ==
      'ovn-chassis-controller'))
    reason: Forbidden
    message: the controller may write only its own copies of the client certificates
---
# RBAC cannot restrict which pods the controller changes or deletes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ovn-chassis-pods
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [UPDATE, DELETE]
      resources: [pods]
  matchConditions:
  - name: is-controller
    expression: >-
      request.userInfo.?username.orValue('')
      .matches('^system:serviceaccount:[^:]+:ovn-chassis-controller$')
  validations:
  - expression: >-
      oldObject.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') ==
      'ovn-chassis-controller'
    reason: Forbidden
    message: the controller may change and delete only its own pods
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ovn-chassis-secrets
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
spec:
  policyName: ovn-chassis-secrets
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ovn-chassis-pods
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
spec:
  policyName: ovn-chassis-pods
  validationActions: [Deny]
