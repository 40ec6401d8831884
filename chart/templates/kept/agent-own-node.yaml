# Allows an agent to write only the status of its own node's OVNChassisNode, in its own namespace
# and OVNChassis, excluding status.lifecycle. The node is identified by the token: the API server
# adds the node of the token's pod to the user info (`authentication.kubernetes.io/node-name`). A
# compromised node can therefore write only its own object.
#
# The policy applies to every user who can write but not create OVNChassisNodes. This distinguishes
# agents from the controller and from administrators, regardless of their ServiceAccount names and
# of how they were granted the agent role.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ovn-chassis-agent-own-node
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [ovn.openstack.c5c3.io]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      resources: [ovnchassisnodes, ovnchassisnodes/status]
      scope: Namespaced
  matchConditions:
  - name: may-not-create-them
    expression: >-
      !authorizer.group('ovn.openstack.c5c3.io').resource('ovnchassisnodes')
      .namespace(request.namespace).check('create').allowed()
  variables:
  - name: nodeOfToken
    expression: >-
      request.userInfo.?extra[?'authentication.kubernetes.io/node-name'].orValue([]).join(',')
  - name: accountsOfNamespace
    expression: "'system:serviceaccount:' + request.namespace + ':'"
  - name: account
    expression: variables.accountsOfNamespace + object.spec.chassisName + '-agent'
  # In sidecar mode, the agent has the ServiceAccount of somebody else's pod.
  - name: isExternal
    expression: object.spec.?external.orValue(false)
  validations:
  - expression: request.operation == 'UPDATE' && request.subResource == 'status'
    messageExpression: >-
      'an agent may write only the status of an OVNChassisNode, not ' + request.name + ' itself'
  - expression: >-
      variables.isExternal
      ? request.userInfo.username.startsWith(variables.accountsOfNamespace)
      : request.userInfo.username == variables.account
    messageExpression: >-
      'only ' + (variables.isExternal ? variables.accountsOfNamespace + '*' : variables.account) +
      ' and the controller may write the status of OVNChassisNode ' + request.name +
      ', not ' + request.userInfo.username
  - expression: variables.nodeOfToken == request.name
    messageExpression: >-
      variables.nodeOfToken == ''
      ? 'the token of ' + request.userInfo.username + ' is bound to no node: agents use the token of their own pod'
      : 'the agent of node ' + variables.nodeOfToken + ' may not write the status of OVNChassisNode ' + request.name
  - expression: object.?status.?lifecycle == oldObject.?status.?lifecycle
    message: status.lifecycle is the controller's; an agent may not change it
  # The CRD keeps fields that it does not know, and so cannot limit their size. JSON takes up to six
  # bytes for a character, and the rest of etcd's 1.5 MiB is for the controller.
  - expression: >-
      !has(object.status) || size('%s'.format([object.status.filter(field, field != 'lifecycle')
      .map(field, [field, object.status[field]])])) <= 196608
    message: the status that an agent reports may have at most 196,608 characters
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ovn-chassis-agent-own-node
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  policyName: ovn-chassis-agent-own-node
  validationActions: [Deny]
