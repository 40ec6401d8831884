---
apiVersion: v1
kind: Pod
metadata:
  annotations:
    kubectl.kubernetes.io/default-container: cause
    linkerd.io/inject: disabled
  labels:
    app.kubernetes.io/component: evacuate
    app.kubernetes.io/instance: controlplane-chassis
    app.kubernetes.io/managed-by: ovn-chassis-controller
    app.kubernetes.io/name: ovn-chassis
    sidecar.istio.io/inject: "false"
  name: controlplane-chassis-evacuate-66570ff0-e79acd97
  namespace: openstack
  ownerReferences:
  - apiVersion: batch/v1
    controller: true
    kind: Job
    name: controlplane-chassis-evacuate-66570ff0
    uid: 00000000-0000-4000-8000-000000000002
spec:
  automountServiceAccountToken: false
  containers:
  - command:
    - ovn-chassis
    - say
    - --
    - Northbound out of reach
    image: ovn-chassis:1
    imagePullPolicy: Always
    name: cause
    resources:
      limits:
        cpu: "1"
        memory: 64Mi
      requests:
        cpu: 10m
        memory: 16Mi
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop:
        - ALL
      privileged: false
      readOnlyRootFilesystem: true
      runAsGroup: 65532
      runAsNonRoot: true
      runAsUser: 65532
      seccompProfile:
        type: RuntimeDefault
  enableServiceLinks: false
  imagePullSecrets:
  - name: registry
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  tolerations:
  - effect: NoSchedule
    key: node-role.kubernetes.io/control-plane
    operator: Exists
