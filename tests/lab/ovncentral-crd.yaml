# A minimal OVNCentral CRD for tests. On a real cluster, CobaltCore's operator installs it.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: ovncentrals.ovn.openstack.c5c3.io
spec:
  group: ovn.openstack.c5c3.io
  names: {kind: OVNCentral, listKind: OVNCentralList, plural: ovncentrals, singular: ovncentral}
  scope: Namespaced
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec: {type: object, x-kubernetes-preserve-unknown-fields: true}
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
