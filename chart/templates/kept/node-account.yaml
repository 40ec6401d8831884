# The ovn-chassis labels and annotations on a Node determine whether it runs the daemons and
# receives the database certificate. This policy prevents nodes (group system:nodes) from writing
# any key under openstack.c5c3.io or its subdomains, and from writing finalizers, with which a node
# could keep an administrator from deleting it.
#
# A kubelet may still register with the role labels (--node-labels). It may never write the
# annotations or the label that the DaemonSets select, even at registration.
#
# A bug here would make nodes NotReady. Therefore, the matchConditions skip updates that change none
# of these, no expression can fail, and the reason is Forbidden, which makes a kubelet continue with
# the existing Node.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ovn-chassis-node-account
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [""]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      resources: [nodes, nodes/status]
  matchConditions:
  - name: is-a-node
    expression: "'system:nodes' in request.userInfo.?groups.orValue([])"
  - name: changes-metadata
    expression: >-
      request.operation == 'CREATE' ||
      object.metadata.?labels != oldObject.metadata.?labels ||
      object.metadata.?annotations != oldObject.metadata.?annotations ||
      object.metadata.?finalizers != oldObject.metadata.?finalizers
  variables:
  - name: labels
    expression: object.metadata.?labels.orValue({})
  - name: annotations
    expression: object.metadata.?annotations.orValue({})
  - name: oldLabels
    expression: "request.operation == 'CREATE' ? {} : oldObject.metadata.?labels.orValue({})"
  - name: oldAnnotations
    expression: "request.operation == 'CREATE' ? {} : oldObject.metadata.?annotations.orValue({})"
  # The protected keys in each of the four maps. A key contains at most one slash.
  - name: ours
    expression: >-
      [variables.labels, variables.oldLabels, variables.annotations, variables.oldAnnotations].map(entries,
      entries.filter(key, key.startsWith('openstack.c5c3.io/') || key.contains('.openstack.c5c3.io/')))
  - name: refusedLabels
    expression: >-
      request.operation == 'CREATE'
      ? variables.ours[0].filter(key, key == 'ovn.openstack.c5c3.io/chassis-owner')
      : (variables.ours[0] + variables.ours[1]).filter(key, variables.labels[?key] != variables.oldLabels[?key])
  - name: refusedAnnotations
    expression: >-
      (variables.ours[2] + variables.ours[3]).filter(key, variables.annotations[?key] != variables.oldAnnotations[?key])
  validations:
  - expression: variables.refusedLabels.size() == 0
    reason: Forbidden
    messageExpression: >-
      'a node may not write its label ' + variables.refusedLabels[0] +
      (variables.refusedLabels[0] == 'ovn.openstack.c5c3.io/chassis-owner'
      ? ': only the controller of ovn-chassis sets it'
      : ': an administrator must use kubectl label node ' + object.metadata.name)
  - expression: variables.refusedAnnotations.size() == 0
    reason: Forbidden
    messageExpression: >-
      'a node may not write its annotation ' + variables.refusedAnnotations[0] +
      ': an administrator must use kubectl annotate node ' + object.metadata.name
  - expression: >-
      object.metadata.?finalizers.orValue([]) ==
      (request.operation == 'CREATE' ? [] : oldObject.metadata.?finalizers.orValue([]))
    reason: Forbidden
    message: a node may not write its finalizers
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ovn-chassis-node-account
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  policyName: ovn-chassis-node-account
  validationActions: [Deny]
