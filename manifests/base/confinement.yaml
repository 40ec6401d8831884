---
# RBAC cannot say which pods, Jobs and ConfigMaps the controller may write, or which parts of a Node.
# Without this policy, each of these permissions would lead to root on the nodes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ovn-chassis-confinement
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [CREATE, UPDATE, DELETE]
      resources: [pods, configmaps, nodes]
    - apiGroups: [batch]
      apiVersions: [v1]
      operations: [CREATE, UPDATE, DELETE]
      resources: [jobs, jobs/status]
    - apiGroups: [policy]
      apiVersions: [v1]
      operations: [CREATE, UPDATE, DELETE]
      resources: [poddisruptionbudgets]
    - apiGroups: [ovn.openstack.c5c3.io]
      apiVersions: ["*"]
      operations: [UPDATE]
      resources: [ovnchassis]
  matchConditions:
  # With the operator, the controller may create DaemonSets, which leads to root anyway.
  - name: is-controller-without-operator
    expression: >-
      request.userInfo.?username.orValue('')
      .matches('^system:serviceaccount:[^:]+:ovn-chassis-controller$') &&
      !authorizer.group('apps').resource('daemonsets').check('create').allowed()
  variables:
  # A kustomize overlay replaces the text between the single quotes in the first two.
  - name: image
    expression: "'ovn-chassis:0.2.0'"
  - name: pullSecrets
    expression: "['']"
  - name: ownNamespace
    expression: request.userInfo.username.split(':')[2]
  - name: kind
    expression: request.kind.kind
  - name: new
    expression: dyn(object)
  - name: old
    expression: dyn(oldObject)
  - name: versions
    expression: "[variables.new, variables.old].filter(version, version != null)"
  - name: createsPod
    expression: variables.kind == 'Pod' && request.operation == 'CREATE'
  - name: createsJob
    expression: variables.kind == 'Job' && request.operation == 'CREATE'
  - name: hasPodSpec
    expression: variables.createsPod || variables.createsJob
  - name: pod
    expression: "variables.createsJob ? variables.new.spec.template.spec : variables.new.spec"
  - name: container
    expression: variables.pod.containers[0]
  - name: isDrainBlocker
    expression: >-
      variables.kind in ['Pod', 'PodDisruptionBudget'] && request.namespace == variables.ownNamespace &&
      variables.versions.all(version, version.metadata.name.startsWith('gateway-ports-') &&
      version.metadata.?labels[?'app.kubernetes.io/name'].orValue('') == 'ovn-chassis-drain-blocker')
  # Each list starts with what the controller writes. The rest is what the API server, its admission
  # plugins and common webhooks add before this policy sees the object.
  - name: unknownFields
    expression: >-
      variables.pod.filter(field, !(field in [
      'affinity', 'automountServiceAccountToken', 'containers', 'enableServiceLinks',
      'imagePullSecrets', 'restartPolicy', 'terminationGracePeriodSeconds', 'tolerations',
      'activeDeadlineSeconds', 'dnsConfig', 'dnsPolicy', 'nodeSelector', 'preemptionPolicy',
      'priority', 'priorityClassName', 'schedulerName', 'schedulingGates', 'securityContext',
      'serviceAccount', 'serviceAccountName', 'topologySpreadConstraints'] +
      (variables.createsJob ? ['nodeName'] : []))) +
      variables.pod.?affinity.orValue({}).filter(field, field != 'nodeAffinity') +
      variables.pod.?securityContext.orValue({}).filter(field, !(field in [
      'fsGroup', 'fsGroupChangePolicy', 'runAsGroup', 'runAsNonRoot', 'runAsUser',
      'seLinuxOptions', 'seccompProfile', 'supplementalGroups'])) +
      variables.container.filter(field, !(field in [
      'command', 'image', 'imagePullPolicy', 'name', 'resources', 'securityContext',
      'env', 'resizePolicy', 'terminationMessagePath', 'terminationMessagePolicy'])) +
      (variables.createsJob ? variables.new.spec.filter(field, !(field in [
      'activeDeadlineSeconds', 'backoffLimit', 'completions', 'managedBy', 'parallelism',
      'template', 'ttlSecondsAfterFinished',
      'completionMode', 'manualSelector', 'podReplacementPolicy', 'selector', 'suspend'])) : [])
  - name: labels
    expression: variables.new.metadata.?labels.orValue({})
  # Labels and annotations can ask a webhook or a network plugin for an identity or a network.
  - name: unknownKeys
    expression: >-
      variables.labels.filter(key, !(key in [
      'app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/managed-by',
      'sidecar.istio.io/inject'] + (variables.isDrainBlocker ? [] : [
      'app.kubernetes.io/component', 'batch.kubernetes.io/controller-uid',
      'batch.kubernetes.io/job-name', 'controller-uid', 'job-name']))) +
      variables.new.metadata.?annotations.orValue({}).filter(key, !(key in [
      'kubectl.kubernetes.io/default-container', 'linkerd.io/inject', 'ovn.openstack.c5c3.io/node',
      'kubernetes.io/limit-ranger', 'openshift.io/scc', 'seccomp.security.alpha.kubernetes.io/pod',
      'security.openshift.io/validated-scc-subject-type']))
  validations:
  - expression: "!variables.hasPodSpec || size(variables.unknownFields) == 0"
    reason: Forbidden
    messageExpression: >-
      "the controller's pods and Jobs may not set " + variables.unknownFields.join(', ')
  # A kubelet can request a token for the ServiceAccount of any of its pods, mounted or not. RBAC
  # limits the namespaces, because `default` may have rights in some.
  - expression: >-
      !variables.hasPodSpec || (!variables.pod.?automountServiceAccountToken.orValue(true) &&
      ['serviceAccountName', 'serviceAccount'].all(field,
      variables.pod[?field].orValue('default') == 'default'))
    reason: Forbidden
    message: the controller's pods must have the ServiceAccount default, without its token
  - expression: >-
      !variables.hasPodSpec || (variables.container.?securityContext.orValue({}) == {
      'runAsNonRoot': dyn(true), 'runAsUser': dyn(65532), 'runAsGroup': dyn(65532),
      'privileged': dyn(false), 'allowPrivilegeEscalation': dyn(false),
      'readOnlyRootFilesystem': dyn(true), 'capabilities': dyn({'drop': ['ALL']}),
      'seccompProfile': dyn({'type': 'RuntimeDefault'})} &&
      variables.pod.?securityContext.?seccompProfile.?type.orValue('RuntimeDefault') == 'RuntimeDefault' &&
      variables.pod.?securityContext.?seLinuxOptions.orValue({}).all(field, field == 'level'))
    reason: Forbidden
    message: the controller's pods must run without privileges
  # Gardener and others point every container at the API server, with variables that the kubelet sets
  # anyway. Another variable could change what the program does, and `valueFrom` could read a Secret.
  - expression: >-
      !variables.hasPodSpec || variables.container.?env.orValue([]).all(variable,
      variable.name.matches('^KUBERNETES_(SERVICE|PORT)(_[A-Z0-9_]+)?$') && !has(variable.valueFrom))
    reason: Forbidden
    message: the controller's pods may have no env, other than plain values for the address of the API server
  # Other resources are devices. The termination message is a writable file at any path.
  - expression: >-
      !variables.hasPodSpec || (['requests', 'limits'].all(field,
      variables.container.?resources[?field].orValue({}).all(resource,
      resource in ['cpu', 'memory', 'ephemeral-storage'])) &&
      variables.container.terminationMessagePath == '/dev/termination-log')
    reason: Forbidden
    message: the controller's pods may have no devices or files of the host
  - expression: >-
      !variables.hasPodSpec || (size(variables.pod.containers) == 1 &&
      size(variables.container.?command.orValue([])) == 4 &&
      variables.container.command[0] == 'ovn-chassis' &&
      variables.container.command[1] == (variables.isDrainBlocker ? 'pause' : 'echo') &&
      variables.container.command[2] == '--' &&
      (variables.isDrainBlocker || variables.pod.restartPolicy == 'Never'))
    reason: Forbidden
    message: the controller's pods may have only one container, which prints a message
  # The kubelet would evict other pods to admit a critical one.
  - expression: "!variables.hasPodSpec || !variables.pod.?priorityClassName.orValue('').startsWith('system-')"
    reason: Forbidden
    message: the controller's pods may not be critical
  # Another controller could adopt an object that has none.
  - expression: >-
      !variables.hasPodSpec || (!has(variables.new.metadata.finalizers) &&
      variables.new.metadata.?ownerReferences.orValue([]).map(owner,
      owner.?controller.orValue(false) ? owner.kind : '') ==
      [variables.createsJob ? 'OVNChassis' : variables.isDrainBlocker ? 'PodDisruptionBudget' : 'Job'])
    reason: Forbidden
    message: the controller's pods and Jobs must have their usual owner, and no finalizers
  # The template of a Job is exempt from the next four rules, because it never runs. A drain thus
  # goes on during an upgrade, and if a webhook labels the template.
  - expression: "!variables.createsPod || variables.container.image == variables.image"
    reason: Forbidden
    message: the controller's pods must have the controller's image
  # A kubelet may read every Secret that one of its pods names, whatever its type.
  - expression: >-
      !variables.createsPod ||
      variables.pod.?imagePullSecrets.orValue([]).all(secret, secret.name in variables.pullSecrets)
    reason: Forbidden
    message: the controller's pods may name only the Secrets in the chart's imagePullSecrets
  - expression: "!variables.createsPod || size(variables.unknownKeys) == 0"
    reason: Forbidden
    messageExpression: >-
      "the controller's pods may not have the label or annotation " + variables.unknownKeys.join(', ')
  # With other values, the selectors of Services, workloads and NetworkPolicies could match.
  - expression: >-
      !variables.createsPod ||
      (variables.labels[?'app.kubernetes.io/managed-by'].orValue('') == 'ovn-chassis-controller' &&
      (variables.isDrainBlocker ?
      variables.labels[?'app.kubernetes.io/instance'].orValue('') == variables.new.metadata.name :
      variables.labels[?'app.kubernetes.io/name'].orValue('') == 'ovn-chassis' &&
      variables.labels[?'app.kubernetes.io/component'].orValue('') in ['apply', 'evacuate', 'chassis-del']))
    reason: Forbidden
    message: the controller's pods may not have the labels of other pods
  - expression: variables.kind != 'Pod' || request.operation == 'CREATE' || variables.isDrainBlocker
    reason: Forbidden
    message: the controller may delete only the pods of its drain blockers
  - expression: >-
      variables.kind != 'PodDisruptionBudget' || (variables.isDrainBlocker && variables.versions.all(budget,
      budget.spec.?selector.?matchLabels[?'app.kubernetes.io/name'].orValue('') == 'ovn-chassis-drain-blocker'))
    reason: Forbidden
    message: the controller may write only the PodDisruptionBudgets of its drain blockers
  - expression: >-
      variables.kind != 'Job' ||
      variables.versions.all(job, job.spec.?managedBy.orValue('') == 'ovn.openstack.c5c3.io/ovn-chassis')
    reason: Forbidden
    message: the controller may write only Jobs that it manages
  - expression: >-
      variables.kind != 'Job' || request.operation != 'UPDATE' ||
      (variables.versions.all(job, job.spec.all(field, field == 'ttlSecondsAfterFinished' ||
      variables.new.spec[?field] == variables.old.spec[?field])) &&
      ['ownerReferences', 'finalizers'].all(field,
      variables.new.metadata[?field] == variables.old.metadata[?field]))
    reason: Forbidden
    message: the controller may not change a Job's owner, finalizers or spec, except for its expiry
  - expression: >-
      variables.kind != 'ConfigMap' ||
      variables.versions.all(map, map.metadata.name.endsWith('-nodes') && !has(map.binaryData) &&
      map.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'ovn-chassis-controller')
    reason: Forbidden
    message: the controller may write only its own ConfigMaps that list the nodes
  # A script on the nodes may source an entry.
  - expression: >-
      variables.kind != 'ConfigMap' || request.operation == 'DELETE' ||
      variables.new.?data.orValue({}).all(node, variables.new.data[node].matches('^([A-Z_]+=[-\\w.:,]*\\n)*$'))
    reason: Forbidden
    message: an entry of a node may only assign plain values
  - expression: >-
      !(variables.kind in ['Node', 'OVNChassis']) ||
      (variables.new.?spec == variables.old.?spec &&
      variables.new.metadata.?ownerReferences == variables.old.metadata.?ownerReferences)
    reason: Forbidden
    message: the controller may not change the spec or the owner of a Node or an OVNChassis
  - expression: >-
      variables.kind != 'Node' ||
      (variables.new.metadata.?finalizers == variables.old.metadata.?finalizers &&
      ['labels', 'annotations'].all(field, variables.versions.all(node,
      node.metadata[?field].orValue({}).all(key, key.startsWith('ovn.openstack.c5c3.io/') ||
      variables.new.metadata[?field][?key] == variables.old.metadata[?field][?key]))))
    reason: Forbidden
    message: the controller may change only its own labels and annotations of a Node
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ovn-chassis-confinement
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
spec:
  policyName: ovn-chassis-confinement
  validationActions: [Deny]
