"""Gives the routers of a cloud conntrack entries, for the agents to transfer.

The chassis forward in userspace, so the entries are in the kernel's table of each namespace and
carry no traffic. As a program, this is a proxy for a chassis' database that tells its agent that
the bridges use the kernel datapath.
"""

import asyncio
import json
import sys
from pathlib import Path

from cloud import UPSTREAM_IP, Cloud
from hosts import Host, wait_until

USERSPACE = b'"datapath_type":"netdev"'
KERNEL = b'"datapath_type":"system"'
FIRST_PORT = 1024


def fill(cloud: Cloud, count: int) -> None:
    """Divides `count` TCP connections with SNAT among the routers of the first gateway."""
    gateway = cloud.gateways[0]
    table = json.loads(gateway.run("ovs-vsctl -f json --columns=external_ids list Bridge br-int"))
    zones = dict(table["data"][0][0][1])

    path = gateway.directory / "connections"
    with path.open("w") as lines:
        for number in range(count):
            offset, index = divmod(number, len(cloud.routers))
            router, port = cloud.routers[index], FIRST_PORT + offset
            lines.write(
                f"-I -w {zones[f'ct-zone-{router.row}_snat']} -t 86400 -u SEEN_REPLY,ASSURED"
                f" -s {router.snat_workload_ip} -d {UPSTREAM_IP} -p tcp --sport {port} --dport 80"
                f" --state ESTABLISHED -n {router.external_ip}:{port}\n"
            )
    gateway.run(f"conntrack -R {path}")


def count_entries(gateways: list[Host]) -> int:
    return sum(int(gateway.run("conntrack -C")) for gateway in gateways)


def disguise_datapath(gateway: Host) -> None:
    """Puts the proxy in front of the database. The daemons keep their direct connections."""
    socket = gateway.directory / "db.sock"
    direct = socket.rename(gateway.directory / "direct.sock")
    gateway.start("proxy", f"{sys.executable} -B {__file__} {socket} {direct}")
    wait_until(socket, socket.exists)


async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    pending = b""
    while data := await reader.read(1 << 16):
        # Every message ends with a brace, and the text to replace contains none.
        complete, brace, pending = (pending + data).rpartition(b"}")
        writer.write(complete.replace(USERSPACE, KERNEL) + brace)
        await writer.drain()
    writer.close()


async def serve(socket: Path, direct: Path) -> None:
    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_unix_connection(direct)
        await asyncio.gather(relay(reader, to_server), relay(from_server, writer))

    server = await asyncio.start_unix_server(connect, socket)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(*map(Path, sys.argv[1:])))
