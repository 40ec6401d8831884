"""Pings through a sample of the routers, and the gaps between their replies."""

import re
import time
from itertools import pairwise

import bare_metal
from cloud import UPSTREAM_IP, Cloud

# With this many, every batch after the first has a flow in each direction.
MAX_FLOWS = 32
# The userspace datapath takes the time for each packet from the installation of flows.
TOTAL_PINGS_PER_SECOND = 400


class Flow:
    """An outbound flow goes through SNAT, and an inbound one to a floating IP.

    No router has both, because its outbound packets would update the physical switch.
    """

    def __init__(self, cloud, router, direction):
        self.router = router
        self.direction = direction
        self._reply_times = []
        self._unparsed = ""
        self._log = None
        if direction == "outbound":
            self._sender = cloud.add_workload(router, router.snat_workload_ip)
            self._target = UPSTREAM_IP
        elif direction == "bare-metal":
            self._sender = bare_metal.add_host(cloud, router)
            self._target = UPSTREAM_IP
        else:
            cloud.add_workload(router, router.floating_workload_ip)
            self._sender = cloud.upstream
            self._target = str(router.floating_ip)

    def start(self, interval):
        command = f"ping -n -D -i {interval:.3f} {self._target}"
        self._log = self._sender.start(f"ping-{self._target}", command).open()

    def longest_gap(self, start, end):
        """Returns the longest time without a reply between two Unix times, in seconds."""
        lines, _, self._unparsed = (self._unparsed + self._log.read()).rpartition("\n")
        for timestamp, source in re.findall(r"\[([\d.]+)\] \d+ bytes from ([\d.]+):", lines):
            # A reply from another address has not been translated.
            if source == self._target:
                self._reply_times.append(float(timestamp))

        times = [start, *(t for t in self._reply_times if start < t < end), end]
        return max(later - earlier for earlier, later in pairwise(times))


class Traffic:
    def __init__(self, cloud):
        count = min(MAX_FLOWS, len(cloud.routers))
        self.interval = count / TOTAL_PINGS_PER_SECOND
        self.flows = []
        for index in range(count):
            router = cloud.routers[index * (len(cloud.routers) - 1) // (count - 1)]
            self.flows.append(Flow(cloud, router, "inbound" if index % 2 else "outbound"))

    def add_bare_metal(self, cloud: Cloud) -> None:
        """`neighbors` become its flow and that of a virtual machine behind the same router."""
        machine = self.flows[len(self.flows) // 4 * 2]
        self.flows.append(Flow(cloud, machine.router, "bare-metal"))
        self.neighbors = self.flows[-1], machine

    def start(self):
        for flow in self.flows:
            flow.start(self.interval)

    def gaps(self, direction, start, end):
        """Returns the longest gap of each flow in one direction, in seconds."""
        return [flow.longest_gap(start, end) for flow in self.flows if flow.direction == direction]

    def longest_gap(self, direction, start, end):
        return max(self.gaps(direction, start, end))

    def is_steady(self):
        """Whether every flow has had a reply in each of the last few seconds."""
        now = time.time()
        return all(flow.longest_gap(now - 3, now) < 1 for flow in self.flows)

    def has_replies_since(self, start):
        now = time.time()
        return all(flow.longest_gap(start, now) < now - start for flow in self.flows)

    def covers(self, router_names):
        return any(flow.router.name in router_names for flow in self.flows)
