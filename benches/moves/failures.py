"""Failures of the first gateway, and their repair."""

import time

from cloud import Cloud

BFD_NEGOTIATION_SECONDS = 2


def set_links(cloud: Cloud, switches: list[str], is_up: bool) -> None:
    for switch in switches:
        port = f"{switch}-{cloud.gateways[0].name}"
        cloud.central.run(f"ip link set {port} {'up' if is_up else 'down'}")


def fail_uplink(cloud: Cloud, _binary: str, is_return: bool) -> None:
    set_links(cloud, ["ext"], is_up=is_return)


def fail_gateway(cloud: Cloud, _binary: str, is_return: bool) -> None:
    """Only the sessions of the gateway that fails get OVN's default detection time."""
    gateway = cloud.gateways[0]
    if not is_return:
        gateway.run("ovn-appctl -t ovn-controller debug/pause")
        tunnels = gateway.run("ovs-vsctl --bare --columns=name find Interface bfd:enable=true")
        for tunnel in tunnels.split():
            gateway.run(f"ovs-vsctl set Interface {tunnel} bfd:mult=3")
        time.sleep(BFD_NEGOTIATION_SECONDS)
    set_links(cloud, ["tun", "ext", "metal"], is_up=is_return)
    gateway.run("ovn-appctl -t ovn-controller debug/resume")
