apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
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
    - jsonPath: .status.drain.phase
      name: Phase
      type: string
    - jsonPath: .spec.role
      name: Role
      type: string
    - jsonPath: .status.drain.remainingBindings
      name: Bindings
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
    - jsonPath: .status.conditions[?(@.type=="ChecksPassed")].status
      name: Checks
      type: string
    - jsonPath: .status.workloads
      name: Workloads
      type: integer
    - jsonPath: .status.drain.reason
      name: Reason
      priority: 1
      type: string
    - jsonPath: .status.drain.message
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
          What one chassis node is to be, and what it is. Written by the controller and
          the node's agent; not for editing.
        properties:
          spec:
            description: |-
              What one node is to be, and what it is.

              The controller writes `spec` and `status.drain`; the node's agent writes the rest of `status`. Nobody else writes.
            properties:
              availabilityZones:
                description: Availability zones, in the order of the alphabet.
                items:
                  type: string
                maxItems: 16
                type: array
              bridgeMappings:
                description: Physical networks and their bridges.
                items:
                  description: A physical network and the bridge that reaches it.
                  properties:
                    bridge:
                      description: Name of the bridge. Linux allows 15 characters; `br-int` is OVN's own.
                      maxLength: 64
                      type: string
                      x-kubernetes-validations:
                      - message: >-
                          spec.bridgeMappings[].bridge must be 1 to 15 letters, digits, '_', '.' and '-',
                          not start with '.' or '-', and not be br-int, which is OVN's own
                        rule: self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}$') && self != 'br-int'
                    physicalNetwork:
                      description: Name of the physical network, as in the Northbound's `network_name`.
                      maxLength: 256
                      type: string
                      x-kubernetes-validations:
                      - message: >-
                          spec.bridgeMappings[].physicalNetwork must be 1 to 64 letters, digits, '_', '.'
                          and '-', and not start with '.' or '-'
                        rule: self.matches('^[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$')
                  required:
                  - bridge
                  - physicalNetwork
                  type: object
                maxItems: 64
                type: array
              certificate:
                description: The node has a certificate of its own for the Southbound database.
                properties:
                  authority:
                    description: CA certificates of the databases' servers, in PEM.
                    type: string
                  issuer:
                    description: Who signs it. The agent asks for another certificate when this changes.
                    type: string
                  signed:
                    description: The certificate that was signed last, in PEM.
                    type: string
                required:
                - issuer
                type: object
              chassisName:
                description: Name of the OVNChassis, in the same namespace, that owns the node.
                type: string
              cmsOptions:
                description: >-
                  Extra tokens of `ovn-cms-options`. Of two with the same name, the later one
                  applies.
                items:
                  type: string
                maxItems: 32
                type: array
              configHash:
                default: ""
                description: Hash over everything above that the agent applies.
                type: string
              datapathType:
                default: system
                description: Datapath of the bridges.
                enum:
                - system
                - netdev
                type: string
              encapCIDRs:
                description: "The tunnel address is the node's own in one of these networks. Empty: `nodeIP`."
                items:
                  type: string
                maxItems: 16
                type: array
              encapType:
                default: geneve
                description: Tunnel protocol.
                enum:
                - geneve
                - vxlan
                type: string
              externalIDs:
                additionalProperties:
                  type: string
                description: More keys of `external_ids`.
                type: object
              gateway:
                default: false
                description: Announce `enable-chassis-as-gw`.
                type: boolean
              handover:
                description: "It is the node's turn in a rollout: which standby pods may take over."
                properties:
                  grants:
                    description: UIDs of the pods that may turn Ready and take over.
                    items:
                      type: string
                    maxItems: 8
                    type: array
                type: object
              hostname:
                description: "The configured hostname. Unset: the one from before a migration, or else `nodeName`."
                type: string
              machine:
                description: "The machine (`status.nodeInfo.systemUUID` of the Node): it may come back under another name."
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
                description: More keys of `other_config`.
                type: object
              overwriteSettings:
                description: >-
                  The administrator agrees that settings of an earlier installation are
                  overwritten.
                type: boolean
              ovnRemote:
                description: >-
                  Where ovn-controller finds the Southbound database. Unset while the central is
                  not ready.
                type: string
              park:
                description: A gateway that has to be without gateway traffic for the time being.
                type: boolean
              remoteProbeIntervalMs:
                default: 0
                description: >-
                  Milliseconds of silence after which ovn-controller probes the Southbound
                  database.
                format: int64
                type: integer
              revalidatorThreads:
                description: "Threads that check and expire the flows of the datapath. Unset: 2, unless the node has another number already."
                format: int64
                type: integer
              role:
                default: Chassis
                description: "`Gateway`, `Chassis` or `None`: what the labels ask for, as far as it may happen now."
                enum:
                - Chassis
                - Gateway
                - None
                type: string
              systemID:
                description: "The id under which the node registers. Unset until it is known: a node may bring one along."
                type: string
              unresolvedRemote:
                description: |-
                  `ovnRemote` before its DNS names were resolved. On a migrated node, this value does not
                  count as a differing setting.
                type: string
            required:
            - chassisName
            - nodeName
            type: object
          status:
            description: What the node is.
            properties:
              appliedHash:
                description: Hash of the settings that the agent applied last.
                maxLength: 4096
                type: string
              certificateRequest:
                description: "The signing request (PKCS #10, in PEM) for the certificate that the agent waits for. Unset: it waits for none."
                maxLength: 4096
                type: string
              conditions:
                description: |-
                  `Applied`, `OVSReady`, `ControllerReady`, `CertificateReady` for a node with a certificate of its own, and `ChecksPassed`, which names common mistakes and on which nothing depends.
                  `VersionsCompatible` is also only a warning.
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
                      maxLength: 4096
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      maxLength: 4096
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 4096
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              drain:
                description: Where the node is on its way; written by the controller.
                properties:
                  failure:
                    description: >-
                      What went wrong. Nothing is tried again before its Job is deleted or the labels
                      change.
                    properties:
                      job:
                        description: Name of the Job that stands for it.
                        maxLength: 4096
                        type: string
                      message:
                        description: Why, for people.
                        maxLength: 4096
                        type: string
                      reason:
                        description: Why, in one word.
                        maxLength: 4096
                        type: string
                      role:
                        default: Chassis
                        description: What the node was to be then.
                        enum:
                        - Chassis
                        - Gateway
                        - None
                        type: string
                      uid:
                        description: "Its uid: another Job of the same name is a new try."
                        maxLength: 4096
                        type: string
                    required:
                    - job
                    - message
                    - reason
                    - uid
                    type: object
                  gatewayEvacuated:
                    description: >-
                      Both databases confirmed that the node has no gateway duties; until it has the
                      role again.
                    type: boolean
                  gatewayPorts:
                    description: |-
                      The gateway ports that a gateway carries now, by who would take them over. At most 1,000 names in all; written at most
                      twice a minute.
                    items:
                      description: Gateway ports with one successor.
                      properties:
                        count:
                          description: How many.
                          format: int32
                          type: integer
                        next:
                          description: "The node that would take them over, or the system-id of a chassis that is no node. Unset: nobody could."
                          maxLength: 4096
                          type: string
                        ports:
                          description: Their names.
                          items:
                            maxLength: 4096
                            type: string
                          maxItems: 1000
                          type: array
                      required:
                      - count
                      type: object
                    maxItems: 64
                    type: array
                  lastTransitionTime:
                    description: When the phase last changed.
                    format: date-time
                    type: string
                  message:
                    description: Why, for people.
                    maxLength: 4096
                    type: string
                  phase:
                    description: How far a node has come.
                    enum:
                    - Pending
                    - Active
                    - MovingTraffic
                    - Parked
                    - ClearingFlag
                    - RemovingRows
                    - Evacuated
                    - Stopping
                    - Deregistering
                    - Gone
                    type: string
                  ports:
                    description: "Ports that it is about, at most 64 of them: those that are still here, or that are left without any gateway."
                    items:
                      maxLength: 4096
                      type: string
                    maxItems: 64
                    type: array
                  reason:
                    description: Why, in one word.
                    maxLength: 4096
                    type: string
                  remainingBindings:
                    description: Gateway ports whose binding is still on the node.
                    format: int32
                    type: integer
                  result:
                    description: >-
                      What the last drain did, for people, as `1 port moved to node-b, 2 Northbound
                      rows removed`.
                    maxLength: 4096
                    type: string
                type: object
              internalPorts:
                description: |-
                  The first 64 such interfaces of type `internal`. They belong to services on the host, like
                  Octavia's `o-hm0`.
                items:
                  maxLength: 4096
                  type: string
                maxItems: 64
                type: array
              observed:
                description: What the node's own database says.
                properties:
                  bridgeMappings:
                    description: "`ovn-bridge-mappings`."
                    maxLength: 4096
                    type: string
                  cmsOptions:
                    description: "`ovn-cms-options`, whole."
                    maxLength: 4096
                    type: string
                  encapIP:
                    description: "`ovn-encap-ip`."
                    maxLength: 4096
                    type: string
                  encapType:
                    description: "`ovn-encap-type`."
                    maxLength: 4096
                    type: string
                  gateway:
                    description: "`enable-chassis-as-gw` is among `ovn-cms-options`."
                    type: boolean
                  hostname:
                    description: "`hostname`."
                    maxLength: 4096
                    type: string
                  ovnRemote:
                    description: "`ovn-remote`."
                    maxLength: 4096
                    type: string
                  systemID:
                    description: "`system-id`; unset when the database holds none."
                    maxLength: 4096
                    type: string
                type: object
              observedGeneration:
                description: Generation of the specification that `appliedHash` belongs to.
                format: int64
                type: integer
              reportedBy:
                description: >-
                  UID of the pod whose agent says all this. Once another pod has taken over, it
                  is about one that is gone.
                maxLength: 4096
                type: string
              versions:
                description: Versions of the daemons.
                properties:
                  agent:
                    description: Of the agent.
                    maxLength: 4096
                    type: string
                  ovn:
                    description: Of OVN.
                    maxLength: 4096
                    type: string
                  ovs:
                    description: Of Open vSwitch.
                    maxLength: 4096
                    type: string
                type: object
              workloadPorts:
                description: |-
                  The first 64 ports of these virtual machines: interfaces with `external_ids:iface-id` and
                  `attached-mac` that are not of type `internal`.
                items:
                  maxLength: 4096
                  type: string
                maxItems: 64
                type: array
              workloads:
                description: |-
                  Number of virtual machines on the node. They lose their network with the node's chassis
                  role. Counted at most twice a minute.
                format: int32
                type: integer
            type: object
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
