apiVersion: v1
kind: ServiceAccount
metadata:
  name: ovn-chassis-controller
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ovn-chassis-controller
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
rules:
# The users' objects: read, finalizer and status.
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassis]
  verbs: [get, list, watch, patch, update]
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassis/status]
  verbs: [get, patch, update]
# To be named as owner of what it creates, where the API server checks that.
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassis/finalizers]
  verbs: [update]
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovncentrals]
  verbs: [get, list, watch]
# To detect that another chart has replaced the CRD.
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [ovnchassis.ovn.openstack.c5c3.io]
  verbs: [list, watch]
# The channel to the agents.
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassisnodes]
  verbs: [get, list, watch, create, patch, update, delete]
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassisnodes/status]
  verbs: [get, patch, update]
# Labels decide the roles; ours and two annotations are written.
- apiGroups: [""]
  resources: [nodes]
  verbs: [get, list, watch, patch]
# What it renders.
- apiGroups: [apps]
  resources: [daemonsets]
  verbs: [get, list, watch, create, patch, update, delete]
- apiGroups: [""]
  resources: [configmaps, serviceaccounts]
  verbs: [get, list, watch, create, patch, update, delete]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [rolebindings]
  verbs: [get, list, watch, create, patch, update, delete]
# The nodes' own certificates (spec.nodeCertificates), which cert-manager signs.
- apiGroups: [cert-manager.io]
  resources: [certificaterequests]
  verbs: [get, list, watch, create, delete]
# The one role that those bindings may grant.
- apiGroups: [rbac.authorization.k8s.io]
  resources: [clusterroles]
  resourceNames: [ovn-chassis-agent]
  verbs: [bind]
# Jobs as handles; their status by the Job API's rules, and the finalizer permission to own the pod that prints a cause.
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list, watch, create, patch, update, delete]
- apiGroups: [batch]
  resources: [jobs/status]
  verbs: [get, patch, update]
- apiGroups: [batch]
  resources: [jobs/finalizers]
  verbs: [update]
# Standbys, pods that are still ending, and the pod that prints why a Job failed.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, create]
- apiGroups: [events.k8s.io, ""]
  resources: [events]
  verbs: [create, patch]
# Only Events say why a pod cannot be created or cannot mount its volumes.
- apiGroups: [""]
  resources: [events]
  verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ovn-chassis-controller
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ovn-chassis-controller}
subjects:
- {kind: ServiceAccount, name: ovn-chassis-controller, namespace: {{ .Release.Namespace }}}
---
# The client certificates of the databases. Names are the users', so RBAC cannot list them; a role of its own, so that it
# can be bound in single namespaces instead (docs/security.md).
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ovn-chassis-secrets
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
rules:
- apiGroups: [""]
  resources: [secrets]
  verbs: [get]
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
---
# Who leads.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ovn-chassis-leader
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, list, watch, create, patch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ovn-chassis-leader
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ovn-chassis-leader}
subjects:
- {kind: ServiceAccount, name: ovn-chassis-controller, namespace: {{ .Release.Namespace }}}
---
# Reading joins the roles that clusters hand out to people: `view`, and with it `edit` and `admin`.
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
# Writing joins none of them. Whoever may write an OVNChassis, in whatever namespace, can run any image as root on any node
# (`spec.image`, `spec.nodeSelector`). A cluster administrator binds this role to those who may.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ovn-chassis-edit
  labels: {app.kubernetes.io/name: ovn-chassis}
rules:
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassis]
  verbs: [get, list, watch, create, patch, update, delete, deletecollection]
