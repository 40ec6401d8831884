# Resources that the nodes need even without a controller: the CRDs, the agent role, the admission
# policies, and the namespace, which may contain your own objects. Apply this before the overlay.
#
# WARNING: Deleting these resources deletes every OVNChassis and stops Open vSwitch and
# ovn-controller on all of their nodes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- namespace.yaml
- ../../chart/templates/kept
