# For each OVNChassis, the operator binds this role to the agents' ServiceAccount in that
# namespace. In sidecar mode, you do. RBAC cannot restrict an agent to its own node's object, so the
# policy in agent-own-node.yaml does that.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ovn-chassis-agent
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: agent}
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
rules:
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassisnodes]
  verbs: [get, list, watch]
- apiGroups: [ovn.openstack.c5c3.io]
  resources: [ovnchassisnodes/status]
  verbs: [patch, update]
