# The agent as a DaemonSet of its own, beside the pods of openstack-helm's openvswitch and ovn charts.
# Those pods stay as they are. See docs/sidecar.md.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: ovn-chassis-agent
  namespace: openstack
spec:
  selector:
    matchLabels: {component: ovn-chassis-agent}
  template:
    metadata:
      labels: {component: ovn-chassis-agent, ovn.openstack.c5c3.io/agent: external}
    spec:
      # The controller puts this label on the nodes of the OVNChassis, until they have been drained.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions: [{key: ovn.openstack.c5c3.io/chassis-owner, operator: Exists}]
      serviceAccountName: ovn-chassis-agent
      hostNetwork: true
      priorityClassName: system-node-critical
      tolerations: [{operator: Exists}]
      containers:
      - name: agent
        image: registry.example/ovn-chassis:0.2.0
        args: [agent]
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        # NET_ADMIN lets a gateway transfer connections, and NET_RAW lets it probe.
        securityContext: {runAsUser: 0, capabilities: {drop: [ALL], add: [DAC_OVERRIDE, NET_ADMIN, NET_RAW]}}
        resources: {requests: {cpu: 100m, memory: 16Mi}}
        volumeMounts:
        - {name: run-openvswitch, mountPath: /run/openvswitch}
        - {name: run-ovn, mountPath: /run/ovn}
        - {name: run-agent, mountPath: /run/ovn-chassis}
      volumes:
      - {name: run-openvswitch, hostPath: {path: /run/openvswitch}}
      - {name: run-ovn, hostPath: {path: /run/ovn}}
      - {name: run-agent, hostPath: {path: /run/ovn-chassis}}
