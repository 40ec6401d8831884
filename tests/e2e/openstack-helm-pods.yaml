# Stands in for the DaemonSets of openstack-helm's openvswitch and ovn charts. It has their names,
# labels and host PID namespace, and keeps the database and all sockets in /run/openvswitch, owned by
# user 42424. As in the charts of August 2026, an init container writes ovn-cms-options, and
# ovn-controller has no hook.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: openvswitch
spec:
  selector:
    matchLabels: &labels {application: openvswitch, component: server}
  template:
    metadata:
      labels: *labels
    spec:
      nodeSelector: {openvswitch: enabled}
      hostNetwork: true
      hostPID: true
      initContainers:
      - name: permissions
        image: &image registry.example/ovn-chassis:0.2.0
        command: [chown, -R, "42424:42424", /run/openvswitch]
        volumeMounts: &mounts [{name: run, mountPath: /run/openvswitch}]
      containers:
      - name: openvswitch-db
        image: *image
        securityContext: {runAsUser: 42424, runAsGroup: 42424}
        command:
        - sh
        - -ec
        - |
          cd /run/openvswitch
          [ -e conf.db ] || ovsdb-tool create conf.db
          exec ovsdb-server conf.db --remote=punix:db.sock --pidfile
        volumeMounts: *mounts
      - name: openvswitch-vswitchd
        image: *image
        securityContext: {privileged: true}
        resources: {requests: {cpu: 100m}}
        command: [ovs-vswitchd, --pidfile]
        lifecycle: {preStop: {exec: {command: [ovs-appctl, exit]}}}
        volumeMounts: *mounts
      volumes:
      - {name: run, hostPath: {path: /run/openvswitch}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: ovn-controller
spec:
  selector:
    matchLabels: &labels {application: ovn, component: ovn-controller}
  template:
    metadata:
      labels: *labels
    spec:
      nodeSelector: {openvswitch: enabled}
      hostNetwork: true
      hostPID: true
      initContainers:
      - name: controller-init
        image: &image registry.example/ovn-chassis:0.2.0
        securityContext: {privileged: true}
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        command:
        - sh
        - -ec
        - |
          # The chart reads this from the label l3-agent.
          options=availability-zones=nova
          [ "$NODE_NAME" = node-c ] || options=enable-chassis-as-gw,$options
          ovs-vsctl --retry init -- --may-exist add-br br-ex -- --may-exist add-port br-ex eth1 \
            -- set Open_vSwitch . external_ids:system-id="$(cat /proc/sys/kernel/random/uuid)" \
            external_ids:hostname="$NODE_NAME" external_ids:ovn-cms-options="\"$options\"" \
            external_ids:ovn-encap-type=geneve external_ids:ovn-encap-ip="$HOST_IP" \
            external_ids:ovn-bridge-mappings=external:br-ex 'external_ids:ovn-remote="ssl:192.0.2.1:6642"'
          ip link set eth1 up
        volumeMounts: [&run {name: run, mountPath: /run/openvswitch}]
      containers:
      - name: controller
        image: *image
        resources: {requests: {cpu: 100m}}
        env: [{name: OVN_RUNDIR, value: /run/openvswitch}]
        command: [ovn-controller, --pidfile, -p, /tls/tls.key, -c, /tls/tls.crt, -C, /tls/ca.crt]
        volumeMounts: [*run, {name: tls, mountPath: /tls}]
      volumes:
      - {name: run, hostPath: {path: /run/openvswitch}}
      - {name: tls, secret: {secretName: ovn-client}}
