---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    ovn.openstack.c5c3.io/node: node-a
  labels:
    app.kubernetes.io/component: apply
    app.kubernetes.io/instance: controlplane-chassis
    app.kubernetes.io/managed-by: ovn-chassis-controller
    app.kubernetes.io/name: ovn-chassis
  name: controlplane-chassis-apply-66570ff0
  namespace: openstack
  ownerReferences:
  - apiVersion: ovn.openstack.c5c3.io/v1alpha1
    controller: true
    kind: OVNChassis
    name: controlplane-chassis
    uid: 00000000-0000-4000-8000-000000000001
spec:
  activeDeadlineSeconds: 300
  backoffLimit: 0
  completions: 1
  managedBy: ovn.openstack.c5c3.io/ovn-chassis
  parallelism: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/component: apply
        app.kubernetes.io/instance: controlplane-chassis
        app.kubernetes.io/managed-by: ovn-chassis-controller
        app.kubernetes.io/name: ovn-chassis
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - ovn-chassis
        - say
        - --
        - "The controller of ovn.openstack.c5c3.io/ovn-chassis does this Job's work itself (apply of node node-a). A pod of it should not exist: this API server drops spec.managedBy."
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
  ttlSecondsAfterFinished: 86400
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    ovn.openstack.c5c3.io/node: node-a
  labels:
    app.kubernetes.io/component: evacuate
    app.kubernetes.io/instance: controlplane-chassis
    app.kubernetes.io/managed-by: ovn-chassis-controller
    app.kubernetes.io/name: ovn-chassis
  name: controlplane-chassis-evacuate-66570ff0
  namespace: openstack
  ownerReferences:
  - apiVersion: ovn.openstack.c5c3.io/v1alpha1
    controller: true
    kind: OVNChassis
    name: controlplane-chassis
    uid: 00000000-0000-4000-8000-000000000001
spec:
  activeDeadlineSeconds: 300
  backoffLimit: 0
  completions: 1
  managedBy: ovn.openstack.c5c3.io/ovn-chassis
  parallelism: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/component: evacuate
        app.kubernetes.io/instance: controlplane-chassis
        app.kubernetes.io/managed-by: ovn-chassis-controller
        app.kubernetes.io/name: ovn-chassis
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - ovn-chassis
        - say
        - --
        - "The controller of ovn.openstack.c5c3.io/ovn-chassis does this Job's work itself (evacuate of node node-a). A pod of it should not exist: this API server drops spec.managedBy."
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
  ttlSecondsAfterFinished: 86400
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    ovn.openstack.c5c3.io/node: node-a
  labels:
    app.kubernetes.io/component: chassis-del
    app.kubernetes.io/instance: controlplane-chassis
    app.kubernetes.io/managed-by: ovn-chassis-controller
    app.kubernetes.io/name: ovn-chassis
  name: controlplane-chassis-chassis-del-66570ff0
  namespace: openstack
  ownerReferences:
  - apiVersion: ovn.openstack.c5c3.io/v1alpha1
    controller: true
    kind: OVNChassis
    name: controlplane-chassis
    uid: 00000000-0000-4000-8000-000000000001
spec:
  activeDeadlineSeconds: 300
  backoffLimit: 0
  completions: 1
  managedBy: ovn.openstack.c5c3.io/ovn-chassis
  parallelism: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/component: chassis-del
        app.kubernetes.io/instance: controlplane-chassis
        app.kubernetes.io/managed-by: ovn-chassis-controller
        app.kubernetes.io/name: ovn-chassis
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - ovn-chassis
        - say
        - --
        - "The controller of ovn.openstack.c5c3.io/ovn-chassis does this Job's work itself (chassis-del of node node-a). A pod of it should not exist: this API server drops spec.managedBy."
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
  ttlSecondsAfterFinished: 86400
