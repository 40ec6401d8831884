apiVersion: v1
kind: Namespace
metadata:
  name: ovn-chassis-system
  labels:
    app.kubernetes.io/name: ovn-chassis
    # Sufficient for the controller. The node pods use the host network and run in the namespace of
    # their OVNChassis, which must allow `privileged`.
    pod-security.kubernetes.io/enforce: restricted
