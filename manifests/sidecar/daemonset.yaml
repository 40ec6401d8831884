# A chassis DaemonSet of your own, with what ovn-chassis adds: the agent as a sidecar, the preStop
# hooks, and `hook start` in front of each command. docs/sidecar.md explains them.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: chassis
  namespace: openstack
spec:
  selector:
    matchLabels: {app: chassis}
  # Lets a gateway get its ports back before the next pod stops.
  minReadySeconds: 30
  template:
    metadata:
      labels: {app: chassis, ovn.openstack.c5c3.io/agent: external}
    spec:
      # The controller puts this label on the nodes of the OVNChassis, until they have been drained.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions: [{key: ovn.openstack.c5c3.io/chassis-owner, operator: Exists}]
      serviceAccountName: chassis
      hostNetwork: true
      securityContext: {runAsUser: 0}
      priorityClassName: system-node-critical
      tolerations: [{operator: Exists}]
      # The hooks wait up to 300 s for the gateway ports to leave.
      terminationGracePeriodSeconds: 360
      initContainers:
      - name: agent
        image: &ovn-chassis registry.example/ovn-chassis:0.2.0
        restartPolicy: Always
        args: [agent]
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        - {name: POD_REVISION, valueFrom: {fieldRef: {fieldPath: "metadata.labels['controller-revision-hash']"}}}
        # Stops a rollout at the first node that does not work.
        readinessProbe: {httpGet: {path: /readyz, port: 9478}, periodSeconds: 5, failureThreshold: 60}
        # NET_ADMIN lets a gateway transfer connections, and NET_RAW lets it probe.
        securityContext: {runAsUser: 0, capabilities: {drop: [ALL], add: [DAC_OVERRIDE, NET_ADMIN, NET_RAW]}}
        resources: {requests: {cpu: 100m, memory: 16Mi}}
        volumeMounts:
        - &run-openvswitch {name: run-openvswitch, mountPath: /run/openvswitch}
        - &run-ovn {name: run-ovn, mountPath: /run/ovn}
        - &run-agent {name: run-agent, mountPath: /run/ovn-chassis}
      - name: hooks
        image: *ovn-chassis
        args: [install, /opt/ovn-chassis]
        volumeMounts: [&hooks {name: hooks, mountPath: /opt/ovn-chassis}]
      containers:
      - name: ovsdb-server
        # Any image with Open vSwitch and OVN.
        image: &image registry.example/ovn-chassis:0.2.0
        command: [/opt/ovn-chassis/ovn-chassis, hook, start, ovsdb-server, --]
        args:
        - sh
        - -ec
        - |
          [ -e /database/conf.db ] || ovsdb-tool create /database/conf.db
          umask 007
          exec ovsdb-server /database/conf.db --remote=punix:/run/openvswitch/db.sock --pidfile
        lifecycle: {preStop: {exec: {command: [/opt/ovn-chassis/hooks/pre-stop, ovsdb-server]}}}
        # With the umask above, this lets the pods of Neutron and Nova use db.sock.
        securityContext: {runAsGroup: 42424}
        volumeMounts: [*hooks, *run-agent, *run-openvswitch, {name: database, mountPath: /database}]
      - name: ovs-vswitchd
        image: *image
        command: [/opt/ovn-chassis/ovn-chassis, hook, start, ovs-vswitchd, --]
        args: [ovs-vswitchd, --pidfile]
        lifecycle: {preStop: {exec: {command: [/opt/ovn-chassis/hooks/pre-stop, ovs-vswitchd]}}}
        securityContext: {capabilities: {add: [NET_ADMIN, NET_BROADCAST, SYS_NICE]}}
        resources: {requests: {cpu: 100m}}
        volumeMounts: [*hooks, *run-agent, *run-openvswitch]
      - name: ovn-controller
        image: *image
        command: [/opt/ovn-chassis/ovn-chassis, hook, start, ovn-controller, --]
        args:
        - sh
        - -ec
        - |
          ovs-vsctl --retry --no-wait init -- --may-exist add-br br-ex -- --may-exist add-port br-ex eth1 \
            -- set Open_vSwitch . external_ids:system-id="$NODE_NAME" external_ids:hostname="$NODE_NAME" \
            external_ids:ovn-encap-type=geneve external_ids:ovn-encap-ip="$HOST_IP" \
            external_ids:ovn-remote-probe-interval=60000 \
            external_ids:ovn-bridge-mappings=physnet1:br-ex 'external_ids:ovn-remote="ssl:192.0.2.1:6642"'
          ip link set eth1 up
          exec ovn-controller --pidfile -p /tls/tls.key -c /tls/tls.crt -C /tls/ca.crt
        lifecycle: {preStop: {exec: {command: [/opt/ovn-chassis/hooks/pre-stop, ovn-controller]}}}
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        securityContext: {capabilities: {add: [NET_ADMIN]}}
        resources: {requests: {cpu: 100m}}
        volumeMounts: [*hooks, *run-agent, *run-openvswitch, *run-ovn, {name: tls, mountPath: /tls}]
      volumes:
      - {name: run-openvswitch, hostPath: {path: /run/openvswitch}}
      - {name: run-ovn, hostPath: {path: /run/ovn}}
      - {name: run-agent, hostPath: {path: /run/ovn-chassis}}
      - {name: hooks, emptyDir: {}}
      - {name: database, hostPath: {path: /var/lib/openvswitch}}
      # Not the controller's certificate, which also opens the Northbound database.
      - {name: tls, secret: {secretName: ovn-node-client}}
