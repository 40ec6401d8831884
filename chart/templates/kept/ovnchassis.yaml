apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    ovn.openstack.c5c3.io/protected-by: ovn-chassis-0.2.0
  name: ovnchassis.ovn.openstack.c5c3.io
spec:
  group: ovn.openstack.c5c3.io
  names:
    categories:
    - ovn
    kind: OVNChassis
    plural: ovnchassis
    shortNames:
    - ovc
    singular: ovnchassis
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.desiredNumberScheduled
      name: Desired
      type: integer
    - jsonPath: .status.numberReady
      name: Ready
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Status
      type: string
    - jsonPath: .status.conditions[?(@.type=="MaintenanceReady")].reason
      name: Maintenance
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A set of nodes that run Open vSwitch and ovn-controller as OVN chassis.
        properties:
          spec:
            description: |-
              The desired state of a set of nodes that run Open vSwitch and ovn-controller as OVN chassis.

              Nodes that match `nodeSelector` become chassis. Those that also match `gateway.nodeSelector`
              become gateway chassis. Removing the labels from a node drains it.
            properties:
              availabilityZones:
                description: |-
                  Availability zones of the nodes, written as `availability-zones=` in
                  `external_ids:ovn-cms-options`. Use a separate OVNChassis for nodes in different zones. If
                  unset, an existing value on the node is preserved.
                items:
                  maxLength: 255
                  type: string
                maxItems: 16
                type: array
                x-kubernetes-validations:
                - message: >-
                    spec.availabilityZones must contain names without ',', ':' and '=', which
                    separate them in ovn-cms-options, and without leading or trailing spaces
                  rule: self.all(zone, zone.matches('^[^\\s,:=]+( [^\\s,:=]+)*$'))
              bridgeMappings:
                description: |-
                  Maps physical networks to bridges (`external_ids:ovn-bridge-mappings`). Missing bridges are
                  created. With `externalPods`, nothing is mapped or created, and a network needs an entry
                  only for its `probe`, or to announce that a rollout removes or moves it.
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
                  required:
                  - bridge
                  - physicalNetwork
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-validations:
                - message: "spec.bridgeMappings names a physical network twice: give each physicalNetwork one bridge"
                  rule: self.all(m, self.exists_one(n, n.physicalNetwork == m.physicalNetwork))
                - message: "spec.bridgeMappings names a bridge twice: give each physical network a bridge of its own"
                  rule: self.all(m, self.exists_one(n, n.bridge == m.bridge))
                - message: "spec.bridgeMappings names an interface twice, or as a bridge: give each physical network its own NIC, bond or VLAN device"
                  rule: >-
                    self.all(m, !has(m.interface) || self.exists_one(n, n.bridge == m.interface ||
                    (has(n.interface) && n.interface == m.interface)))
              central:
                description: |-
                  Addresses of the OVN databases, for clusters without an OVNCentral. Mutually exclusive with
                  `centralRef`.
                properties:
                  clientSecretName:
                    description: |-
                      Name of a Secret in the same namespace with `tls.crt`, `tls.key` and `ca.crt`. Required for
                      `ssl:` addresses.
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        spec.central.clientSecretName must be the name of a Secret in the same
                        namespace (lower case letters, digits, '-' and '.')
                      rule: self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$') && size(self) <= 253
                  northbound:
                    description: |-
                      Address of the Northbound database, as a comma-separated list of `ssl:HOST:PORT` or
                      `tcp:HOST:PORT` (see ovsdb(7)).
                    maxLength: 1024
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        spec.central.northbound must be a comma-separated list like
                        ssl:192.0.2.1:6641,ssl:[2001:db8::1]:6641
                      rule: >-
                        self.matches('^(ssl|tcp):([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:.]+\\]):([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])(,(ssl|tcp):([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:.]+\\]):([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5]))*$')
                  southbound:
                    description: |-
                      Address of the Southbound database, in the same format as `northbound`. With the operator,
                      nodes receive it as `ovn-remote`, with DNS names resolved by the controller.
                    maxLength: 1024
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        spec.central.southbound must be a comma-separated list like
                        ssl:192.0.2.1:6642,ssl:[2001:db8::1]:6642
                      rule: >-
                        self.matches('^(ssl|tcp):([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:.]+\\]):([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])(,(ssl|tcp):([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:.]+\\]):([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5]))*$')
                  southboundForNodes:
                    description: |-
                      Southbound address for the nodes, such as a relay or a listener with `role=ovn-controller`.
                      Defaults to `southbound`.
                    maxLength: 1024
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        spec.central.southboundForNodes must be a comma-separated list like
                        ssl:192.0.2.1:16642,ssl:[2001:db8::1]:16642
                      rule: >-
                        self.matches('^(ssl|tcp):([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:.]+\\]):([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])(,(ssl|tcp):([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:.]+\\]):([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5]))*$')
                required:
                - northbound
                - southbound
                type: object
                x-kubernetes-validations:
                - message: "spec.central.clientSecretName is required for ssl: addresses: name a Secret with tls.crt, tls.key and ca.crt"
                  rule: >-
                    has(self.clientSecretName) || !(self.northbound.matches('(^|,)ssl:') ||
                    self.southbound.matches('(^|,)ssl:'))
              centralRef:
                description: |-
                  Reference to the OVNCentral, in the same namespace, whose databases the chassis register
                  with. Exactly one of `centralRef` and `central` must be set. The name is immutable.
                properties:
                  name:
                    description: Name of the OVNCentral in the same namespace.
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        spec.centralRef.name must be the name of an OVNCentral (lower case letters,
                        digits, '-' and '.')
                      rule: self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$') && size(self) <= 253
                  southboundForNodes:
                    description: |-
                      Southbound address for the nodes, such as a listener with `role=ovn-controller`, as a
                      comma-separated list of `ssl:HOST:PORT` or `tcp:HOST:PORT`. Defaults to the OVNCentral's
                      `status.relayAddress` if set, and otherwise to its `status.southbound.internalDbAddress`.
                    maxLength: 1024
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        spec.centralRef.southboundForNodes must be a comma-separated list like
                        ssl:192.0.2.1:16642,ssl:[2001:db8::1]:16642
                      rule: >-
                        self.matches('^(ssl|tcp):([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:.]+\\]):([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])(,(ssl|tcp):([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:.]+\\]):([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5]))*$')
                required:
                - name
                type: object
              cmsOptions:
                description: |-
                  Additional entries for `external_ids:ovn-cms-options` on every node, each `NAME` or
                  `NAME=VALUE`. Removing an entry from this list removes it from the nodes.
                items:
                  maxLength: 255
                  type: string
                maxItems: 16
                type: array
                x-kubernetes-validations:
                - message: >-
                    spec.cmsOptions must contain one NAME or NAME=VALUE per item, without commas or
                    spaces, like enable-chassis-as-extport-host
                  rule: self.all(o, o.matches('^[A-Za-z0-9_.-]+(=[[:graph:]]+)?$') && !o.contains(','))
                - message: "spec.cmsOptions must not contain enable-chassis-as-gw or availability-zones: use spec.gateway.nodeSelector and spec.availabilityZones"
                  rule: "!self.exists(o, o.matches('^(enable-chassis-as-gw|availability-zones)(=|$)'))"
                - message: spec.cmsOptions must contain each option name only once
                  rule: self.all(a, self.exists_one(b, a.find('^[^=]*') == b.find('^[^=]*')))
              controller:
                description: Settings of the ovn-controller container.
                properties:
                  logLevel:
                    description: |-
                      Log level of `ovn-controller`: `err`, `warn`, `info` or `dbg`. Changing it triggers a
                      rollout. Defaults to `info`.
                    enum:
                    - err
                    - warn
                    - info
                    - dbg
                    - null
                    type: string
                  podAnnotations:
                    additionalProperties:
                      maxLength: 2048
                      type: string
                    description: >-
                      Additional annotations for the `ovn-controller` pods. Changing them triggers a
                      rollout.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.controller.podAnnotations must have keys like example.org/name: an optional DNS prefix, then at most 63 letters, digits, '-', '_' and '.'"
                      rule: >-
                        self.all(k, k.indexOf('/') <= 253 &&
                        k.matches('^([a-z0-9]+((-+|[.])[a-z0-9]+)*/)?[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$'))
                  podLabels:
                    additionalProperties:
                      maxLength: 256
                      type: string
                    description: >-
                      Additional labels for the `ovn-controller` pods. Changing them triggers a
                      rollout.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.controller.podLabels must have keys like example.org/name: an optional DNS prefix, then at most 63 letters, digits, '-', '_' and '.'"
                      rule: >-
                        self.all(k, k.indexOf('/') <= 253 &&
                        k.matches('^([a-z0-9]+((-+|[.])[a-z0-9]+)*/)?[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$'))
                    - message: >-
                        spec.controller.podLabels must have values of at most 63 letters, digits, '-',
                        '_' and '.' that start and end with a letter or digit
                      rule: >-
                        self.all(k,
                        self[k].matches('^([A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?)?$'))
                    - message: "spec.controller.podLabels may contain any label except those that identify the pods: app.kubernetes.io/name, /instance, /component and /managed-by, controller-revision-hash and pod-template-generation"
                      rule: "!self.exists(k, k in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by', 'controller-revision-hash', 'pod-template-generation'])"
                  resources:
                    description: |-
                      Compute resources of `ovn-controller`. Unless `cpu` or `memory` is specified, it requests
                      100m and 128Mi.
                    properties:
                      claims:
                        description: |-
                          Claims lists the names of resources, defined in spec.resourceClaims, that are used by this container.

                          This field depends on the DynamicResourceAllocation feature gate.

                          This field is immutable. It can only be set for containers.
                        items:
                          description: ResourceClaim references one entry in PodSpec.ResourceClaims.
                          properties:
                            name:
                              description: >-
                                Name must match the name of one entry in pod.spec.resourceClaims of the Pod
                                where this field is used. It makes that resource available inside a container.
                              type: string
                            request:
                              description: >-
                                Request is the name chosen for a request in the referenced claim. If empty,
                                everything from the claim is made available, otherwise only the result of this
                                request.
                              type: string
                          required:
                          - name
                          type: object
                        type: array
                      limits:
                        additionalProperties:
                          description: |-
                            Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.

                            The serialization format is:

                            ``` <quantity>        ::= <signedNumber><suffix>

                            	(Note that <suffix> may be empty, from the "" case in <decimalSI>.)

                            <digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= "+" | "-" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei

                            	(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)

                            <decimalSI>       ::= m | "" | k | M | G | T | P | E

                            	(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)

                            <decimalExponent> ::= "e" <signedNumber> | "E" <signedNumber> ```

                            No matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.

                            When a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.

                            Before serializing, Quantity will be put in "canonical form". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:

                            - No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.

                            The sign will be omitted unless the number is negative.

                            Examples:

                            - 1.5 will be serialized as "1500m" - 1.5Gi will be serialized as "1536Mi"

                            Note that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.

                            Non-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)

                            This format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation.
                          x-kubernetes-int-or-string: true
                        description: "Limits describes the maximum amount of compute resources allowed. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                        type: object
                      requests:
                        additionalProperties:
                          description: |-
                            Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.

                            The serialization format is:

                            ``` <quantity>        ::= <signedNumber><suffix>

                            	(Note that <suffix> may be empty, from the "" case in <decimalSI>.)

                            <digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= "+" | "-" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei

                            	(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)

                            <decimalSI>       ::= m | "" | k | M | G | T | P | E

                            	(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)

                            <decimalExponent> ::= "e" <signedNumber> | "E" <signedNumber> ```

                            No matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.

                            When a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.

                            Before serializing, Quantity will be put in "canonical form". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:

                            - No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.

                            The sign will be omitted unless the number is negative.

                            Examples:

                            - 1.5 will be serialized as "1500m" - 1.5Gi will be serialized as "1536Mi"

                            Note that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.

                            Non-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)

                            This format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation.
                          x-kubernetes-int-or-string: true
                        description: "Requests describes the minimum amount of compute resources required. If Requests is omitted for a container, it defaults to Limits if that is explicitly specified, otherwise to an implementation-defined value. Requests cannot exceed Limits. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                        type: object
                    type: object
                type: object
              datapathType:
                default: system
                description: |-
                  Datapath of the bridges: `system` (kernel) or `netdev` (userspace). With `netdev`, a rollout
                  stops the old daemon before it starts the new one. Immutable. Defaults to `system`.
                enum:
                - system
                - netdev
                type: string
              deletionPolicy:
                default: Orphan
                description: |-
                  What happens when this object is deleted. `Orphan` leaves the rows in the OVN databases.
                  `Drain` drains every node first, and is not allowed with `externalPods`. Neither applies to
                  `kubectl delete --cascade=orphan`, which keeps the daemons running. Defaults to `Orphan`.
                enum:
                - Orphan
                - Drain
                type: string
              drain:
                description: Policy for draining gateways.
                properties:
                  lastGateway:
                    description: |-
                      What to do if a drain, or `kubectl drain`, would leave ports without a working gateway.
                      `Block` waits before anything is removed. `Proceed` reports the ports and continues.
                      Defaults to `Block`, except for the only gateway node and while this object is being
                      deleted.
                    enum:
                    - Proceed
                    - Block
                    - null
                    type: string
                  onCordon:
                    description: |-
                      What to do when a gateway is cordoned (`kubectl cordon`, `kubectl drain`). `MoveGateways`
                      moves its traffic to other gateways until the node is uncordoned and healthy, and keeps its
                      gateway rows and registration. `kubectl drain` waits until the traffic has moved. `Ignore`
                      does nothing. Defaults to `MoveGateways`.
                    enum:
                    - Ignore
                    - MoveGateways
                    - null
                    type: string
                  onFailure:
                    default: MoveGateways
                    description: |-
                      What to do when a gateway stops forwarding, for example because it has lost an uplink.
                      `MoveGateways` immediately moves its traffic to healthy gateways, and moves it back after a
                      hold-down time. `Ignore` only reports the failure. Defaults to `MoveGateways`.
                    enum:
                    - Ignore
                    - MoveGateways
                    type: string
                  transferConnections:
                    description: |-
                      Whether a planned move copies the NAT and load balancer connections of each router to its
                      new gateway, so that they survive. Gateways listen on TCP port 9479 for that. If it fails,
                      a park, a cordon or a return waits. Defaults to `true`.
                    type: boolean
                type: object
              encapCIDRs:
                description: |-
                  CIDRs of the tunnel networks, such as `10.20.0.0/24`. The node's address in one of them is
                  used as `external_ids:ovn-encap-ip`. Defaults to using the Node's `InternalIP`.
                items:
                  maxLength: 64
                  type: string
                maxItems: 16
                type: array
                x-kubernetes-validations:
                - message: spec.encapCIDRs must contain networks like 10.20.0.0/24 or 2001:db8::/64
                  rule: self.all(c, isCIDR(c))
              encapType:
                default: geneve
                description: "Tunnel protocol (`external_ids:ovn-encap-type`): `geneve` or `vxlan`. Defaults to `geneve`."
                enum:
                - geneve
                - vxlan
                type: string
              externalPods:
                description: |-
                  Selects sidecar mode: you run Open vSwitch, ovn-controller and the agent in your own
                  DaemonSets, and ovn-chassis manages only the setting `enable-chassis-as-gw`. The fields
                  for pods and node settings must then be unset. It cannot be added or removed later.
                properties:
                  containerName:
                    default: ovn-controller
                    description: |-
                      Name of the container that runs `ovn-controller`. A node on which no selected pod has it is
                      not deregistered. Defaults to `ovn-controller`.
                    maxLength: 63
                    minLength: 1
                    type: string
                  selector:
                    description: |-
                      Selects the pods that run `ovn-controller` or the agent, in the namespace of the OVNChassis.
                      A node is deregistered once none of them is left on it.
                    properties:
                      matchExpressions:
                        description: Requirements on the labels of a pod.
                        items:
                          description: A requirement on one label.
                          properties:
                            key:
                              description: The key of the label.
                              maxLength: 317
                              type: string
                              x-kubernetes-validations:
                              - message: >-
                                  spec.externalPods.selector.matchExpressions[].key must be the key of a label,
                                  like app.kubernetes.io/name
                                rule: >-
                                  self.indexOf('/') <= 253 &&
                                  self.matches('^([a-z0-9]+((-+|[.])[a-z0-9]+)*/)?[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$')
                            operator:
                              description: "`In`, `NotIn`, `Exists` or `DoesNotExist`."
                              enum:
                              - In
                              - NotIn
                              - Exists
                              - DoesNotExist
                              type: string
                            values:
                              description: The values for `In` and `NotIn`.
                              items:
                                maxLength: 63
                                type: string
                              maxItems: 16
                              type: array
                              x-kubernetes-validations:
                              - message: "spec.externalPods.selector.matchExpressions[].values must contain label values: 1 to 63 letters, digits, '-', '_' and '.'"
                                rule: self.all(v, v.matches('^[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$'))
                          required:
                          - key
                          - operator
                          type: object
                          x-kubernetes-validations:
                          - message: >-
                              spec.externalPods.selector.matchExpressions[].values must be set for In and
                              NotIn, and only for these
                            rule: >-
                              (has(self.values) && size(self.values) > 0) == (self.operator in ['In',
                              'NotIn'])
                        maxItems: 16
                        type: array
                      matchLabels:
                        additionalProperties:
                          maxLength: 256
                          type: string
                        description: Labels that a pod must have.
                        maxProperties: 64
                        type: object
                        x-kubernetes-validations:
                        - message: "spec.externalPods.selector.matchLabels must contain valid labels: a key like app.kubernetes.io/name, a value of at most 63 letters, digits, '-', '_' and '.'"
                          rule: >-
                            self.all(k, k.indexOf('/') <= 253 &&
                            k.matches('^([a-z0-9]+((-+|[.])[a-z0-9]+)*/)?[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$') &&
                            self[k].matches('^([A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?)?$'))
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.externalPods.selector must not be empty: set matchLabels or matchExpressions"
                      rule: >-
                        (has(self.matchLabels) && size(self.matchLabels) > 0) ||
                        (has(self.matchExpressions) && size(self.matchExpressions) > 0)
                required:
                - selector
                type: object
              fabric:
                description: >-
                  Preserved for CobaltCore's operator. ovn-chassis does not manage an OVNChassis
                  that sets it.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              gateway:
                description: Selects the chassis that act as gateways. If unset, there are no gateways.
                properties:
                  cmsOptions:
                    description: |-
                      Like `spec.cmsOptions`, but for gateways only. The entries are added and removed together
                      with `enable-chassis-as-gw`, and override entries of the same name in `spec.cmsOptions`.
                    items:
                      maxLength: 255
                      type: string
                    maxItems: 16
                    type: array
                    x-kubernetes-validations:
                    - message: >-
                        spec.gateway.cmsOptions must contain one NAME or NAME=VALUE per item, without
                        commas or spaces, like enable-chassis-as-extport-host
                      rule: self.all(o, o.matches('^[A-Za-z0-9_.-]+(=[[:graph:]]+)?$') && !o.contains(','))
                    - message: "spec.gateway.cmsOptions must not contain enable-chassis-as-gw or availability-zones: use spec.gateway.nodeSelector and spec.availabilityZones"
                      rule: "!self.exists(o, o.matches('^(enable-chassis-as-gw|availability-zones)(=|$)'))"
                    - message: spec.gateway.cmsOptions must contain each option name only once
                      rule: self.all(a, self.exists_one(b, a.find('^[^=]*') == b.find('^[^=]*')))
                  nodeSelector:
                    additionalProperties:
                      maxLength: 256
                      type: string
                    description: Selects the chassis that become gateways. Must contain 1 to 16 labels.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.gateway.nodeSelector must contain at least one label, for example openstack.c5c3.io/gateway: \"true\""
                      rule: size(self) > 0
                    - message: "spec.gateway.nodeSelector must contain at most 16 labels: give the nodes a dedicated label instead"
                      rule: size(self) <= 16
                    - message: "spec.gateway.nodeSelector must contain valid labels: a key like openstack.c5c3.io/gateway, a value of at most 63 letters, digits, '-', '_' and '.'"
                      rule: >-
                        self.all(k, k.indexOf('/') <= 253 &&
                        k.matches('^([a-z0-9]+((-+|[.])[a-z0-9]+)*/)?[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$') &&
                        self[k].matches('^([A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?)?$'))
                required:
                - nodeSelector
                type: object
              generateChassisMACs:
                description: |-
                  Whether to give each node a MAC address on each physical network
                  (`external_ids:ovn-chassis-mac-mappings`), which distributed routing between VLAN tenant
                  networks requires. The addresses are locally administered, and derived from the system-id.
                type: boolean
              hostnameTemplate:
                description: |-
                  Template for the hostname of each chassis (`external_ids:hostname`), such as
                  `{nodeName}.example.org`. The result must equal Nova's `host`, or ports do not bind.
                  `{nodeName}` is the name of the Node, and `{shortName}` the part before its first dot. The
                  Node annotation `ovn.openstack.c5c3.io/hostname` takes precedence. If unset, a migrated
                  chassis keeps its hostname and any other uses the name of its Node.
                maxLength: 253
                type: string
                x-kubernetes-validations:
                - message: >-
                    spec.hostnameTemplate must be a hostname (letters, digits, '-', '_' and '.')
                    with exactly one {nodeName} or {shortName}, like {nodeName}.example.org
                  rule: >-
                    self.matches('^([A-Za-z0-9_][A-Za-z0-9_-]*[.]?)*[{](nodeName|shortName)[}]([.]?[A-Za-z0-9_-]+)*$')
              image:
                description: |-
                  Container image that provides Open vSwitch and OVN. Defaults to the image that the
                  OVNCentral has last reported as installed, or else to the ovn-chassis image. A default is
                  not rolled out if it has an older OVN than the nodes run.
                properties:
                  digest:
                    description: "Image digest: `sha256:` followed by 64 hexadecimal digits."
                    type: string
                    x-kubernetes-validations:
                    - message: "spec.image.digest must be sha256: followed by 64 lower case hexadecimal digits"
                      rule: self.matches('^sha256:[0-9a-f]{64}$')
                  pullPolicy:
                    description: |-
                      Pull policy for this image. Defaults to that of the controller's image. With `Always`, the
                      daemons cannot restart while the registry is unreachable.
                    enum:
                    - Always
                    - IfNotPresent
                    - Never
                    - null
                    type: string
                  repository:
                    description: Registry and path of the image, without a tag or digest.
                    type: string
                    x-kubernetes-validations:
                    - message: "spec.image.repository must be a registry and path without a tag: put the tag into spec.image.tag"
                      rule: >-
                        self.matches('^[A-Za-z0-9][A-Za-z0-9._:/-]*$') && !self.matches(':[^/]*$') &&
                        size(self) <= 512
                  tag:
                    description: Image tag, such as `24.03`.
                    type: string
                    x-kubernetes-validations:
                    - message: "spec.image.tag must be an image tag: letters, digits, '_', '.' and '-', at most 128"
                      rule: self.matches('^[A-Za-z0-9_][A-Za-z0-9._-]{0,127}$')
                required:
                - repository
                type: object
                x-kubernetes-validations:
                - message: spec.image needs exactly one of tag and digest
                  rule: has(self.tag) != has(self.digest)
              jobs:
                description: |-
                  Preserved for CobaltCore's operator and ignored, because the Jobs of ovn-chassis have no
                  pods.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              nodeCertificates:
                description: |-
                  Issues each node its own client certificate for the Southbound database, with the system-id
                  as the common name. Mutually exclusive with `nodeClientSecretName`. See
                  docs/operator/security.md for the required database configuration.
                properties:
                  duration:
                    description: |-
                      Lifetime of a certificate, such as `720h`. Must be at least one hour. The databases do not
                      support revocation, so a stolen key remains usable for this long. The agent renews the
                      certificate after two thirds of its lifetime. Defaults to cert-manager's default of 90 days.
                    maxLength: 32
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        spec.nodeCertificates.duration must be a duration of at least one hour, like
                        720h
                      rule: self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1h')
                  issuerRef:
                    description: |-
                      The cert-manager issuer that signs the certificates. The Southbound servers must trust its
                      CA, and the Northbound servers must not.
                    properties:
                      group:
                        default: cert-manager.io
                        description: API group of the issuer. Defaults to `cert-manager.io`.
                        maxLength: 253
                        type: string
                      kind:
                        default: Issuer
                        description: |-
                          Kind of the issuer: `Issuer`, `ClusterIssuer` or that of an external issuer. Defaults to
                          `Issuer`.
                        maxLength: 63
                        type: string
                      name:
                        description: Name of the issuer. An `Issuer` must be in the namespace of the OVNChassis.
                        type: string
                        x-kubernetes-validations:
                        - message: >-
                            spec.nodeCertificates.issuerRef.name must be the name of an issuer (lower case
                            letters, digits, '-' and '.')
                          rule: self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$') && size(self) <= 253
                    required:
                    - name
                    type: object
                required:
                - issuerRef
                type: object
              nodeClientSecretName:
                description: |-
                  Name of the Secret with the client certificate (`tls.crt`, `tls.key`, `ca.crt`) that nodes
                  use for the Southbound database. Defaults to the central's client Secret; that of an
                  OVNCentral also grants access to the Northbound database.
                type: string
                x-kubernetes-validations:
                - message: >-
                    spec.nodeClientSecretName must be the name of a Secret in the same namespace
                    (lower case letters, digits, '-' and '.')
                  rule: self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$') && size(self) <= 253
              nodeSelector:
                additionalProperties:
                  maxLength: 256
                  type: string
                description: Selects the nodes that become chassis. Must contain 1 to 16 labels.
                maxProperties: 64
                type: object
                x-kubernetes-validations:
                - message: "spec.nodeSelector must contain at least one label, for example openstack.c5c3.io/chassis: \"true\""
                  rule: size(self) > 0
                - message: "spec.nodeSelector must contain at most 16 labels: give the nodes a dedicated label instead"
                  rule: size(self) <= 16
                - message: "spec.nodeSelector must contain valid labels: a key like openstack.c5c3.io/chassis, a value of at most 63 letters, digits, '-', '_' and '.'"
                  rule: >-
                    self.all(k, k.indexOf('/') <= 253 &&
                    k.matches('^([a-z0-9]+((-+|[.])[a-z0-9]+)*/)?[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$') &&
                    self[k].matches('^([A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?)?$'))
              ovs:
                description: Settings of the ovsdb-server and ovs-vswitchd containers.
                properties:
                  databaseDirectory:
                    description: |-
                      Host directory of `conf.db`. Immutable. Defaults to /var/lib/openvswitch. A database that a
                      previous installation left in /run/openvswitch is imported into it.
                    maxLength: 200
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        spec.ovs.databaseDirectory must be /run/openvswitch or a directory below /var,
                        /etc, /opt, /srv, /mnt or /data, made of letters, digits, '_', '.' and '-',
                        without a trailing slash
                      rule: >-
                        self == '/run/openvswitch' ||
                        self.matches('^/(var|etc|opt|srv|mnt|data)(/[A-Za-z0-9_][A-Za-z0-9_.-]*)+$')
                    - message: >-
                        spec.ovs.databaseDirectory must be outside /var/run, /etc/ovn-chassis and
                        /opt/ovn-chassis, which the pods use for other volumes
                      rule: "!self.matches('^/(var/run|etc/ovn-chassis|opt/ovn-chassis)(/|$)')"
                  externalIDs:
                    additionalProperties:
                      maxLength: 1024
                      type: string
                    description: |-
                      Additional `external_ids` for the `Open_vSwitch` table of each node, such as
                      `ovn-monitor-all: "true"` (see ovn-controller(8)). A key of the form `KEY-SYSTEM_ID`
                      applies to one node only. Removing a key from this map removes it from the nodes.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        spec.ovs.externalIDs must have keys of 1 to 128 letters, digits, '_', '.' and
                        '-'
                      rule: self.all(k, k.matches('^[A-Za-z0-9_.-]{1,128}$'))
                    - message: "spec.ovs.externalIDs must not contain keys that other fields set: for ovn-remote use spec.centralRef or spec.central, for ovn-remote-probe-interval spec.remoteProbeIntervalMs, for ovn-encap-type spec.encapType, for ovn-encap-ip spec.encapCIDRs, for ovn-bridge-mappings spec.bridgeMappings, for ovn-bridge-datapath-type spec.datapathType, for ovn-cms-options spec.cmsOptions, spec.availabilityZones and spec.gateway"
                      rule: "!self.exists(k, k.matches('^ovn-(remote|encap-type|encap-ip|bridge-mappings|bridge-datapath-type|cms-options)(-|$)'))"
                    - message: "spec.ovs.externalIDs must not contain system-id, hostname, rundir, ovn-bridge, ovn-ofctrl-wait-before-clear or ovn-managed-flow-restore-wait: they identify the node or control daemon restarts, and are managed automatically; for hostname use spec.hostnameTemplate"
                      rule: "!self.exists(k, k in ['system-id', 'hostname', 'rundir', 'ovn-bridge', 'ovn-ofctrl-wait-before-clear', 'ovn-managed-flow-restore-wait'])"
                    - message: "spec.ovs.externalIDs must not contain ovn-chassis-mac-mappings, because each node needs its own MAC addresses: set spec.generateChassisMACs, or use one key ovn-chassis-mac-mappings-SYSTEM_ID per node"
                      rule: "!('ovn-chassis-mac-mappings' in self)"
                  localPort:
                    description: |-
                      TCP port on which `ovsdb-server` additionally listens, on 127.0.0.1 only. os-vif connects to
                      6640 by default. The listener has no authentication. If unset, there is no TCP listener.
                    format: int32
                    type: integer
                    x-kubernetes-validations:
                    - message: >-
                        spec.ovs.localPort must be a port from 1024 to 65535 other than the agent's
                        9478, usually 6640
                      rule: self >= 1024 && self <= 65535 && self != 9478
                  logLevel:
                    description: |-
                      Log level of `ovsdb-server` and `ovs-vswitchd`: `err`, `warn`, `info` or `dbg`. Changing it
                      triggers a rollout. Defaults to `info`.
                    enum:
                    - err
                    - warn
                    - info
                    - dbg
                    - null
                    type: string
                  otherConfig:
                    additionalProperties:
                      maxLength: 1024
                      type: string
                    description: |-
                      Additional `other_config` for the `Open_vSwitch` table of each node, such as `hw-offload:
                      "true"` or `max-idle: "10000"`. See ovs-vswitchd.conf.db(5) for the keys that require a
                      restart of `ovs-vswitchd`. Removing a key from this map removes it from the nodes.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        spec.ovs.otherConfig must have keys of 1 to 128 letters, digits, '_', '.' and
                        '-'
                      rule: self.all(k, k.matches('^[A-Za-z0-9_.-]{1,128}$'))
                    - message: "spec.ovs.otherConfig must not contain n-revalidator-threads: use spec.ovs.revalidatorThreads"
                      rule: "!('n-revalidator-threads' in self)"
                    - message: "spec.ovs.otherConfig must not contain flow-restore-wait, vlan-limit or ovn-chassis-idx-…: they control daemon restarts or belong to ovn-controller, and are managed automatically"
                      rule: "!self.exists(k, k in ['flow-restore-wait', 'vlan-limit'] || k.startsWith('ovn-chassis-idx-'))"
                  podAnnotations:
                    additionalProperties:
                      maxLength: 2048
                      type: string
                    description: Additional annotations for the `ovs` pods. Changing them triggers a rollout.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.ovs.podAnnotations must have keys like example.org/name: an optional DNS prefix, then at most 63 letters, digits, '-', '_' and '.'"
                      rule: >-
                        self.all(k, k.indexOf('/') <= 253 &&
                        k.matches('^([a-z0-9]+((-+|[.])[a-z0-9]+)*/)?[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$'))
                  podLabels:
                    additionalProperties:
                      maxLength: 256
                      type: string
                    description: Additional labels for the `ovs` pods. Changing them triggers a rollout.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.ovs.podLabels must have keys like example.org/name: an optional DNS prefix, then at most 63 letters, digits, '-', '_' and '.'"
                      rule: >-
                        self.all(k, k.indexOf('/') <= 253 &&
                        k.matches('^([a-z0-9]+((-+|[.])[a-z0-9]+)*/)?[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$'))
                    - message: >-
                        spec.ovs.podLabels must have values of at most 63 letters, digits, '-', '_' and
                        '.' that start and end with a letter or digit
                      rule: >-
                        self.all(k,
                        self[k].matches('^([A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?)?$'))
                    - message: "spec.ovs.podLabels may contain any label except those that identify the pods: app.kubernetes.io/name, /instance, /component and /managed-by, controller-revision-hash and pod-template-generation"
                      rule: "!self.exists(k, k in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by', 'controller-revision-hash', 'pod-template-generation'])"
                  resources:
                    description: |-
                      Compute resources of the containers. Unless `cpu` or `memory` is specified, `ovs-vswitchd`
                      requests 100m and 64Mi, and `ovsdb-server` 10m and 16Mi.
                    properties:
                      claims:
                        description: |-
                          Claims lists the names of resources, defined in spec.resourceClaims, that are used by this container.

                          This field depends on the DynamicResourceAllocation feature gate.

                          This field is immutable. It can only be set for containers.
                        items:
                          description: ResourceClaim references one entry in PodSpec.ResourceClaims.
                          properties:
                            name:
                              description: >-
                                Name must match the name of one entry in pod.spec.resourceClaims of the Pod
                                where this field is used. It makes that resource available inside a container.
                              type: string
                            request:
                              description: >-
                                Request is the name chosen for a request in the referenced claim. If empty,
                                everything from the claim is made available, otherwise only the result of this
                                request.
                              type: string
                          required:
                          - name
                          type: object
                        type: array
                      limits:
                        additionalProperties:
                          description: |-
                            Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.

                            The serialization format is:

                            ``` <quantity>        ::= <signedNumber><suffix>

                            	(Note that <suffix> may be empty, from the "" case in <decimalSI>.)

                            <digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= "+" | "-" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei

                            	(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)

                            <decimalSI>       ::= m | "" | k | M | G | T | P | E

                            	(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)

                            <decimalExponent> ::= "e" <signedNumber> | "E" <signedNumber> ```

                            No matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.

                            When a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.

                            Before serializing, Quantity will be put in "canonical form". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:

                            - No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.

                            The sign will be omitted unless the number is negative.

                            Examples:

                            - 1.5 will be serialized as "1500m" - 1.5Gi will be serialized as "1536Mi"

                            Note that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.

                            Non-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)

                            This format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation.
                          x-kubernetes-int-or-string: true
                        description: "Limits describes the maximum amount of compute resources allowed. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                        type: object
                      requests:
                        additionalProperties:
                          description: |-
                            Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.

                            The serialization format is:

                            ``` <quantity>        ::= <signedNumber><suffix>

                            	(Note that <suffix> may be empty, from the "" case in <decimalSI>.)

                            <digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= "+" | "-" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei

                            	(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)

                            <decimalSI>       ::= m | "" | k | M | G | T | P | E

                            	(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)

                            <decimalExponent> ::= "e" <signedNumber> | "E" <signedNumber> ```

                            No matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.

                            When a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.

                            Before serializing, Quantity will be put in "canonical form". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:

                            - No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.

                            The sign will be omitted unless the number is negative.

                            Examples:

                            - 1.5 will be serialized as "1500m" - 1.5Gi will be serialized as "1536Mi"

                            Note that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.

                            Non-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)

                            This format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation.
                          x-kubernetes-int-or-string: true
                        description: "Requests describes the minimum amount of compute resources required. If Requests is omitted for a container, it defaults to Limits if that is explicitly specified, otherwise to an implementation-defined value. Requests cannot exceed Limits. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                        type: object
                    type: object
                  revalidatorThreads:
                    description: |-
                      Number of revalidator threads of `ovs-vswitchd` (`other_config:n-revalidator-threads`, see
                      ovs-vswitchd.conf.db(5)). If unset, an existing value on the node is preserved, and other
                      nodes use 2.
                    format: int64
                    type: integer
                    x-kubernetes-validations:
                    - message: spec.ovs.revalidatorThreads must be a number from 1 to 1024
                      rule: self >= 1 && self <= 1024
                  socketGroup:
                    description: |-
                      ID of the group that may use the sockets in /run/openvswitch, in addition to root. Defaults
                      to 42424, the group of the Neutron and Nova pods.
                    format: int64
                    type: integer
                    x-kubernetes-validations:
                    - message: spec.ovs.socketGroup must be a group ID from 0 (root only) to 2147483647
                      rule: self >= 0 && self <= 2147483647
                type: object
              remoteProbeIntervalMs:
                default: 60000
                description: |-
                  Inactivity probe interval of ovn-controller's Southbound connection, in milliseconds
                  (`external_ids:ovn-remote-probe-interval`). Must be 0, which disables probes, or between
                  1000 and 3600000. Defaults to 60000.
                format: int64
                type: integer
                x-kubernetes-validations:
                - message: >-
                    spec.remoteProbeIntervalMs must be 0 (no probes) or between 1000 and 3600000
                    milliseconds
                  rule: self == 0 || (self >= 1000 && self <= 3600000)
              seLinuxType:
                description: |-
                  SELinux type of the node pods (`securityContext.seLinuxOptions.type`). If the container
                  runtime enforces SELinux, the pods need `spc_t` to write to host paths. Defaults to the
                  runtime's default.
                type: string
                x-kubernetes-validations:
                - message: "spec.seLinuxType must be an SELinux type like spc_t, without user, role or level: a letter, then at most 127 letters, digits, '_', '.' and '-'"
                  rule: self.matches('^[A-Za-z][A-Za-z0-9_.-]{0,127}$')
              targetClusterRef:
                description: >-
                  Preserved for CobaltCore's operator. ovn-chassis does not manage an OVNChassis
                  that sets it.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              tolerations:
                description: |-
                  Accepted for compatibility with existing manifests. The pods already tolerate every taint;
                  to take them off a node, remove the node's label.
                items:
                  description: >-
                    The pod this Toleration is attached to tolerates any taint that matches the
                    triple <key,value,effect> using the matching operator <operator>.
                  properties:
                    effect:
                      description: >-
                        Effect indicates the taint effect to match. Empty means match all taint
                        effects. When specified, allowed values are NoSchedule, PreferNoSchedule and NoExecute.
                      type: string
                    key:
                      description: >-
                        Key is the taint key that the toleration applies to. Empty means match all
                        taint keys. If the key is empty, operator must be Exists; this combination means to
                        match all values and all keys.
                      type: string
                    operator:
                      description: >-
                        Operator represents a key's relationship to the value. Valid operators are
                        Exists and Equal. Defaults to Equal. Exists is equivalent to wildcard for value, so
                        that a pod can tolerate all taints of a particular category.
                      type: string
                    tolerationSeconds:
                      description: >-
                        TolerationSeconds represents the period of time the toleration (which must be
                        of effect NoExecute, otherwise this field is ignored) tolerates the taint. By
                        default, it is not set, which means tolerate the taint forever (do not evict). Zero
                        and negative values will be treated as 0 (evict immediately) by the system.
                      format: int64
                      type: integer
                    value:
                      description: >-
                        Value is the taint value the toleration matches to. If the operator is Exists,
                        the value should be empty, otherwise just a regular string.
                      type: string
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-validations:
                - message: spec.tolerations[].operator must be Exists or Equal
                  rule: self.all(t, !has(t.operator) || t.operator in ['', 'Equal', 'Exists'])
                - message: "spec.tolerations[].value must be empty with operator: Exists, which tolerates every value"
                  rule: >-
                    self.all(t, !has(t.operator) || t.operator != 'Exists' || !has(t.value) ||
                    t.value == '')
                - message: "spec.tolerations[].key is required with operator Equal; without a key set operator: Exists, which tolerates every taint"
                  rule: >-
                    self.all(t, (has(t.key) && t.key != '') || (has(t.operator) && t.operator ==
                    'Exists'))
                - message: >-
                    spec.tolerations[].effect must be NoSchedule, PreferNoSchedule or NoExecute, or
                    empty to match all effects
                  rule: >-
                    self.all(t, !has(t.effect) || t.effect in ['', 'NoSchedule',
                    'PreferNoSchedule', 'NoExecute'])
                - message: "spec.tolerations[].tolerationSeconds requires effect: NoExecute: remove it or set the effect"
                  rule: >-
                    self.all(t, !has(t.tolerationSeconds) || (has(t.effect) && t.effect ==
                    'NoExecute'))
              updateStrategy:
                description: |-
                  Strategy for replacing pods when their template changes. Defaults to a rolling update in
                  which each new pod takes over from the old one while the kernel keeps forwarding.
                properties:
                  maxUnavailable:
                    description: |-
                      Maximum number of nodes that get new pods or settings at the same time, as a number or a
                      percentage. A rollout starts with one node and speeds up while the updated nodes stay
                      healthy. Gateways are updated one at a time. Defaults to 5%, and at least one node.
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: "spec.updateStrategy.maxUnavailable must be a number above 0 or a percentage from 1% to 100%: with 0 no pod would ever be replaced"
                      rule: "type(self) == int ? self > 0 : self.matches('^([1-9][0-9]?|100)%$')"
                  type:
                    default: RollingUpdate
                    description: |-
                      Type of the strategy. With `RollingUpdate`, the default, the controller replaces the pods.
                      With `OnDelete`, a node gets new pods when you delete its old ones, and nothing checks them.
                    enum:
                    - RollingUpdate
                    - OnDelete
                    type: string
                type: object
                x-kubernetes-validations:
                - message: "spec.updateStrategy.maxUnavailable requires type RollingUpdate: remove it or set type: RollingUpdate"
                  rule: "!has(self.maxUnavailable) || self.type == 'RollingUpdate'"
              verticalAutoscaling:
                description: |-
                  Preserved for CobaltCore's operator and ignored. Use `ovs.resources` and
                  `controller.resources` instead.
                type: object
                x-kubernetes-preserve-unknown-fields: true
            required:
            - nodeSelector
            type: object
            x-kubernetes-validations:
            - message: >-
                set exactly one of spec.centralRef (the name of an OVNCentral) and spec.central
                (addresses of the databases)
              rule: has(self.centralRef) != has(self.central)
            - message: >-
                set at most one of spec.nodeCertificates (one certificate for each node) and
                spec.nodeClientSecretName (one for all nodes)
              rule: "!(has(self.nodeCertificates) && has(self.nodeClientSecretName))"
            - message: "spec.centralRef cannot be changed: drain the nodes, delete this OVNChassis and create one with the other reference"
              rule: >-
                has(self.centralRef) == has(oldSelf.centralRef) && (!has(self.centralRef) ||
                self.centralRef.name == oldSelf.centralRef.name)
            - message: "spec.externalPods cannot be added or removed, because that changes who runs the daemons: create another OVNChassis instead"
              rule: has(self.externalPods) == has(oldSelf.externalPods)
            - message: "spec.deletionPolicy cannot be Drain with spec.externalPods, because the controller cannot stop your pods: drain the nodes before you delete the OVNChassis"
              rule: "!has(self.externalPods) || self.deletionPolicy != 'Drain'"
            - message: "spec.image has no effect with spec.externalPods: remove it. Your own DaemonSets define the pods"
              rule: "!has(self.externalPods) || !(has(self.image))"
            - message: "spec.tolerations has no effect with spec.externalPods: remove it. Your own DaemonSets define the pods"
              rule: "!has(self.externalPods) || !(has(self.tolerations) && size(self.tolerations) > 0)"
            - message: "spec.seLinuxType has no effect with spec.externalPods: remove it. Your own DaemonSets define the pods"
              rule: "!has(self.externalPods) || !(has(self.seLinuxType))"
            - message: "spec.updateStrategy has no effect with spec.externalPods: remove it. Your own DaemonSets define the pods"
              rule: "!has(self.externalPods) || !(has(self.updateStrategy))"
            - message: "spec.controller has no effect with spec.externalPods: remove it. Your own DaemonSets define the pods"
              rule: "!has(self.externalPods) || !(has(self.controller))"
            - message: "spec.nodeClientSecretName has no effect with spec.externalPods: remove it. Your own DaemonSets define the pods"
              rule: "!has(self.externalPods) || !(has(self.nodeClientSecretName))"
            - message: "spec.nodeCertificates has no effect with spec.externalPods: remove it. Your own DaemonSets define the pods"
              rule: "!has(self.externalPods) || !(has(self.nodeCertificates))"
            - message: "spec.ovs has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(has(self.ovs))"
            - message: "spec.encapCIDRs has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(has(self.encapCIDRs) && size(self.encapCIDRs) > 0)"
            - message: "spec.availabilityZones has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(has(self.availabilityZones) && size(self.availabilityZones) > 0)"
            - message: "spec.cmsOptions has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(has(self.cmsOptions) && size(self.cmsOptions) > 0)"
            - message: "spec.hostnameTemplate has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(has(self.hostnameTemplate))"
            - message: "spec.encapType has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(self.encapType != 'geneve')"
            - message: "spec.datapathType has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(self.datapathType != 'system')"
            - message: "spec.remoteProbeIntervalMs has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(self.remoteProbeIntervalMs != 60000)"
            - message: "spec.generateChassisMACs has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(has(self.generateChassisMACs) && self.generateChassisMACs)"
            - message: "spec.gateway.cmsOptions has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(has(self.gateway) && has(self.gateway.cmsOptions) && size(self.gateway.cmsOptions) > 0)"
            - message: "spec.bridgeMappings[].interface has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(has(self.bridgeMappings) && self.bridgeMappings.exists(m, has(m.interface)))"
            - message: "spec.central.southboundForNodes has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(has(self.central) && has(self.central.southboundForNodes))"
            - message: "spec.centralRef.southboundForNodes has no effect with spec.externalPods: remove it. The agent changes only enable-chassis-as-gw, so configure this where you configure the rest of the node"
              rule: "!has(self.externalPods) || !(has(self.centralRef) && has(self.centralRef.southboundForNodes))"
          status:
            default:
              observedGeneration: -1
            description: The observed state of an OVNChassis.
            properties:
              clientSecretName:
                description: |-
                  Name of a Secret in the same namespace with a client certificate for the databases. Other
                  pods may mount it. This is the central's own Secret, so a new certificate appears in it
                  before the controller has tested it.
                type: string
              conditions:
                description: |-
                  The latest observations: `SpecAccepted`, `CentralReady`, `NodesReady`, `OVSReady`,
                  `ControllerReady`, `UplinksReady`, `TunnelsReady`, `GatewaysReady`, `MaintenanceReady`,
                  `RolloutReady`, `ObjectsReadable`, and `Ready`, which summarizes them. `VersionsCompatible`
                  is a warning and does not affect `Ready`. `Reconciling` and `Stalled` are present only while
                  they are True.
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
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              controllerLease:
                description: |-
                  The Lease of the controller that writes this status, as `NAMESPACE/NAME`. The status is
                  stale while that Lease is not being renewed.
                type: string
              desiredNumberScheduled:
                default: 0
                description: Number of nodes that should run the daemons.
                format: int32
                type: integer
              failedTunnels:
                description: >-
                  Up to 64 tunnels that are down between two running nodes, or that cannot be
                  created.
                items:
                  description: A tunnel that does not work.
                  properties:
                    error:
                      description: Why Open vSwitch cannot create the tunnel. Unset if its BFD session is down.
                      type: string
                    node:
                      description: The gateway that reports the failure.
                      type: string
                    peer:
                      description: The node at the other end, or the system-id of a chassis that is not managed.
                      type: string
                  required:
                  - node
                  - peer
                  type: object
                maxItems: 64
                type: array
              installedImage:
                description: The image that all ready pods run.
                type: string
              nodes:
                description: |-
                  One entry per node, sorted by name. An entry is removed once the node has left. See the
                  OVNChassisNode of the same name for details.
                items:
                  description: A summary of one node.
                  properties:
                    configHash:
                      description: Hash of the settings that the node last applied.
                      type: string
                    fabric:
                      description: >-
                        Preserved for CobaltCore's operator, which sets it while the node may have
                        fabric devices.
                      type: boolean
                    gateway:
                      description: |-
                        Whether the node is a gateway according to its last applied settings. Remains true until the
                        databases confirm that it is drained.
                      type: boolean
                    gatewayEvacuated:
                      description: Whether the databases confirmed that the node has no gateway assignments left.
                      type: boolean
                    leaving:
                      description: >-
                        Whether the node is being deregistered because it lost its chassis label or was
                        deleted.
                      type: boolean
                    name:
                      description: Name of the Node.
                      type: string
                    systemID:
                      description: The system-id under which the node registers in the Southbound database.
                      type: string
                  required:
                  - name
                  type: object
                type: array
                x-kubernetes-list-type: atomic
              numberReady:
                default: 0
                description: Number of nodes that are healthy and whose settings are applied.
                format: int32
                type: integer
              observedGeneration:
                description: The generation of the spec that this status reflects.
                format: int64
                type: integer
              removedNodes:
                description: >-
                  Nodes that were removed within the last 30 days. Used to detect if their rows
                  reappear.
                items:
                  description: A node that was deregistered.
                  properties:
                    gateway:
                      description: Whether the node was drained as a gateway before it left.
                      type: boolean
                    inUse:
                      description: |-
                        Whether it left as a gateway or with workloads. For an hour, the next such node then needs a
                        confirmation to leave.
                      type: boolean
                    name:
                      description: Name of the Node.
                      type: string
                    returned:
                      description: |-
                        Which rows of the chassis exist again, for example after a backup was restored: its
                        `Registration` in the Southbound database, or else `GatewayRows` in the Northbound database.
                        They are not deleted, because they may belong to another host.
                      enum:
                      - Registration
                      - GatewayRows
                      - null
                      type: string
                    systemID:
                      description: The system-id whose rows were deleted.
                      type: string
                    time:
                      description: Time at which the rows were deleted.
                      format: date-time
                      type: string
                  required:
                  - name
                  - systemID
                  - time
                  type: object
                maxItems: 1000
                type: array
                x-kubernetes-list-type: atomic
              resolvedAddresses:
                additionalProperties:
                  items:
                    type: string
                  type: array
                description: |-
                  Last known IP addresses of each DNS name in the database addresses. They stay in use while
                  the name cannot be resolved.
                type: object
              rollout:
                description: >-
                  The desired, the last good and any failed revision of the settings and of the
                  pods.
                properties:
                  failure:
                    description: Set if `revision` has failed. No further node gets it.
                    properties:
                      change:
                        description: Human-readable list of what the revision changes.
                        type: string
                      node:
                        description: Name of the latest node on which it failed.
                        type: string
                      revision:
                        description: Name of the failed revision.
                        type: string
                      symptom:
                        description: Human-readable description of what stopped working.
                        type: string
                    required:
                    - change
                    - node
                    - revision
                    - symptom
                    type: object
                  pods:
                    description: The revisions of the pod templates.
                    properties:
                      centralImage:
                        description: >-
                          The last `status.installedImage` of the OVNCentral, which is the default of
                          `spec.image`.
                        type: string
                      failure:
                        description: Set if `revision` has failed. No further node gets it.
                        properties:
                          change:
                            description: Human-readable list of what the revision changes.
                            type: string
                          node:
                            description: Name of the latest node on which it failed.
                            type: string
                          revision:
                            description: Name of the failed revision.
                            type: string
                          symptom:
                            description: Human-readable description of what stopped working.
                            type: string
                        required:
                        - change
                        - node
                        - revision
                        - symptom
                        type: object
                      revision:
                        description: Name of the pod revision that the spec describes.
                        type: string
                      stableRevision:
                        description: Name of the last good pod revision. The DaemonSets have its templates.
                        type: string
                      stableTemplates:
                        additionalProperties:
                          type: string
                        description: The pod templates of `stableRevision` as JSON, by component.
                        type: object
                    type: object
                  revision:
                    description: Name of the settings revision that the spec describes.
                    type: string
                  southbound:
                    description: |-
                      The Southbound address of `revision`, followed by that of `stableRevision` if it differs.
                      They stay in use while the central is not ready.
                    items:
                      description: A Southbound address, and the servers that it currently resolves to.
                      properties:
                        edited:
                          description: >-
                            The address after later edits that only added or removed members of the same
                            database.
                          type: string
                        members:
                          description: >-
                            The servers that nodes with this address connect to, as a list with IP
                            addresses.
                          type: string
                        written:
                          description: The address as it was written when the revision was created.
                          type: string
                      required:
                      - edited
                      - members
                      - written
                      type: object
                    type: array
                  stableRevision:
                    description: Name of the last good settings revision, which new nodes get.
                    type: string
                  stableSettings:
                    description: The contents of `stableRevision`.
                    properties:
                      availabilityZones:
                        description: Availability zones, sorted alphabetically.
                        items:
                          type: string
                        maxItems: 16
                        type: array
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
                          required:
                          - bridge
                          - physicalNetwork
                          type: object
                        maxItems: 64
                        type: array
                      cmsOptions:
                        description: >-
                          Additional entries for `ovn-cms-options`. If two have the same name, the later
                          one wins.
                        items:
                          type: string
                        maxItems: 32
                        type: array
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
                        enum:
                        - geneve
                        - vxlan
                        type: string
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
                      generateChassisMACs:
                        description: Whether to derive `ovn-chassis-mac-mappings` from the system-id.
                        type: boolean
                      hostnameTemplate:
                        description: |-
                          Template for the hostname of the chassis. If unset, a migrated chassis keeps its hostname
                          and any other uses the name of its Node.
                        type: string
                      otherConfig:
                        additionalProperties:
                          type: string
                        description: Additional `other_config`.
                        type: object
                      ovnRemote:
                        description: |-
                          Address of the Southbound database, as it was written when it was rolled out. Unset while
                          the central is not ready.
                        type: string
                      remoteProbeIntervalMs:
                        default: 0
                        description: Inactivity probe interval of the Southbound connection, in milliseconds.
                        format: int64
                        type: integer
                      revalidatorThreads:
                        description: |-
                          Number of revalidator threads. If unset, an existing value on the node is preserved, and
                          other nodes use 2.
                        format: int64
                        type: integer
                    type: object
                  usedAnnotations:
                    additionalProperties:
                      type: string
                    description: |-
                      The latest values of the annotations `retry-revision` and `force-revision` that have been
                      used, by annotation. They have no further effect.
                    type: object
                required:
                - pods
                - revision
                - stableRevision
                - stableSettings
                type: object
              unavailablePorts:
                description: The gateway ports that are bound nowhere, or to a node that does not forward.
                properties:
                  count:
                    description: Number of ports.
                    format: int32
                    type: integer
                  ports:
                    description: Up to 256 of the ports. Those with `foreign` set come last.
                    items:
                      description: A gateway port that is bound nowhere, or to a node that does not forward.
                      properties:
                        foreign:
                          description: Whether no node of this OVNChassis is among its gateway chassis.
                          type: boolean
                        name:
                          description: Name of the port in the Northbound database.
                          type: string
                        node:
                          description: The node that it is bound to, if any.
                          type: string
                      required:
                      - name
                      type: object
                    maxItems: 256
                    type: array
                required:
                - count
                - ports
                type: object
            type: object
        required:
        - spec
        title: OVNChassis
        type: object
        x-kubernetes-validations:
        - message: "metadata.name must have at most 42 characters, because Job names are derived from it: use a shorter name"
          rule: size(self.metadata.name) <= 42
        - message: "spec.ovs.databaseDirectory is immutable: drain the nodes and move them to an OVNChassis with the new directory"
          rule: "(has(self.spec.ovs) && has(self.spec.ovs.databaseDirectory) ? self.spec.ovs.databaseDirectory : '/var/lib/openvswitch') == (has(oldSelf.spec.ovs) && has(oldSelf.spec.ovs.databaseDirectory) ? oldSelf.spec.ovs.databaseDirectory : '/var/lib/openvswitch')"
        - message: "spec.datapathType is immutable: drain the nodes and move them to an OVNChassis with the new datapath"
          rule: self.spec.datapathType == oldSelf.spec.datapathType
    served: true
    storage: true
    subresources:
      status: {}
