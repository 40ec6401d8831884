# The sample OVNChassis, with the uplink and the upstream router of the lab's nodes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../../../manifests/sample
patches:
- target: {kind: OVNChassis}
  patch: |
    - {op: add, path: /spec/bridgeMappings/0/interface, value: eth1}
    - {op: add, path: /spec/bridgeMappings/0/probe, value: {address: 172.31.70.254}}
