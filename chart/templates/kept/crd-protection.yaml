# Rejects the deletion of a CRD with the label ovn.openstack.c5c3.io/protected-by, and an update
# that removes fields from it. CobaltCore ships a CRD with the same name as ours. Under that one,
# the API server would prune our other fields, and the controller would roll out their defaults.
#
# The label's value is the version of ovn-chassis. An update that sets another version may remove
# fields, so that a rollback works. Removing the label lifts the protection.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ovn-chassis-crd-protection
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  failurePolicy: Fail
  matchConstraints:
    objectSelector:
      matchExpressions:
      - {key: ovn.openstack.c5c3.io/protected-by, operator: Exists}
    resourceRules:
    - apiGroups: [apiextensions.k8s.io]
      apiVersions: [v1]
      operations: [UPDATE, DELETE]
      resources: [customresourcedefinitions]
  # The selector also matches if only the new object has the label, as in an installation over
  # CobaltCore's CRD.
  matchConditions:
  - name: is-protected
    expression: "oldObject.metadata.?labels[?'ovn.openstack.c5c3.io/protected-by'].hasValue()"
  variables:
  - name: oldVersion
    expression: "oldObject.metadata.labels['ovn.openstack.c5c3.io/protected-by']"
  - name: newVersion
    expression: >-
      object.metadata.?labels[?'ovn.openstack.c5c3.io/protected-by'].orValue(variables.oldVersion)
  # The paths of all fields in the old and in the new schema. CEL has no recursion, so each pair of
  # lines descends one level. It cannot flatten lists either, so they are joined and split again.
  - name: paths
    expression: >-
      [oldObject, object].map(crd, crd.spec.versions.filter(version, version.storage).map(version,
      version.schema.openAPIV3Schema.?properties.orValue({})).map(level1,
      level1.map(a, a + ' ' +
      [level1[a].?items.orValue(level1[a]).?properties.orValue({})].map(level2,
      level2.map(b, [a, b].join('.') + ' ' +
      [level2[b].?items.orValue(level2[b]).?properties.orValue({})].map(level3,
      level3.map(c, [a, b, c].join('.') + ' ' +
      [level3[c].?items.orValue(level3[c]).?properties.orValue({})].map(level4,
      level4.map(d, [a, b, c, d].join('.') + ' ' +
      [level4[d].?items.orValue(level4[d]).?properties.orValue({})].map(level5,
      level5.map(e, [a, b, c, d, e].join('.') + ' ' +
      [level5[e].?items.orValue(level5[e]).?properties.orValue({})].map(level6,
      level6.map(f, [a, b, c, d, e, f].join('.')
      ).join(' '))[0]).join(' '))[0]).join(' '))[0]).join(' '))[0]).join(' '))[0]).join(' '))[0]
      .split(' '))
  - name: removed
    expression: "variables.paths[0].filter(path, path != '' && !(path in variables.paths[1]))"
  - name: override
    expression: >-
      'To proceed anyway, stop the ovn-chassis controller and run: kubectl label crd ' +
      oldObject.metadata.name + ' ovn.openstack.c5c3.io/protected-by-'
  validations:
  - expression: request.operation != 'DELETE'
    reason: Forbidden
    messageExpression: >-
      'deleting this CRD deletes all of its objects, which stops Open vSwitch on their nodes. ' +
      variables.override
  - expression: >-
      request.operation != 'UPDATE' || variables.newVersion != variables.oldVersion ||
      size(variables.removed) == 0
    reason: Forbidden
    messageExpression: >-
      'this update would prune fields that ovn-chassis uses (' + string(size(variables.removed)) +
      ', including ' + variables.removed.min() + '). If another chart ships this CRD, stop it from
      replacing CRDs: with Flux, set spec.install.crds and spec.upgrade.crds of its HelmRelease to
      Create. ' + variables.override
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ovn-chassis-crd-protection
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: policy}
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  policyName: ovn-chassis-crd-protection
  validationActions: [Deny]
