"""An OVN deployment: a central, gateways, a compute node, and routers like those of Neutron.

The central's namespace also has the physical switches, as Linux bridges. The chassis use the
userspace datapath, which needs no kernel module.
"""

import json
import os
import random
from ipaddress import IPv4Address

from hosts import Host, wait_until

CENTRAL_IP = "192.0.2.250"
UPSTREAM_IP = "100.64.0.1"
NORTHBOUND = f"tcp:{CENTRAL_IP}:6641"
SOUTHBOUND = f"tcp:{CENTRAL_IP}:6642"
ACTIVE_PRIORITY = 100
LOG_OPTIONS = "-vconsole:info -vsyslog:off"
CONTROLLER_COMMAND = f"ovn-controller --pidfile {LOG_OPTIONS}"
SWITCH_COMMAND = f"ovs-vswitchd --pidfile --disable-system {LOG_OPTIONS}"


def mac_for(address):
    return "0a:00:" + address.packed.hex(":")


def plan_localnet(switch: str, network: str) -> list[str]:
    columns = f"type=localnet addresses=unknown options:network_name={network}"
    return [f"lsp-add {switch} {network}", f"set Logical_Switch_Port {network} {columns}"]


class Router:
    """A router with SNAT, one tenant network and one floating IP. Its first gateway is active."""

    def __init__(self, number, gateways):
        # The controller moves ports in the order of their names.
        self.name = f"r{number:05}"
        self.row = f"neutron-{self.name}"
        self.port = f"{self.name}-external"
        self.external_ip = IPv4Address("100.64.1.0") + number
        self.floating_ip = IPv4Address("100.64.128.0") + number
        self.subnet = IPv4Address("10.0.0.0") + 256 * number
        self.internal_ip = self.subnet + 1
        self.snat_workload_ip = self.subnet + 2
        self.floating_workload_ip = self.subnet + 3
        self.gateways = gateways
        self.has_bare_metal = False

    def plan(self):
        """Returns the ovn-nbctl commands that create it."""
        name = self.name
        commands = [
            f"lr-add {self.row}",
            f"set Logical_Router {self.row} options:dynamic_neigh_routers=true",
            f"set Logical_Router {self.row} options:always_learn_from_arp_request=false",
            f"ls-add {name}-tenant",
            *self.plan_port(f"{name}-internal", f"{name}-tenant", self.internal_ip, 24),
            *self.plan_port(self.port, "external", self.external_ip, 16),
            f"set Logical_Switch_Port {self.port}-peer options:nat-addresses=router",
            f"lr-route-add {self.row} 0.0.0.0/0 {UPSTREAM_IP}",
            f"lr-nat-add {self.row} snat {self.external_ip} {self.subnet}/24",
            f"lr-nat-add {self.row} dnat_and_snat {self.floating_ip} {self.floating_workload_ip}",
        ]
        return commands + self.plan_priorities()

    def plan_priorities(self) -> list[str]:
        ranking = enumerate(self.gateways)
        return [self.plan_priority(gateway, ACTIVE_PRIORITY - rank) for rank, gateway in ranking]

    def plan_priority(self, gateway, priority):
        command = f"lrp-set-gateway-chassis {self.port} {gateway.name} {priority}"
        if self.has_bare_metal:
            command += f" -- ha-chassis-group-add-chassis {self.name} {gateway.name} {priority}"
        return command

    def plan_port(self, port, switch, address, prefix_length):
        return [
            f"lrp-add {self.row} {port} {mac_for(address)} {address}/{prefix_length}",
            f"lsp-add {switch} {port}-peer",
            f"set Logical_Switch_Port {port}-peer type=router addresses=router"
            f" options:router-port={port}",
        ]


class Cloud:
    """All `routers` start on the first of the `gateways`."""

    def __init__(self, directory, router_count, successor_count, vlan):
        self.directory = directory
        self.central = Host(directory, "central")
        self._start_central()

        self.node_ips = {}
        self.gateways = [self._add_gateway(f"gw{n}") for n in range(1 + successor_count)]
        self.compute = self._add_chassis("compute")
        self.upstream = Host(directory, "upstream")
        self.plug(self.upstream, "ext")
        self.upstream.run(f"ip address add {UPSTREAM_IP}/16 dev ext")
        if vlan:
            self._use_vlan(vlan)

        self.routers = []
        self._create_routers(router_count)
        self._priority_log = self.central.start(
            "priorities",
            f"ovsdb-client -f json monitor {NORTHBOUND} Gateway_Chassis name,priority,!initial",
        ).open()

    def nbctl(self, *commands):
        """Runs the commands in one transaction."""
        return self.central.run("ovn-nbctl " + " -- ".join(commands))

    def wait_for_flows(self):
        self.nbctl("--wait=hv sync")

    def count_ports(self, gateway):
        """Returns the number of gateway ports that are bound to a gateway."""
        find = "ovn-sbctl --bare --columns=_uuid find"
        chassis = self.central.run(f"{find} Chassis name={gateway.name}").strip()
        rows = self.central.run(f"{find} Port_Binding type=chassisredirect chassis={chassis}")
        return len(rows.split())

    def read_batches(self):
        """Returns the names of the routers of each priority change since the previous call."""
        batches = []
        for line in self._priority_log.readlines():
            rows = json.loads(line)["data"]
            batches.append({name.split("-")[0] for _, action, name, _ in rows if action == "new"})
        return batches

    def add_workload(self, router, address):
        """Returns a new host on the router's tenant network. A router can have only one."""
        name = f"vm-{router.name}"
        mac = mac_for(address)
        workload = Host(self.directory, name)
        workload.connect("eth0", self.compute, name)
        workload.run(f"ip link set eth0 address {mac}")
        workload.run(f"ip address add {address}/24 dev eth0")
        workload.run(f"ip route add default via {router.internal_ip}")

        self.nbctl(
            f"lsp-add {router.name}-tenant {name}", f"lsp-set-addresses {name} '{mac} {address}'"
        )
        self.compute.run(
            f"ovs-vsctl --no-wait add-port br-int {name}"
            f" -- set Interface {name} external_ids:iface-id={name}"
        )
        # Hardware routers keep their ARP entries for hours. Linux would ask again within seconds,
        # and the answer would show the physical switch where the port has gone.
        for ip in router.external_ip, router.floating_ip:
            self.upstream.run(f"ip neighbor replace {ip} lladdr {mac_for(router.external_ip)} dev ext")
        return workload

    def _start_central(self):
        central = self.central
        for switch in "mgmt", "tun", "ext", "metal":
            central.run(f"ip link add {switch} up type bridge")
        central.run(f"ip address add {CENTRAL_IP}/24 dev mgmt")

        schemas = os.environ["OVN_PKGDATADIR"]
        start_database(central, "ovnnb_db", f"{schemas}/ovn-nb.ovsschema", "ptcp:6641")
        start_database(
            central,
            "ovnsb_db",
            f"{schemas}/ovn-sb.ovsschema",
            "db:OVN_Southbound,SB_Global,connections",
        )
        central.run("ovn-sbctl --inactivity-probe=60000 set-connection ptcp:6642")
        central.start("ovn-northd", f"ovn-northd {LOG_OPTIONS}")
        self.nbctl(
            # The userspace datapath receives no BFD packets while it installs flows.
            "set NB_Global . options:bfd-mult=60",
            "ls-add external",
            *plan_localnet("external", "physnet1"),
        )

    def plug(self, host, switch):
        """Gives a host an interface on a physical switch, with the name of that switch."""
        port = f"{switch}-{host.name}"
        host.connect(switch, self.central, port)
        self.central.run(f"ip link set {port} master {switch}")

    def _use_vlan(self, vlan):
        """Replaces the external switch with one that learns addresses for each VLAN."""
        self.nbctl(f"set Logical_Switch_Port physnet1 tag_request={vlan}")
        central = self.central
        central.run("ip link delete ext")
        start_switch(central)
        central.run("ovs-vsctl add-br br-ext -- set Bridge br-ext datapath_type=netdev")
        central.run(f"ovs-vsctl add-port br-ext ext-{self.upstream.name} tag={vlan}")
        for gateway in self.gateways:
            central.run(f"ovs-vsctl add-port br-ext ext-{gateway.name} trunks={vlan}")

    def _add_bridge(self, host, switch):
        self.plug(host, switch)
        host.run(
            f"ovs-vsctl add-br br-{switch} -- set Bridge br-{switch} datapath_type=netdev"
            f" -- add-port br-{switch} {switch}"
        )

    def _add_chassis(self, name):
        host = Host(self.directory, name)
        number = 1 + len(self.node_ips)
        encap_ip = IPv4Address("198.51.100.0") + number
        self.node_ips[host] = f"192.0.2.{number}"
        self.plug(host, "mgmt")
        host.run(f"ip address add {self.node_ips[host]}/24 dev mgmt")

        start_switch(host)
        self._add_bridge(host, "tun")
        host.run(f"ovs-vsctl set Bridge br-tun other_config:hwaddr={mac_for(encap_ip)}")
        host.run(f"ip address add {encap_ip}/24 dev br-tun")
        host.run("ip link set br-tun up")

        for setting in (
            f"system-id={name}",
            f"hostname={name}",
            "ovn-bridge-datapath-type=netdev",
            f"ovn-encap-ip={encap_ip}",
            "ovn-encap-type=geneve",
            f"ovn-remote={SOUTHBOUND}",
            "ovn-remote-probe-interval=60000",
        ):
            host.run(f"ovs-vsctl set Open_vSwitch . external_ids:{setting}")
        host.start("ovn-controller", CONTROLLER_COMMAND)
        self.central.run(f"ovn-sbctl wait-until Chassis {name}")
        return host

    def _add_gateway(self, name):
        host = self._add_chassis(name)
        self._add_bridge(host, "ext")
        self._add_bridge(host, "metal")
        mappings = "physnet1:br-ext,physnet2:br-metal"
        host.run(f"ovs-vsctl set Open_vSwitch . external_ids:ovn-bridge-mappings={mappings}")
        return host

    def _create_routers(self, count):
        active, *successors = self.gateways
        generator = random.Random(0)
        commands = []
        for number in range(count):
            generator.shuffle(successors)
            self.routers.append(Router(number, [active, *successors]))
            commands += self.routers[-1].plan()
            # The length of a command line is limited.
            if len(commands) > 2000 or number == count - 1:
                self.nbctl(*commands)
                commands = []


def start_switch(host):
    start_database(host, "db", f"{os.environ['OVS_PKGDATADIR']}/vswitch.ovsschema")
    host.run("ovs-vsctl --no-wait init")
    host.start("ovs-vswitchd", SWITCH_COMMAND)


def start_database(host, name, schema, *remotes):
    path = host.directory / f"{name}.db"
    socket = host.directory / f"{name}.sock"
    options = " ".join(f"--remote={remote}" for remote in (f"punix:{socket}", *remotes))
    host.run(f"ovsdb-tool create {path} {schema}")
    host.start(name, f"ovsdb-server {path} {options} {LOG_OPTIONS}")
    wait_until(socket, socket.exists)
