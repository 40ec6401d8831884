apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    ovn.openstack.c5c3.io/protected-by: ovn-chassis-0.2.0
  name: ovnchassisnodes.ovn.openstack.c5c3.io
spec:
  group: ovn.openstack.c5c3.io
  names:
    categories:
    - ovn
    kind: OVNChassisNode
    plural: ovnchassisnodes
    shortNames:
    - ocn
    singular: ovnchassisnode
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.lifecycle.phase
      name: Phase
      type: string
    - jsonPath: .spec.role
      name: Role
      type: string
    - jsonPath: .status.lifecycle.remainingBindings
      name: Ports-Left
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Applied")].status
      name: Applied
      type: string
    - jsonPath: .status.conditions[?(@.type=="OVSReady")].status
      name: OVS
      type: string
    - jsonPath: .status.conditions[?(@.type=="ControllerReady")].status
      name: Controller
      type: string
    - jsonPath: .status.conditions[?(@.type=="UplinksReady")].status
      name: Uplinks
      type: string
    - jsonPath: .status.conditions[?(@.type=="TunnelsReady")].status
      name: Tunnels
      type: string
    - jsonPath: .status.conditions[?(@.type=="ChecksPassed")].status
      name: Checks
      type: string
    - jsonPath: .status.workloads
      name: Workloads
      type: integer
    - jsonPath: .spec.currentUpdate.step
      name: Update
      priority: 1
      type: string
    - jsonPath: .status.lifecycle.reason
      name: Reason
      priority: 1
      type: string
    - jsonPath: .status.lifecycle.message
      name: Message
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          The desired and observed state of one chassis node. Managed by the controller
          and the node's agent; do not edit.
        properties:
          spec:
            description: |-
              The desired state of one chassis node.

              The controller writes `spec` and `status.lifecycle`, and the node's agent writes the rest of
              `status`. No other client should modify this object.
            properties:
              availabilityZones:
                description: Availability zones, sorted alphabetically.
                items:
                  type: string
                maxItems: 16
                type: array
              blockedRemoval:
                description: Set while the node keeps a role that its labels no longer select.
                properties:
                  message:
                    description: Human-readable details, and how to unblock the removal.
                    type: string
                  ports:
                    description: Up to 64 of the gateway ports that cannot move.
                    items:
                      type: string
                    type: array
                  reason:
                    description: Machine-readable reason why the removal is blocked.
                    maxLength: 32
                    pattern: ^[A-Za-z0-9]+$
                    type: string
                required:
                - message
                - reason
                type: object
                x-kubernetes-preserve-unknown-fields: true
              bridgeMappings:
                description: Physical networks and their bridges.
                items:
                  description: Maps a physical network to a bridge.
                  properties:
                    bridge:
                      description: Name of the bridge. At most 15 characters. `br-int` is reserved for OVN.
                      maxLength: 64
                      type: string
                      x-kubernetes-validations:
                      - message: >-
                          spec.bridgeMappings[].bridge must be 1 to 15 letters, digits, '_', '.' and '-',
                          not start with '.' or '-', and not be br-int, which is reserved for OVN
                        rule: self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}$') && self != 'br-int'
                    interface:
                      description: |-
                        Name of the host interface that connects the bridge to the physical network: a NIC, a kernel
                        bond or a VLAN device. The node adds it to the bridge and sets it up, unless it has a host
                        address or belongs to another bridge or bond. The Node annotation
                        `ovn.openstack.c5c3.io/uplinks` takes precedence. If unset, add the uplink yourself.
                      maxLength: 64
                      type: string
                      x-kubernetes-validations:
                      - message: "spec.bridgeMappings[].interface must be the name of a NIC, bond or VLAN device: 1 to 15 letters, digits, '_', '.' and '-', and not br-int, lo or ovs-system"
                        rule: >-
                          self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}$') && !(self in ['br-int',
                          'lo', 'ovs-system'])
                    physicalNetwork:
                      description: >-
                        Name of the physical network, as in the `network_name` option of a localnet
                        port.
                      maxLength: 256
                      type: string
                      x-kubernetes-validations:
                      - message: >-
                          spec.bridgeMappings[].physicalNetwork must be 1 to 64 letters, digits, '_', '.'
                          and '-', and not start with '.' or '-'
                        rule: self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$')
                    probe:
                      description: |-
                        An address that gateways probe, to detect a network that fails behind a working link. A
                        gateway that gets no answer loses its ports to one that does.
                      properties:
                        address:
                          description: IPv4 or IPv6 address of a device on the network, such as the upstream router.
                          maxLength: 45
                          type: string
                          x-kubernetes-validations:
                          - message: >-
                              spec.bridgeMappings[].probe.address must be a unicast address without a prefix
                              length, like 203.0.113.1 or fe80::1
                            rule: isIP(self) && (ip(self).isGlobalUnicast() || ip(self).isLinkLocalUnicast())
                        vlanID:
                          description: >-
                            The VLAN ID with which the uplink reaches the address. If unset, probes are not
                            tagged.
                          format: int32
                          maximum: 4094.0
                          minimum: 1.0
                          type: integer
                      required:
                      - address
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                  required:
                  - bridge
                  - physicalNetwork
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                maxItems: 64
                type: array
              certificate:
                description: Set if the node uses a per-node certificate for the Southbound database.
                properties:
                  authority:
                    description: PEM-encoded CA certificates of the database servers.
                    type: string
                  issuer:
                    description: >-
                      The issuer of the certificate. The agent requests a new certificate when this
                      changes.
                    type: string
                  signed:
                    description: The most recently issued certificate, PEM-encoded.
                    type: string
                required:
                - issuer
                type: object
                x-kubernetes-preserve-unknown-fields: true
              chassisName:
                description: Name of the OVNChassis, in the same namespace, that owns the node.
                type: string
              cmsOptions:
                description: >-
                  Additional entries for `ovn-cms-options`. If two have the same name, the later
                  one wins.
                items:
                  type: string
                maxItems: 32
                type: array
              configHash:
                default: ""
                description: Hash of the settings that the agent applies.
                type: string
              currentUpdate:
                description: Set while a rollout updates the node.
                properties:
                  change:
                    description: Whether the pods or the settings are updated.
                    maxLength: 32
                    pattern: ^[A-Za-z0-9]+$
                    type: string
                  park:
                    description: Whether the node's gateway ports must be elsewhere.
                    type: boolean
                  priorFailures:
                    description: >-
                      The failures that the node had before its update. See
                      `updates.pods.priorFailures`.
                    items:
                      type: string
                    maxItems: 70
                    type: array
                  revision:
                    description: Name of the target revision.
                    type: string
                  step:
                    description: The current step.
                    maxLength: 32
                    pattern: ^[A-Za-z0-9]+$
                    type: string
                  stepTime:
                    description: When the step began.
                    format: date-time
                    type: string
                required:
                - change
                - revision
                - step
                - stepTime
                type: object
                x-kubernetes-preserve-unknown-fields: true
              datapathType:
                default: system
                description: Datapath of the bridges.
                maxLength: 32
                pattern: ^[A-Za-z0-9]+$
                type: string
              encapCIDRs:
                description: >-
                  CIDRs from which the node's tunnel address is selected. If empty, `nodeIP` is
                  used.
                items:
                  type: string
                maxItems: 16
                type: array
              encapType:
                default: geneve
                description: Tunnel protocol.
                maxLength: 32
                pattern: ^[A-Za-z0-9]+$
                type: string
              external:
                description: Whether the OVNChassis has `spec.externalPods`.
                type: boolean
              externalIDs:
                additionalProperties:
                  type: string
                description: Additional `external_ids`.
                type: object
              gatewayCMSOptions:
                description: |-
                  Further entries for `ovn-cms-options` while the node is a gateway. They override
                  `cmsOptions`.
                items:
                  type: string
                maxItems: 16
                type: array
              gatewayFlag:
                description: >-
                  Whether to set `enable-chassis-as-gw`. If this is unset, the node keeps what it
                  has.
                type: boolean
              generateChassisMACs:
                description: Whether to derive `ovn-chassis-mac-mappings` from the system-id.
                type: boolean
              hostnameOverride:
                description: |-
                  The Node's annotation `ovn.openstack.c5c3.io/hostname`, which overrides `hostnameTemplate`.
                  The agent validates it.
                type: string
              hostnameTemplate:
                description: |-
                  Template for the hostname of the chassis. If unset, a migrated chassis keeps its hostname
                  and any other uses the name of its Node.
                type: string
              inMassRemoval:
                description: |-
                  Set if the node lost its labels within an hour of another one. It then keeps its role until
                  an administrator confirms the change, however long that takes.
                type: boolean
              machine:
                description: |-
                  The Node's `status.nodeInfo.systemUUID`. Identifies a machine that rejoins under another
                  name.
                type: string
              nodeIP:
                description: The Node's first `InternalIP`.
                type: string
              nodeName:
                description: Name of the Node.
                type: string
              northdVersion:
                description: >-
                  OVN version of northd, such as `25.03.1`, for the condition
                  `VersionsCompatible`.
                type: string
              otherConfig:
                additionalProperties:
                  type: string
                description: Additional `other_config`.
                type: object
              overwriteSettings:
                description: Whether the settings of a previous installation may be overwritten.
                type: boolean
              ovnRemote:
                description: |-
                  Address of the Southbound database, as it was written when it was rolled out. Unset while
                  the central is not ready.
                type: string
              ovnRemoteMembers:
                description: |-
                  The servers that `ovnRemote` currently resolves to, as a list with IP addresses. They are
                  not part of the revision, and change without a verification. Defaults to `ovnRemote`.
                type: string
              remoteProbeIntervalMs:
                default: 0
                description: Inactivity probe interval of the Southbound connection, in milliseconds.
                format: int64
                type: integer
              removalTime:
                description: |-
                  When the node last gave up the gateway role, or left with workloads. Unset once it regains a
                  role.
                format: date-time
                type: string
              revalidatorThreads:
                description: |-
                  Number of revalidator threads. If unset, an existing value on the node is preserved, and
                  other nodes use 2.
                format: int64
                type: integer
              role:
                default: Chassis
                description: |-
                  The role that the node's labels select, unless `blockedRemoval` is set: `Gateway`, `Chassis`
                  or `None`.
                maxLength: 32
                pattern: ^[A-Za-z0-9]+$
                type: string
              skipVerification:
                description: Whether to apply this revision without verifying it, and never to revert it.
                type: boolean
              southboundClusterID:
                description: |-
                  Raft cluster ID of the Southbound database. When it changes, the agent lets `ovn-controller`
                  accept the rebuilt database. It changes only once that has logical switches or routers.
                type: string
              systemID:
                description: |-
                  The system-id under which the node registers. Unset until the agent has reported whether the
                  node already has one.
                type: string
              transferConnections:
                description: "`spec.drain.transferConnections` of the OVNChassis."
                type: boolean
              updates:
                description: The results of the node's latest updates.
                properties:
                  pods:
                    description: The latest update of its pods.
                    properties:
                      brokenSince:
                        description: >-
                          When the node developed a failure that is not in `priorFailures`. Unset if it
                          has none.
                        format: date-time
                        type: string
                      failure:
                        description: >-
                          Set if the revision has failed on the node. Human-readable description of the
                          symptom.
                        type: string
                      priorFailures:
                        description: |-
                          The failures that the node had before, such as `TunnelsReady` or `UplinksReady/physnet1`.
                          They do not count against the revision.
                        items:
                          type: string
                        maxItems: 70
                        type: array
                      revision:
                        description: Name of the revision.
                        type: string
                      updateTime:
                        description: When the node got the revision.
                        format: date-time
                        type: string
                    required:
                    - revision
                    - updateTime
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  settings:
                    description: The latest update of its settings.
                    properties:
                      brokenSince:
                        description: >-
                          When the node developed a failure that is not in `priorFailures`. Unset if it
                          has none.
                        format: date-time
                        type: string
                      failure:
                        description: >-
                          Set if the revision has failed on the node. Human-readable description of the
                          symptom.
                        type: string
                      priorFailures:
                        description: |-
                          The failures that the node had before, such as `TunnelsReady` or `UplinksReady/physnet1`.
                          They do not count against the revision.
                        items:
                          type: string
                        maxItems: 70
                        type: array
                      revision:
                        description: Name of the revision.
                        type: string
                      updateTime:
                        description: When the node got the revision.
                        format: date-time
                        type: string
                    required:
                    - revision
                    - updateTime
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  stagingFailure:
                    description: Set if new pods could not start. The node keeps its pods, and tries again later.
                    properties:
                      message:
                        description: Human-readable description of the cause.
                        type: string
                      revision:
                        description: Name of their revision.
                        type: string
                      time:
                        description: When the latest attempt ended.
                        format: date-time
                        type: string
                    required:
                    - message
                    - revision
                    - time
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
                x-kubernetes-preserve-unknown-fields: true
              uplinkOverrides:
                description: |-
                  The Node's annotation `ovn.openstack.c5c3.io/uplinks`, which overrides the interfaces in
                  `bridgeMappings`. The agent validates it.
                type: string
            required:
            - chassisName
            - nodeName
            type: object
            x-kubernetes-preserve-unknown-fields: true
          status:
            description: The observed state of one chassis node.
            properties:
              appliedHash:
                description: Hash of the settings that the agent last applied.
                maxLength: 256
                type: string
              baseline:
                description: What worked under the last pod that was ready. Set only in sidecar mode.
                properties:
                  signals:
                    description: The file `baseline` of the run directory, without the workloads.
                    maxLength: 4096
                    type: string
                  template:
                    description: |-
                      The agent's `POD_REVISION`, or else the UID of its pod. A pod with the same value is not
                      compared.
                    maxLength: 256
                    type: string
                required:
                - signals
                - template
                type: object
                x-kubernetes-preserve-unknown-fields: true
              certificateRequest:
                description: "PEM-encoded PKCS #10 request for the certificate that the agent is waiting for, if any."
                maxLength: 4096
                type: string
              conditions:
                description: |-
                  The agent's latest observations: `Applied`, `OVSReady`, `ControllerReady`, `UplinksReady`,
                  `TunnelsReady` and, with a per-node certificate, `CertificateReady`. `ChecksPassed` reports
                  common misconfigurations; like `VersionsCompatible`, it is informational only.
                items:
                  description: >-
                    Condition contains details for one aspect of the current state of this API
                    Resource.
                  properties:
                    lastTransitionTime:
                      description: >-
                        lastTransitionTime is the last time the condition transitioned from one status
                        to another. This should be when the underlying condition changed.  If that is not
                        known, then using the time when the API field changed is acceptable.
                      format: date-time
                      maxLength: 64
                      type: string
                    message:
                      description: >-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      maxLength: 4096
                      type: string
                    observedGeneration:
                      description: >-
                        observedGeneration represents the .metadata.generation that the condition was
                        set based upon. For instance, if .metadata.generation is currently 12, but the
                        .status.conditions[x].observedGeneration is 9, the condition is out of date with
                        respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: >-
                        reason contains a programmatic identifier indicating the reason for the
                        condition's last transition. Producers of specific condition types may define expected
                        values and meanings for this field, and whether the values are considered a
                        guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      maxLength: 64
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      maxLength: 64
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 64
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                maxItems: 10
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              controllerPod:
                description: >-
                  UID of the pod whose ovn-controller `ControllerReady` is about. Unset in
                  sidecar mode.
                maxLength: 256
                type: string
              failedNetworks:
                description: |-
                  The physical networks that the node needs but cannot reach, because their uplinks are down
                  or missing. See the condition `UplinksReady`.
                items:
                  maxLength: 256
                  type: string
                maxItems: 64
                type: array
              failedTransferChecks:
                description: |-
                  Those `lifecycle.transferChecks` in which the node could not have received connections,
                  twice in a row.
                items:
                  description: The result of a transfer or a check at its receiving end, or of a `Count`.
                  properties:
                    id:
                      description: The `id` of the transfer.
                      maxLength: 12
                      type: string
                    missed:
                      description: |-
                        Number of those that it lacks. Unset if the transfer is incomplete, so that the number is
                        unknown.
                      format: int32
                      type: integer
                    problem:
                      description: The most serious problem. The agent's log has the details.
                      maxLength: 32
                      pattern: ^[A-Za-z0-9]+$
                      type: string
                    transferred:
                      description: Number of the sender's open connections that this node has now.
                      format: int32
                      type: integer
                  required:
                  - id
                  - transferred
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                maxItems: 64
                type: array
              heartbeat:
                description: Incremented every ten seconds while `lifecycle.hasGatewayRows` is set.
                format: int64
                type: integer
              internalPorts:
                description: |-
                  The first 64 such interfaces of type `internal`. They belong to services on the host, like
                  Octavia's `o-hm0`.
                items:
                  maxLength: 256
                  type: string
                maxItems: 64
                type: array
              lifecycle:
                description: The node's lifecycle phase and drain progress. Written by the controller.
                properties:
                  announcements:
                    description: |-
                      The MAC addresses of the ports that have just moved to the node. The agent announces each
                      one once, when it is added to the list.
                    items:
                      description: One frame that tells the switches of a physical network where a MAC address is.
                      properties:
                        localnetPort:
                          description: Name of the logical switch port of type `localnet` that leads to the network.
                          maxLength: 4096
                          type: string
                        mac:
                          description: MAC address of the router port.
                          maxLength: 4096
                          type: string
                        vlan:
                          description: VLAN ID of the network. Unset for a flat network.
                          format: int32
                          type: integer
                      required:
                      - localnetPort
                      - mac
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 256
                    type: array
                  failedSuccessors:
                    description: >-
                      The chassis that did not claim the ports of the current move, and are skipped
                      as successors.
                    items:
                      description: |-
                        A chassis that did not claim gateway ports. It is tried again once `request` or `health`
                        changes.
                      properties:
                        health:
                          description: Hash of the health that the chassis reported at that time.
                          maxLength: 4096
                          type: string
                        message:
                          description: Human-readable name of the chassis, and the ports.
                          maxLength: 4096
                          type: string
                        request:
                          description: Why a node is parked.
                          maxLength: 32
                          pattern: ^[A-Za-z0-9]+$
                          type: string
                        systemID:
                          description: The system-id of the chassis. It is the node's own if its ports did not return.
                          maxLength: 4096
                          type: string
                      required:
                      - health
                      - message
                      - systemID
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                  failure:
                    description: |-
                      Set if the drain failed. It is not retried until its Job is deleted or the node's labels
                      change.
                    properties:
                      job:
                        description: Name of the Job that represents the drain.
                        maxLength: 4096
                        type: string
                      message:
                        description: Human-readable details about the failure.
                        maxLength: 4096
                        type: string
                      reason:
                        description: Machine-readable, CamelCase reason for the failure.
                        maxLength: 4096
                        type: string
                      role:
                        default: Chassis
                        description: The node's desired role at the time of the failure.
                        maxLength: 32
                        pattern: ^[A-Za-z0-9]+$
                        type: string
                      uid:
                        description: UID of the Job. A new Job with the same name is a new attempt.
                        maxLength: 4096
                        type: string
                    required:
                    - job
                    - message
                    - reason
                    - uid
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  gatewayEvacuated:
                    description: |-
                      Whether both databases confirmed that the node has no gateway assignments. Reset when the
                      node becomes a gateway again.
                    type: boolean
                  gatewayPorts:
                    description: |-
                      The gateway ports that the node currently hosts, grouped by successor. Lists at most 1,000
                      names in total. Updated at most every two seconds.
                    items:
                      description: Gateway ports that have the same successor.
                      properties:
                        count:
                          description: Number of ports.
                          format: int32
                          type: integer
                        message:
                          description: >-
                            If there is no successor because other gateways are unhealthy, their names and
                            the causes.
                          maxLength: 4096
                          type: string
                        next:
                          description: |-
                            The node that would take over the ports, or the system-id of a chassis that is not a node.
                            Unset if there is no successor.
                          maxLength: 4096
                          type: string
                        ports:
                          description: Names of the ports.
                          items:
                            maxLength: 4096
                            type: string
                          maxItems: 1000
                          type: array
                      required:
                      - count
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                  hasGatewayRows:
                    description: |-
                      Whether a `Gateway_Chassis` or `HA_Chassis` row refers to the node. Its agent then sends
                      heartbeats.
                    type: boolean
                  holdDown:
                    description: Set while recent failures are remembered.
                    properties:
                      doublings:
                        description: How many times the hold-down time of 15 seconds is doubled.
                        format: int32
                        type: integer
                      recoveryTime:
                        description: When the node recovered from its latest failure. Unset until it has.
                        format: date-time
                        type: string
                    required:
                    - doublings
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  lastTransfer:
                    description: >-
                      The result of the connection transfer in the latest planned move or return of
                      the ports.
                    properties:
                      completionTime:
                        description: When the move ended. Unset while it is running.
                        format: date-time
                        type: string
                      failures:
                        description: The first occurrence of each problem.
                        items:
                          description: A problem between two gateways.
                          properties:
                            destination:
                              description: Name of the new gateway.
                              maxLength: 4096
                              type: string
                            reason:
                              description: Machine-readable reason.
                              maxLength: 32
                              pattern: ^[A-Za-z0-9]+$
                              type: string
                            source:
                              description: Name of the old gateway.
                              maxLength: 4096
                              type: string
                          required:
                          - destination
                          - reason
                          - source
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        maxItems: 64
                        type: array
                      incompleteRouters:
                        default: 0
                        description: |-
                          Number of routers whose transfer was skipped or cut short. An unknown number of their
                          connections is in neither of the other counts.
                        format: int64
                        type: integer
                      missed:
                        description: Number of those that they are known to lack.
                        format: int64
                        type: integer
                      transferred:
                        description: Number of connections that the new gateways have got.
                        format: int64
                        type: integer
                    required:
                    - missed
                    - transferred
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  lastTransitionTime:
                    description: Time of the last phase change.
                    format: date-time
                    type: string
                  lostBFD:
                    description: |-
                      Set if `ovs-vswitchd` does not respond, and no other gateway sees its BFD sessions. An
                      unresponsive switch whose sessions are up is considered busy, and keeps its gateway ports.
                    type: boolean
                  message:
                    description: Human-readable details about the phase.
                    maxLength: 4096
                    type: string
                  missedHeartbeat:
                    description: |-
                      The last `heartbeat`, if no other arrived within 30 seconds. While the two fields are equal,
                      the rest of the agent's report is stale.
                    format: int64
                    type: integer
                  parking:
                    description: Set while the node must not host gateway ports.
                    properties:
                      cause:
                        description: |-
                          The first of these that applies: `Request`, `Cordon`, `Failure`, `Restart`, `Stop`,
                          `FailedReturn` or `HoldDown`.
                        maxLength: 32
                        pattern: ^[A-Za-z0-9]+$
                        type: string
                      until:
                        description: |-
                          The end of the hold-down time. The ports return after it, unless another cause applies.
                          Unset while the node is unhealthy.
                        format: date-time
                        type: string
                    required:
                    - cause
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  phase:
                    description: The phase of a node in its lifecycle.
                    maxLength: 32
                    pattern: ^[A-Za-z0-9]+$
                    type: string
                  podSelection:
                    description: |-
                      The hash of `spec.externalPods` of the OVNChassis. Set if its selector matches the node's
                      `ovn-controller` pod, or did when the node lost its label. Otherwise the node is not
                      deregistered.
                    maxLength: 4096
                    type: string
                  portMove:
                    description: |-
                      Set while gateway ports have yet to move from or to the node. While it is `Running` on any
                      node, rollouts and preStop hooks leave the nodes alone that are in sync with the Southbound
                      database. `Blocked` means that the move would interrupt traffic.
                    maxLength: 32
                    pattern: ^[A-Za-z0-9]+$
                    type: string
                  ports:
                    description: "Up to 64 affected ports: those still bound to the node, or those left without a gateway."
                    items:
                      maxLength: 4096
                      type: string
                    maxItems: 64
                    type: array
                  probeFailures:
                    description: |-
                      The probes that other gateways get answers to, but this one does not. It does not forward on
                      these networks until it reports `Answered`.
                    items:
                      description: A probe that gets no answer on this node, but does on others.
                      properties:
                        network:
                          description: Name of the physical network.
                          maxLength: 4096
                          type: string
                        reachableFrom:
                          description: |-
                            The system-ids of the gateways that were answered after the failure began. Only they get
                            the node's ports on this network.
                          items:
                            maxLength: 4096
                            type: string
                          maxItems: 1024
                          type: array
                      required:
                      - network
                      - reachableFrom
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                  reason:
                    description: Machine-readable, CamelCase reason for the phase.
                    maxLength: 4096
                    type: string
                  recomputeGeneration:
                    description: |-
                      The latest `syncGeneration` that was requested because gateway ports have left the node.
                      Before the agent acknowledges it, `ovn-controller` recomputes its flows, which removes any
                      stale flows of those ports.
                    format: int64
                    type: integer
                  remainingBindings:
                    description: Number of gateway ports that are still bound to the node.
                    format: int32
                    type: integer
                  stopResponse:
                    description: The response to `stopRequest`.
                    properties:
                      allowed:
                        description: Whether the daemons may stop, because the ports have left or cannot leave.
                        type: boolean
                      id:
                        description: The `id` of the request.
                        format: int64
                        type: integer
                      message:
                        description: Why gateway ports stay on the node. Unset if they are moving or have left.
                        maxLength: 4096
                        type: string
                      observedGeneration:
                        description: |-
                          The latest `generation` of the request at which the move was in progress. If this falls
                          behind, the hook stops waiting.
                        format: int64
                        type: integer
                    required:
                    - id
                    - observedGeneration
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  syncGeneration:
                    description: |-
                      Incremented to request a sync before gateway ports move from or to the node. They move once
                      the agent has copied the number to `observedSyncGeneration`.
                    format: int64
                    type: integer
                  transferChecks:
                    description: One check for each gateway that shares a port with the node.
                    items:
                      description: A transfer without connections, which two gateways repeat in both directions.
                      properties:
                        address:
                          description: "`IP:PORT` of the other end."
                          maxLength: 4096
                          type: string
                        fingerprint:
                          description: "`transferEndpoint.fingerprint` of the other end."
                          maxLength: 4096
                          type: string
                        id:
                          description: The same at both ends. It changes with the address or the key of either.
                          maxLength: 4096
                          type: string
                      required:
                      - address
                      - fingerprint
                      - id
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                  transferFailure:
                    description: Set while the node could not send its connections to one of those gateways.
                    properties:
                      destination:
                        description: Name of the new gateway.
                        maxLength: 4096
                        type: string
                      reason:
                        description: Machine-readable reason.
                        maxLength: 32
                        pattern: ^[A-Za-z0-9]+$
                        type: string
                      source:
                        description: Name of the old gateway.
                        maxLength: 4096
                        type: string
                    required:
                    - destination
                    - reason
                    - source
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  transfers:
                    description: The connections that the agent sends or receives, while gateway ports move.
                    items:
                      description: One end of a transfer. The agent runs it once.
                      properties:
                        action:
                          description: |-
                            On the old gateway `Send`, or `SendAndDelete` once it no longer needs its entries. On the
                            new one, `Replace` before the ports move, and `Add` afterwards, which keeps the entries that
                            it has. `Count` has no other end: the old gateway reports its connections as `missed`.
                          maxLength: 32
                          pattern: ^[A-Za-z0-9]+$
                          type: string
                        address:
                          description: "`IP:PORT` of the other end."
                          maxLength: 4096
                          type: string
                        fingerprint:
                          description: "`transferEndpoint.fingerprint` of the other end."
                          maxLength: 4096
                          type: string
                        id:
                          description: The same at both ends.
                          maxLength: 4096
                          type: string
                        moveOf:
                          description: The system-id of the node that is being drained or parked, or that returns.
                          maxLength: 4096
                          type: string
                        routers:
                          description: Names of the logical routers.
                          items:
                            maxLength: 4096
                            type: string
                          maxItems: 2000
                          type: array
                        timeoutSeconds:
                          description: Deadline for the whole transfer, including the time to connect.
                          format: int32
                          type: integer
                      required:
                      - action
                      - address
                      - fingerprint
                      - id
                      - moveOf
                      - routers
                      - timeoutSeconds
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                type: object
                x-kubernetes-preserve-unknown-fields: true
              observed:
                description: The settings in the node's local Open vSwitch database.
                properties:
                  bridgeMappings:
                    description: The value of `ovn-bridge-mappings`.
                    maxLength: 4096
                    type: string
                  cmsOptions:
                    description: The full value of `ovn-cms-options`.
                    maxLength: 4096
                    type: string
                  encapIP:
                    description: The value of `ovn-encap-ip`.
                    maxLength: 4096
                    type: string
                  encapType:
                    description: The value of `ovn-encap-type`.
                    maxLength: 4096
                    type: string
                  gatewayFlag:
                    description: |-
                      Whether the options that `ovn-controller` uses contain `enable-chassis-as-gw`. If this is
                      unset, `cmsOptions` decides.
                    type: boolean
                  hostname:
                    description: The value of `hostname`.
                    maxLength: 4096
                    type: string
                  ovnRemote:
                    description: The value of `ovn-remote`.
                    maxLength: 4096
                    type: string
                  systemID:
                    description: The value of `system-id`, if any.
                    maxLength: 4096
                    type: string
                type: object
                x-kubernetes-preserve-unknown-fields: true
              observedGeneration:
                description: The generation of the spec that `appliedHash` corresponds to.
                format: int64
                type: integer
              observedSyncGeneration:
                description: |-
                  The latest `lifecycle.syncGeneration` after which ovn-controller and ovs-vswitchd were idle,
                  and `probes` was current.
                format: int64
                type: integer
              probes:
                description: The result of each `bridgeMappings[].probe`, if the node may host gateway ports.
                items:
                  description: The result of a gateway's probe of one physical network.
                  properties:
                    network:
                      description: Name of the physical network.
                      maxLength: 64
                      type: string
                    state:
                      description: |-
                        `Unanswered` after two seconds without an answer, and `Answered` after five seconds with
                        answers. `Unknown` until then, and while the uplink is down.
                      maxLength: 32
                      pattern: ^[A-Za-z0-9]+$
                      type: string
                    target:
                      description: The address that is probed, and its VLAN.
                      maxLength: 64
                      type: string
                  required:
                  - network
                  - state
                  - target
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                maxItems: 64
                type: array
              reportedBy:
                description: |-
                  UID of the pod whose agent reported this status. If another pod has taken over since, the
                  status is stale.
                maxLength: 256
                type: string
              revision:
                description: The result of verifying the latest revision of the shared settings.
                properties:
                  message:
                    description: Human-readable description of what stopped working.
                    maxLength: 4096
                    type: string
                  name:
                    description: Name of the revision.
                    maxLength: 4096
                    type: string
                  state:
                    description: The state of the verification.
                    maxLength: 32
                    pattern: ^[A-Za-z0-9]+$
                    type: string
                required:
                - name
                - state
                type: object
                x-kubernetes-preserve-unknown-fields: true
              stopRequest:
                description: Set while the preStop hook of ovs-vswitchd or ovn-controller runs.
                properties:
                  generation:
                    description: >-
                      Starts at 1. The hook increments it every few seconds, to notice if nobody
                      answers any more.
                    format: int64
                    type: integer
                  id:
                    description: Identifies one run of the hook.
                    format: int64
                    type: integer
                  keepsPorts:
                    description: >-
                      True if the hook only waits for the moves that are running. Otherwise it parks
                      the node.
                    type: boolean
                  secondsLeft:
                    description: How much longer the hook was going to wait when it sent this generation.
                    format: int32
                    type: integer
                required:
                - generation
                - id
                type: object
                x-kubernetes-preserve-unknown-fields: true
              transferEndpoint:
                description: Set with `spec.transferConnections`, if the node may host gateway ports.
                properties:
                  fingerprint:
                    description: SHA-256 of the agent's certificate. Its key exists only in the agent's memory.
                    maxLength: 64
                    type: string
                  port:
                    description: TCP port on `spec.nodeIP`. It is open while the node has transfers or checks.
                    format: int32
                    type: integer
                  runsChecks:
                    description: Whether the agent knows `lifecycle.transferChecks` and the action `Count`.
                    type: boolean
                required:
                - fingerprint
                - port
                type: object
                x-kubernetes-preserve-unknown-fields: true
              transferResults:
                description: |-
                  The results of those `lifecycle.transfers` in which the node has received or counted
                  connections.
                items:
                  description: The result of a transfer or a check at its receiving end, or of a `Count`.
                  properties:
                    id:
                      description: The `id` of the transfer.
                      maxLength: 12
                      type: string
                    missed:
                      description: |-
                        Number of those that it lacks. Unset if the transfer is incomplete, so that the number is
                        unknown.
                      format: int32
                      type: integer
                    problem:
                      description: The most serious problem. The agent's log has the details.
                      maxLength: 32
                      pattern: ^[A-Za-z0-9]+$
                      type: string
                    transferred:
                      description: Number of the sender's open connections that this node has now.
                      format: int32
                      type: integer
                  required:
                  - id
                  - transferred
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                maxItems: 64
                type: array
              unreachablePeers:
                description: |-
                  The chassis to which a tunnel has not worked for ten seconds, if the node may host gateway
                  ports. Includes nodes that are switched off. Lists the 64 most recent failures.
                items:
                  description: >-
                    A chassis to which a tunnel does not work. The fault may be at either end, or
                    in between.
                  properties:
                    error:
                      description: Why Open vSwitch cannot create the tunnel. Unset if its BFD session is down.
                      maxLength: 128
                      type: string
                    systemID:
                      description: Name of the chassis in the Southbound database.
                      maxLength: 256
                      type: string
                  required:
                  - systemID
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                maxItems: 64
                type: array
              usedNetworks:
                description: |-
                  The physical networks that OVN has connected on this node, because a local workload or
                  gateway port uses them.
                items:
                  maxLength: 256
                  type: string
                maxItems: 64
                type: array
              versions:
                description: Versions of the daemons.
                properties:
                  agent:
                    description: Version of the agent.
                    maxLength: 256
                    type: string
                  ovn:
                    description: Version of OVN.
                    maxLength: 256
                    type: string
                  ovs:
                    description: Version of Open vSwitch.
                    maxLength: 256
                    type: string
                type: object
                x-kubernetes-preserve-unknown-fields: true
              workloadPorts:
                description: |-
                  The first 64 ports of these virtual machines: interfaces with `external_ids:iface-id` and
                  `attached-mac` that are not of type `internal`.
                items:
                  maxLength: 256
                  type: string
                maxItems: 64
                type: array
              workloads:
                description: |-
                  Number of virtual machines on the node. They lose connectivity if the node stops being a
                  chassis. Updated at most twice a minute, except that the first one is reported promptly.
                format: int32
                type: integer
              workloadsUnbound:
                description: >-
                  Set if ports of workloads are plugged in, but OVN has bound none of them to the
                  node.
                type: boolean
            type: object
            x-kubernetes-preserve-unknown-fields: true
        required:
        - spec
        title: OVNChassisNode
        type: object
        x-kubernetes-validations:
        - message: metadata.name must equal spec.nodeName
          rule: self.metadata.name == self.spec.nodeName
    served: true
    storage: true
    subresources:
      status: {}
