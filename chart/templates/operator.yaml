{{- if .Values.operator.enabled }}
# What the operator needs in addition to the controller. These rights lead to root on every node.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ovn-chassis-operator
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
rules:
# Run the daemons and the agents.
- apiGroups: [apps]
  resources: [daemonsets]
  verbs: [get, list, watch, create, patch, update, delete]
# Replace their pods in a rollout. The policy ovn-chassis-pods limits this to those pods.
- apiGroups: [""]
  resources: [pods]
  verbs: [patch, delete]
# Create the pod that logs why a Job failed.
- apiGroups: [""]
  resources: [pods]
  verbs: [create]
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
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ovn-chassis-operator
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ovn-chassis-operator}
subjects:
- {kind: ServiceAccount, name: ovn-chassis-controller, namespace: {{ .Release.Namespace }}}
---
# Read the databases' client certificates, and keep copies of those in use. The names depend on the
# OVNChassis, so resourceNames cannot be used. This is a separate role so that it can be bound per
# namespace (see docs/operator/security.md).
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
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ovn-chassis-secrets
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
spec:
  policyName: ovn-chassis-secrets
  validationActions: [Deny]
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
  name: ovn-chassis-pods
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
spec:
  policyName: ovn-chassis-pods
  validationActions: [Deny]
{{- if .Values.readAllSecrets }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ovn-chassis-secrets
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ovn-chassis-secrets}
subjects:
- {kind: ServiceAccount, name: ovn-chassis-controller, namespace: {{ .Release.Namespace }}}
{{- end }}
{{- end }}
