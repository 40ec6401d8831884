---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/component: ovs
    app.kubernetes.io/instance: controlplane-chassis
    app.kubernetes.io/managed-by: ovn-chassis-controller
    app.kubernetes.io/name: ovn-chassis
  name: controlplane-chassis-ovs
  namespace: openstack
  ownerReferences:
  - apiVersion: ovn.openstack.c5c3.io/v1alpha1
    controller: true
    kind: OVNChassis
    name: controlplane-chassis
    uid: 00000000-0000-4000-8000-000000000001
spec:
  selector:
    matchLabels:
      app.kubernetes.io/component: ovs
      app.kubernetes.io/instance: controlplane-chassis
      app.kubernetes.io/name: ovn-chassis
  template:
    metadata:
      annotations:
        kubectl.kubernetes.io/default-container: ovs-vswitchd
      labels:
        app.kubernetes.io/component: ovs
        app.kubernetes.io/instance: controlplane-chassis
        app.kubernetes.io/managed-by: ovn-chassis-controller
        app.kubernetes.io/name: ovn-chassis
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - /usr/local/bin/ovn-chassis
        - hook
        - start
        - ovsdb-server
        env:
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: spec.nodeName
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: POD_UID
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.uid
        - name: HOST_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.hostIP
        - name: OVS_RUNDIR
          value: /run/openvswitch
        - name: OVN_RUNDIR
          value: /run/ovn
        - name: OVS_DBDIR
          value: /var/lib/openvswitch
        image: ovn-chassis:1
        imagePullPolicy: Always
        lifecycle:
          preStop:
            exec:
              command:
              - /opt/ovn-chassis/hooks/pre-stop
              - ovsdb-server
        name: ovsdb-server
        resources:
          requests:
            cpu: 10m
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            add:
            - DAC_OVERRIDE
            drop:
            - ALL
          privileged: false
          runAsGroup: 42424
          runAsNonRoot: false
          runAsUser: 0
        volumeMounts:
        - mountPath: /run/openvswitch
          name: run-openvswitch
        - mountPath: /run/ovn
          name: run-ovn
        - mountPath: /var/lib/openvswitch
          name: var-lib-openvswitch
        - mountPath: /run/ovn-chassis
          name: run-ovn-chassis
      - command:
        - /usr/local/bin/ovn-chassis
        - hook
        - start
        - ovs-vswitchd
        env:
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: spec.nodeName
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: POD_UID
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.uid
        - name: HOST_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.hostIP
        - name: OVS_RUNDIR
          value: /run/openvswitch
        - name: OVN_RUNDIR
          value: /run/ovn
        - name: OVS_DBDIR
          value: /var/lib/openvswitch
        image: ovn-chassis:1
        imagePullPolicy: Always
        lifecycle:
          preStop:
            exec:
              command:
              - /opt/ovn-chassis/hooks/pre-stop
              - ovs-vswitchd
        name: ovs-vswitchd
        readinessProbe:
          exec:
            command:
            - /usr/local/bin/ovn-chassis
            - hook
            - ready
            - ovs-vswitchd
          failureThreshold: 3
          periodSeconds: 60
          successThreshold: 1
          timeoutSeconds: 10
        resources:
          requests:
            cpu: 100m
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            add:
            - DAC_OVERRIDE
            - IPC_LOCK
            - NET_ADMIN
            - NET_BROADCAST
            - NET_RAW
            - SYS_NICE
            drop:
            - ALL
          privileged: false
          runAsGroup: 42424
          runAsNonRoot: false
          runAsUser: 0
        startupProbe:
          exec:
            command:
            - /usr/local/bin/ovn-chassis
            - hook
            - ready
            - ovs-vswitchd
          failureThreshold: 2147483647
          periodSeconds: 10
          successThreshold: 1
          timeoutSeconds: 10
        volumeMounts:
        - mountPath: /run/openvswitch
          name: run-openvswitch
        - mountPath: /run/ovn
          name: run-ovn
        - mountPath: /var/lib/openvswitch
          name: var-lib-openvswitch
        - mountPath: /run/ovn-chassis
          name: run-ovn-chassis
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      imagePullSecrets:
      - name: registry
      initContainers:
      - command:
        - /usr/local/bin/ovn-chassis
        - agent
        env:
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: spec.nodeName
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: POD_UID
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.uid
        - name: HOST_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.hostIP
        - name: OVS_RUNDIR
          value: /run/openvswitch
        - name: OVN_RUNDIR
          value: /run/ovn
        - name: OVS_DBDIR
          value: /var/lib/openvswitch
        image: ovn-chassis:1
        imagePullPolicy: Always
        name: agent
        resources:
          limits:
            memory: 128Mi
          requests:
            cpu: 10m
            memory: 16Mi
        restartPolicy: Always
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            add:
            - DAC_OVERRIDE
            drop:
            - ALL
          privileged: false
          readOnlyRootFilesystem: true
          runAsGroup: 0
          runAsNonRoot: false
          runAsUser: 0
        volumeMounts:
        - mountPath: /run/openvswitch
          name: run-openvswitch
        - mountPath: /run/ovn
          name: run-ovn
        - mountPath: /var/lib/openvswitch
          name: var-lib-openvswitch
        - mountPath: /run/ovn-chassis
          name: run-ovn-chassis
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: agent-access
          readOnly: true
      nodeSelector:
        ovn.openstack.c5c3.io/chassis-owner: controlplane-chassis-2b5db567
      priorityClassName: system-node-critical
      restartPolicy: Always
      securityContext:
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: controlplane-chassis-agent
      terminationGracePeriodSeconds: 60
      tolerations:
      - operator: Exists
      volumes:
      - hostPath:
          path: /run/openvswitch
          type: DirectoryOrCreate
        name: run-openvswitch
      - hostPath:
          path: /run/ovn
          type: DirectoryOrCreate
        name: run-ovn
      - hostPath:
          path: /var/lib/openvswitch
          type: DirectoryOrCreate
        name: var-lib-openvswitch
      - hostPath:
          path: /run/ovn-chassis
          type: DirectoryOrCreate
        name: run-ovn-chassis
      - name: agent-access
        projected:
          defaultMode: 256
          sources:
          - serviceAccountToken:
              expirationSeconds: 3607
              path: token
          - configMap:
              items:
              - key: ca.crt
                path: ca.crt
              name: kube-root-ca.crt
          - downwardAPI:
              items:
              - fieldRef:
                  apiVersion: v1
                  fieldPath: metadata.namespace
                path: namespace
  updateStrategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
    type: RollingUpdate
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/component: ovn-controller
    app.kubernetes.io/instance: controlplane-chassis
    app.kubernetes.io/managed-by: ovn-chassis-controller
    app.kubernetes.io/name: ovn-chassis
  name: controlplane-chassis-ovn-controller
  namespace: openstack
  ownerReferences:
  - apiVersion: ovn.openstack.c5c3.io/v1alpha1
    controller: true
    kind: OVNChassis
    name: controlplane-chassis
    uid: 00000000-0000-4000-8000-000000000001
spec:
  selector:
    matchLabels:
      app.kubernetes.io/component: ovn-controller
      app.kubernetes.io/instance: controlplane-chassis
      app.kubernetes.io/name: ovn-chassis
  template:
    metadata:
      annotations:
        kubectl.kubernetes.io/default-container: ovn-controller
      labels:
        app.kubernetes.io/component: ovn-controller
        app.kubernetes.io/instance: controlplane-chassis
        app.kubernetes.io/managed-by: ovn-chassis-controller
        app.kubernetes.io/name: ovn-chassis
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - /usr/local/bin/ovn-chassis
        - hook
        - start
        - ovn-controller
        env:
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: spec.nodeName
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: POD_UID
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.uid
        - name: HOST_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.hostIP
        - name: OVS_RUNDIR
          value: /run/openvswitch
        - name: OVN_RUNDIR
          value: /run/ovn
        - name: OVS_DBDIR
          value: /var/lib/openvswitch
        image: ovn-chassis:1
        imagePullPolicy: Always
        lifecycle:
          preStop:
            exec:
              command:
              - /opt/ovn-chassis/hooks/pre-stop
              - ovn-controller
        name: ovn-controller
        readinessProbe:
          exec:
            command:
            - /usr/local/bin/ovn-chassis
            - hook
            - ready
            - ovn-controller
          failureThreshold: 3
          periodSeconds: 60
          successThreshold: 1
          timeoutSeconds: 10
        resources:
          requests:
            cpu: 100m
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            add:
            - DAC_OVERRIDE
            - NET_ADMIN
            drop:
            - ALL
          privileged: false
          runAsGroup: 0
          runAsNonRoot: false
          runAsUser: 0
        startupProbe:
          exec:
            command:
            - /usr/local/bin/ovn-chassis
            - hook
            - ready
            - ovn-controller
          failureThreshold: 2147483647
          periodSeconds: 10
          successThreshold: 1
          timeoutSeconds: 10
        volumeMounts:
        - mountPath: /run/openvswitch
          name: run-openvswitch
        - mountPath: /run/ovn
          name: run-ovn
        - mountPath: /var/lib/openvswitch
          name: var-lib-openvswitch
        - mountPath: /run/ovn-chassis
          name: run-ovn-chassis
        - mountPath: /etc/ovn-chassis/tls
          name: node-client-tls
          readOnly: true
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      imagePullSecrets:
      - name: registry
      initContainers: []
      nodeSelector:
        ovn.openstack.c5c3.io/chassis-owner: controlplane-chassis-2b5db567
      priorityClassName: system-node-critical
      restartPolicy: Always
      securityContext:
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 60
      tolerations:
      - operator: Exists
      volumes:
      - hostPath:
          path: /run/openvswitch
          type: DirectoryOrCreate
        name: run-openvswitch
      - hostPath:
          path: /run/ovn
          type: DirectoryOrCreate
        name: run-ovn
      - hostPath:
          path: /var/lib/openvswitch
          type: DirectoryOrCreate
        name: var-lib-openvswitch
      - hostPath:
          path: /run/ovn-chassis
          type: DirectoryOrCreate
        name: run-ovn-chassis
      - name: node-client-tls
        secret:
          defaultMode: 256
          items:
          - key: tls.crt
            path: tls.crt
          - key: tls.key
            path: tls.key
          - key: ca.crt
            path: ca.crt
          secretName: ovn-client
  updateStrategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
    type: RollingUpdate
