# Plain DaemonSets for comparison. They reuse the database and settings that ovn-chassis left on
# the nodes. The preStop hooks are those of the drain guide; the strategy `sigterm` removes them.
# CPU requests match ovn-chassis. The probes are slow, because faster ones overload emulated nodes.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: baseline-ovs
  namespace: openstack
spec:
  selector:
    matchLabels: {app.kubernetes.io/instance: baseline, app.kubernetes.io/component: ovs}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1}}
  template:
    metadata:
      labels: {app.kubernetes.io/instance: baseline, app.kubernetes.io/component: ovs}
    spec:
      hostNetwork: true
      terminationGracePeriodSeconds: 60
      nodeSelector: {openstack.c5c3.io/chassis: "true"}
      tolerations: [{operator: Exists}]
      containers:
      - name: ovsdb-server
        image: IMAGE
        securityContext: {privileged: true}
        resources: {requests: {cpu: 10m}}
        command:
        - bash
        - -c
        - |
          rm -f /run/openvswitch/ovsdb-server.pid
          exec ovsdb-server /var/lib/openvswitch/conf.db --remote=punix:/run/openvswitch/db.sock --pidfile --unixctl=/run/openvswitch/ovsdb-server.ctl
        lifecycle: {preStop: {exec: {command: [ovs-appctl, -t, /run/openvswitch/ovsdb-server.ctl, exit]}}}
        volumeMounts: &mounts
        - {name: run-openvswitch, mountPath: /run/openvswitch}
        - {name: run-ovn, mountPath: /run/ovn}
        - {name: database, mountPath: /var/lib/openvswitch}
      - name: ovs-vswitchd
        image: IMAGE
        securityContext: {privileged: true}
        resources: {requests: {cpu: 100m}}
        command:
        - bash
        - -c
        - |
          until ovs-vsctl --no-wait --timeout=2 init; do sleep .2; done
          rm -f /run/openvswitch/ovs-vswitchd.pid
          exec ovs-vswitchd unix:/run/openvswitch/db.sock --pidfile --unixctl=/run/openvswitch/ovs-vswitchd.ctl
        startupProbe: {periodSeconds: 2, failureThreshold: 90, timeoutSeconds: 10, exec: {command: &alive [ovs-appctl, -t, /run/openvswitch/ovs-vswitchd.ctl, version]}}
        readinessProbe: {periodSeconds: 10, timeoutSeconds: 10, failureThreshold: 9, exec: {command: *alive}}
        lifecycle: {preStop: {exec: {command: [ovs-appctl, -t, /run/openvswitch/ovs-vswitchd.ctl, exit]}}}
        volumeMounts: *mounts
      volumes:
      - {name: run-openvswitch, hostPath: {path: /run/openvswitch}}
      - {name: run-ovn, hostPath: {path: /run/ovn}}
      - {name: database, hostPath: {path: /var/lib/openvswitch}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: baseline-ovn-controller
  namespace: openstack
spec:
  selector:
    matchLabels: {app.kubernetes.io/instance: baseline, app.kubernetes.io/component: ovn-controller}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1}}
  template:
    metadata:
      labels: {app.kubernetes.io/instance: baseline, app.kubernetes.io/component: ovn-controller}
    spec:
      hostNetwork: true
      terminationGracePeriodSeconds: 60
      nodeSelector: {openstack.c5c3.io/chassis: "true"}
      tolerations: [{operator: Exists}]
      containers:
      - name: ovn-controller
        image: IMAGE
        securityContext: {privileged: true}
        resources: {requests: {cpu: 100m}}
        command:
        - bash
        - -c
        - |
          until ovs-vsctl --no-wait --timeout=2 init; do sleep .2; done
          rm -f /run/ovn/ovn-controller.pid
          exec ovn-controller unix:/run/openvswitch/db.sock --pidfile -p /tls/tls.key -c /tls/tls.crt -C /tls/ca.crt
        startupProbe: {periodSeconds: 2, failureThreshold: 90, timeoutSeconds: 10, exec: {command: &alive [ovn-appctl, -t, ovn-controller, version]}}
        readinessProbe: {periodSeconds: 10, timeoutSeconds: 10, failureThreshold: 9, exec: {command: *alive}}
        lifecycle: {preStop: {exec: {command: [ovn-appctl, -t, ovn-controller, exit, --restart]}}}
        volumeMounts:
        - {name: run-openvswitch, mountPath: /run/openvswitch}
        - {name: run-ovn, mountPath: /run/ovn}
        - {name: tls, mountPath: /tls}
      volumes:
      - {name: run-openvswitch, hostPath: {path: /run/openvswitch}}
      - {name: run-ovn, hostPath: {path: /run/ovn}}
      - {name: tls, secret: {secretName: ovn-client}}
