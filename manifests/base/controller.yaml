---
# Allows ingress only for probes and metrics. Egress is unrestricted, because users choose the
# database addresses.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ovn-chassis-controller
  namespace: ovn-chassis-system
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
  policyTypes: [Ingress]
  ingress:
  - ports:
    - {port: http, protocol: TCP}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ovn-chassis-controller
  namespace: ovn-chassis-system
  labels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ovn-chassis
        app.kubernetes.io/component: controller
      annotations:
        kubectl.kubernetes.io/default-container: controller
    spec:
      serviceAccountName: ovn-chassis-controller
      automountServiceAccountToken: true
      enableServiceLinks: false
      priorityClassName: "system-cluster-critical"
      # The last replica finishes the moves that `kubectl drain` waits for. Any other exits at once.
      # There is no PodDisruptionBudget, which would block the drain of a single node forever.
      terminationGracePeriodSeconds: 300
      tolerations:
      - effect: NoSchedule
        key: node-role.kubernetes.io/control-plane
        operator: Exists
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            preference:
              matchExpressions: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: ovn-chassis, app.kubernetes.io/component: controller}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: controller
        # The controller copies the image, pull policy and pull Secrets from its own Pod to all pods
        # that it creates.
        image: ovn-chassis:0.2.0
        imagePullPolicy: IfNotPresent
        command: [ovn-chassis]
        args:
        - controller
        - --lease-namespace=$(POD_NAMESPACE)
        - --identity=$(POD_NAME)
        - "--metrics-addr=[::]:8080"
        env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        ports:
        - {name: http, containerPort: 8080, protocol: TCP}
        readinessProbe:
          httpGet: {path: /readyz, port: http}
          periodSeconds: 5
          timeoutSeconds: 5
        livenessProbe:
          httpGet: {path: /healthz, port: http}
          initialDelaySeconds: 10
          periodSeconds: 15
          timeoutSeconds: 10
          failureThreshold: 4
        resources:
          limits:
            memory: 512Mi
          requests:
            cpu: 50m
            memory: 64Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        terminationMessagePolicy: FallbackToLogsOnError
