# Lets the controller create the pod that `kubectl logs job/JOB` reads after a Job has failed. Apply
# this file only if the ServiceAccount `default` of the namespace has no rights, because the pod runs
# under it. The Job's status and an event report the cause too.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ovn-chassis-job-log
  namespace: openstack
rules:
- {apiGroups: [""], resources: [pods], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ovn-chassis-job-log
  namespace: openstack
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ovn-chassis-job-log}
subjects:
- {kind: ServiceAccount, name: ovn-chassis-controller, namespace: ovn-chassis-system}
