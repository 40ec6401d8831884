"""A bare-metal host: an external port on a flat tenant network, with rows like those of Neutron."""

from ipaddress import IPv4Address

from cloud import Cloud, Router, mac_for, plan_localnet
from hosts import Host

ADDRESS = IPv4Address("172.20.0.2")
ROUTER_ADDRESS = ADDRESS - 1


def add_host(cloud: Cloud, router: Router) -> Host:
    """The cloud can have only one."""
    owner = f"""'external_ids:"neutron:router_id"={router.name}'"""
    group = cloud.nbctl(f"create HA_Chassis_Group name={router.name} {owner}").strip()
    router.has_bare_metal = True

    switch = f"{router.name}-metal"
    cloud.nbctl(
        f"ls-add {switch}",
        *plan_localnet(switch, "physnet2"),
        *router.plan_port(switch, switch, ROUTER_ADDRESS, 24),
        f"set Logical_Router_Port {switch} options:reside-on-redirect-chassis=true",
        f"lr-nat-add {router.row} snat {router.external_ip} {ADDRESS}",
        f"lsp-add {switch} metal",
        f"lsp-set-addresses metal '{mac_for(ADDRESS)} {ADDRESS}'",
        f"set Logical_Switch_Port metal type=external ha_chassis_group={group}",
        *router.plan_priorities(),
    )

    host = Host(cloud.directory, "metal")
    cloud.plug(host, "metal")
    host.run(f"ip link set metal address {mac_for(ADDRESS)}")
    host.run(f"ip address add {ADDRESS}/24 dev metal")
    host.run(f"ip route add default via {ROUTER_ADDRESS}")
    return host
