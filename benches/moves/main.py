"""Measures moves of gateway ports. Start it with `run`, which creates its namespaces.

Columns, in seconds where they are times:
  duration   until the command has ended and every chassis has its new flows
  outbound   the mean and the longest gap of the flows through SNAT, where the gap of a flow is
             the longest time between two of its replies
  inbound    the same for the floating IPs of routers that send nothing by themselves
  metal, VM  the gaps of a bare-metal host and of a virtual machine behind the same router
  idle       the longest gap before the move, which is the resolution of the others
  batches    transactions that changed priorities
  measured   those that moved a router with traffic
  entries    the conntrack entries on the gateways that have the ports afterwards
"""

import argparse
import signal
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from statistics import mean

import cluster
import connections
from cloud import ACTIVE_PRIORITY, Cloud
from daemons import SWITCH, start_daemon, stop_daemon
from failures import fail_gateway, fail_uplink
from hosts import hide_namespaces, wait_until
from traffic import Traffic

# ovn-controller often recomputes its flows after a move, and sends gratuitous ARPs.
AFTER_SECONDS = 10
# Together with the above, this covers the hold-down time of a parked gateway.
IDLE_SECONDS = 5
DIRECTIONS = "outbound", "inbound"
ROW = "{:16} {:5} {:>9} {:>13} {:>13} {:>13} {:>6} {:>8} {:>9} {:>8}"


def move_in_one_transaction(cloud, _binary, is_return):
    priority = ACTIVE_PRIORITY if is_return else 0
    cloud.nbctl(*(router.plan_priority(cloud.gateways[0], priority) for router in cloud.routers))


def move_with_ovn_chassis(cloud, binary, is_return):
    command = "unpark" if is_return else "park"
    cloud.central.run(f"{binary} {command} {cloud.gateways[0].name} --timeout=0")


def move_with_hook(cloud: Cloud, binary: str, is_return: bool) -> None:
    """Runs the preStop hook of the first gateway's switch, and starts a new switch after it."""
    if is_return:
        return move_with_ovn_chassis(cloud, binary, is_return)

    gateway = cloud.gateways[0]
    gateway.environment["OVN_CHASSIS_RUN_DIR"] = gateway.directory / "agent"
    seconds = stop_daemon(gateway, binary, SWITCH)
    print(f"The hook took {seconds:.1f} s, and left {cloud.count_ports(gateway)} ports")
    # Otherwise the ports would return before their gaps are measured.
    move_with_ovn_chassis(cloud, binary, is_return)
    start_daemon(gateway, binary, SWITCH)


BASELINES = {"one-transaction": move_in_one_transaction, "bfd-failover": fail_gateway}
STRATEGIES = BASELINES | {
    "ovn-chassis": move_with_ovn_chassis,
    "pod-stop": move_with_hook,
    "uplink-failover": fail_uplink,
}


def wait_for_ports(cloud, gateways):
    """Waits until these gateways have all ports, and every chassis has the flows for that."""
    cloud.wait_for_flows()
    count = len(cloud.routers)
    wait_until("the ports", lambda: sum(map(cloud.count_ports, gateways)) == count, interval=2)
    cloud.wait_for_flows()


def measure(cloud, traffic, binary, strategy, is_return):
    time.sleep(IDLE_SECONDS)
    start = time.time()
    STRATEGIES[strategy](cloud, binary, is_return)
    hosts = cloud.gateways[:1] if is_return else cloud.gateways[1:]
    wait_for_ports(cloud, hosts)
    duration = time.time() - start

    time.sleep(AFTER_SECONDS)
    wait_until("all traffic to resume", traffic.is_steady)
    end = time.time()

    gaps = [traffic.gaps(direction, start, end) for direction in DIRECTIONS]
    idle = max(traffic.longest_gap(d, start - IDLE_SECONDS, start) for d in DIRECTIONS)
    batches = cloud.read_batches()
    return ROW.format(
        strategy,
        "back" if is_return else "away",
        f"{duration:.1f}",
        *(f"{mean(of_flows):.2f}, {max(of_flows):.2f}" for of_flows in gaps),
        ", ".join(f"{flow.longest_gap(start, end):.2f}" for flow in traffic.neighbors),
        f"{idle:.2f}",
        len(batches),
        sum(map(traffic.covers, batches)),
        connections.count_entries(hosts),
    )


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--directory", type=Path, required=True)
    parser.add_argument("--binary", required=True)
    parser.add_argument("--routers", type=int, required=True)
    parser.add_argument("--successors", type=int, choices=range(1, 10), required=True)
    parser.add_argument("--repetitions", type=int, required=True)
    parser.add_argument("--connections", type=int, required=True)
    parser.add_argument("--vlan", type=int, required=True)
    parser.add_argument("strategies", nargs="+", choices=STRATEGIES)
    arguments = parser.parse_args()
    if arguments.routers < 2:
        parser.error("at least two routers are needed, one for each direction of the traffic")
    if arguments.connections and "pod-stop" in arguments.strategies:
        parser.error("pod-stop needs CONNECTIONS=0: a new switch cannot use a disguised datapath")
    return arguments


def main():
    arguments = parse_arguments()
    sys.stdout.reconfigure(line_buffering=True)
    # The first process of a PID namespace ignores the signals that it does not handle.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    hide_namespaces()

    cloud = Cloud(arguments.directory, arguments.routers, arguments.successors, arguments.vlan)
    traffic = Traffic(cloud)
    traffic.add_bare_metal(cloud)
    wait_for_ports(cloud, cloud.gateways[:1])
    traffic.start()
    wait_until("traffic in all flows", traffic.is_steady)
    if arguments.connections:
        connections.fill(cloud, arguments.connections)
        for gateway in cloud.gateways:
            connections.disguise_datapath(gateway)
    time.sleep(AFTER_SECONDS)

    version = cloud.central.run("ovn-controller --version").split()[1]
    print(f"\nOVN {version}, {arguments.routers} routers, {arguments.successors} successors")
    print(f"VLAN {arguments.vlan}" if arguments.vlan else "Flat network")
    print(f"Userspace datapath, bfd-mult=60, {arguments.connections} conntrack entries")
    print("Gaps: mean, longest")
    counts = "batches", "measured", "entries"
    print(ROW.format("strategy", "move", "duration", *DIRECTIONS, "metal, VM", "idle", *counts))

    def measure_all(strategies: Iterable[str]) -> None:
        for strategy in list(strategies) * arguments.repetitions:
            for is_return in False, True:
                print(measure(cloud, traffic, arguments.binary, strategy, is_return))

    # The baselines run first, because ovn-chassis would announce the ports that they move.
    measure_all(strategy for strategy in arguments.strategies if strategy in BASELINES)
    cluster.install(cloud, arguments.binary, has_transfers=arguments.connections > 0)
    # The agents' first settings make every chassis recompute its flows.
    wait_for_ports(cloud, cloud.gateways[:1])
    time.sleep(AFTER_SECONDS)
    measure_all(strategy for strategy in arguments.strategies if strategy not in BASELINES)


if __name__ == "__main__":
    try:
        main()
    except RuntimeError as error:
        sys.exit(str(error))
