"""Holds both ends of idle connections through the router of topology/north-south.

Usage: connections.py REQUEST_FIFO RESPONSE_FIFO

Each request is one line, and its response is a line like "download=8/8 udp=0/1", with the number
of connections of each kind that work and that were opened:

  open KIND=COUNT...   opens further connections
  check SECONDS        waits that long for a round trip on each, and gives up those without one
  refresh SECONDS      the same for the UDP flows alone, which expire after 30 s of silence

A round trip starts at the end whose packet cannot recreate the right entry on a new gateway.
"""

import collections
import ctypes
import fcntl
import itertools
import select
import socket
import sys
import termios
import time

PORT = 7072
OUTSIDE = "172.31.70.100"
OUTSIDE_IPV6 = "fd00:71::100"
FORWARDED = ("172.31.70.1", 2222)
VIP = ("172.31.70.60", 80)
BACKENDS = ("vm2", "vm3")
OPEN_TIMEOUT_S = 60
UDP_RETRY_INTERVAL_S = 1
ACK_POLL_INTERVAL_S = 0.05

LIBC = ctypes.CDLL(None, use_errno=True)
listeners = {}
# These only occupy a source port.
placeholders = []
used_backends = set()
# Below the ephemeral ones. The gateways may still have the entries of an earlier process.
source_ports = itertools.count(10000 + int(time.time()) % 20000)


def enter(host):
    with open(f"/run/netns/{host}") as namespace:
        if LIBC.setns(namespace.fileno(), 0) != 0:
            raise OSError(ctypes.get_errno(), "setns")


def connect(host, target, source_port=0):
    """Returns the server's end and the client's."""
    enter(host)
    client = socket.create_connection(target, OPEN_TIMEOUT_S, ("", source_port))
    (listener,), _, _ = select.select(listeners, [], [], OPEN_TIMEOUT_S)
    if target == VIP:
        used_backends.add(listeners[listener])
    return listener.accept()[0], client


def open_remapped():
    port = next(source_ports)
    placeholders.append(connect("vm2", (OUTSIDE, PORT), port))
    server, client = connect("vm3", (OUTSIDE, PORT), port)
    assert server.getpeername()[1] != port, "the source port was not remapped"
    return client, server


def open_udp():
    enter("outside")
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((OUTSIDE, 0))
    server.settimeout(OPEN_TIMEOUT_S)
    enter("vm3")
    client = socket.socket(type=socket.SOCK_DGRAM)
    client.connect(server.getsockname())
    client.send(b"\0")
    server.connect(server.recvfrom(1)[1])
    return server, client


# Each returns the end that starts a round trip, and the other one.
KINDS = {
    "download": lambda: connect("vm3", (OUTSIDE, PORT)),
    "ipv6": lambda: connect("vm3", (OUTSIDE_IPV6, PORT)),
    "remapped": open_remapped,
    "balanced": lambda: connect("outside", VIP),
    "forwarded": lambda: connect("outside", FORWARDED),
    "udp": open_udp,
    # These hosts are in tests/neutron/cloud.json.
    "floating": lambda: connect("floating", (OUTSIDE, PORT)),
    "subport": lambda: connect("subport", (OUTSIDE, PORT)),
    "vlan": lambda: connect("vlan", (OUTSIDE, PORT)),
    "bare-metal": lambda: connect("bare-metal", (OUTSIDE, PORT)),
}


def send(end, data):
    try:
        end.send(data)
    except OSError:
        pass


def receive(end):
    try:
        return end.recv(1)
    except OSError:
        return b""


def check(connections, token, seconds):
    """Returns the connections on which `token` makes a round trip in time."""
    pending = {first: (kind, first, second) for kind, first, second in connections}
    ends = {end.fileno(): end for _, *both in connections for end in both}
    poller = select.epoll()
    for descriptor in ends:
        poller.register(descriptor, select.EPOLLIN)
    for first in pending:
        send(first, token)

    working = {}
    deadline = time.monotonic() + seconds
    while pending and time.monotonic() < deadline:
        events = poller.poll(UDP_RETRY_INTERVAL_S)
        for end in (ends[descriptor] for descriptor, _ in events):
            data = receive(end)
            if not data:
                poller.unregister(end)
            elif data == token and end in pending:
                working[end] = pending.pop(end)
            elif data == token and end not in working:
                send(end, token)
        if not events:
            for first in (end for end in pending if end.type == socket.SOCK_DGRAM):
                send(first, token)
    return list(working.values())


def wait_until_idle(connections):
    """A retransmission after a move could recreate the entry that the transfer has to bring."""
    deadline = time.monotonic() + OPEN_TIMEOUT_S
    for end in (end for _, *both in connections for end in both):
        # This is SIOCOUTQ of tcp(7), which includes the bytes that are sent but unacknowledged.
        while any(fcntl.ioctl(end, termios.TIOCOUTQ, bytes(4))):
            assert time.monotonic() < deadline, "data is still unacknowledged"
            time.sleep(ACK_POLL_INTERVAL_S)


def main(requests, responses):
    for host in ("outside", *BACKENDS):
        enter(host)
        listener = socket.create_server(("", PORT), family=socket.AF_INET6, dualstack_ipv6=True)
        listeners[listener] = host

    opened = collections.Counter()
    connections = []
    for number in range(1, 256):
        with open(requests) as fifo:
            command, *arguments = fifo.read().split()
        # If this fails, the caller gets an empty response.
        with open(responses, "w") as fifo:
            seconds = OPEN_TIMEOUT_S if command == "open" else int(arguments.pop())
            for kind, count in (argument.split("=") for argument in arguments):
                connections += [(kind, *KINDS[kind]()) for _ in range(int(count))]
                opened[kind] += int(count)
            assert len(used_backends) != 1, "the load balancer has used only one backend"

            idle = [c for c in connections if command == "refresh" and c[0] != "udp"]
            used = [c for c in connections if c not in idle]
            connections = idle + check(used, bytes([number]), seconds)
            wait_until_idle(connections)
            working = collections.Counter(kind for kind, _, _ in connections)
            print(*(f"{kind}={working[kind]}/{opened[kind]}" for kind in opened), file=fifo)


main(*sys.argv[1:])
