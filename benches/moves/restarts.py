"""Measures restarts of a gateway that keeps its ports. Start it with `make bench-restarts`.

Columns, in seconds where they are times:
  fewest     the smallest number of flows that the integration bridge had
  installed  until the new ovn-controller has reported its flows as installed
  gap        the longest time between two replies in any flow
  flows      from the start of ovs-vswitchd until the integration bridge has all flows
  traffic    from that start until every flow has had a reply
  MiB        the peak memory of the process that restores the flows, and that of ovs-vswitchd
"""

import argparse
import os
import re
import signal
import sys
import time
from pathlib import Path

from cloud import Cloud
from daemons import CONTROLLER, SWITCH, start_daemon, stop_daemon
from hosts import hide_namespaces, wait_until
from main import AFTER_SECONDS, DIRECTIONS, wait_for_ports
from traffic import Traffic

WAIT_BEFORE_CLEAR = "ovn-ofctrl-wait-before-clear"
ROW = "{:28} {:>9} {:>9} {:>9} {:>9}"


class Gateway:
    """Restarts the daemons of the gateway, with or without the hooks."""

    def __init__(self, cloud, traffic, binary):
        self.cloud = cloud
        self.traffic = traffic
        self.binary = binary
        self.host = cloud.gateways[0]
        state = self.host.directory / "state"
        state.mkdir()
        self.host.environment["OVN_CHASSIS_RUN_DIR"] = state
        self.snapshot = state / "flows"

    def start(self, daemon, with_hook):
        start_daemon(self.host, self.binary, daemon, with_hook)

    def stop(self, daemon):
        return stop_daemon(self.host, self.binary, daemon)

    def count_flows(self):
        """Counts those of all bridges, which is cheap. Returns 0 while there is no switch."""
        try:
            return int(re.search(r"rules:(\d+)", self.host.run("ovs-appctl memory/show"))[1])
        except (RuntimeError, TypeError):
            return 0

    def has_reported(self):
        reported = self.host.run("ovs-vsctl --if-exists get Bridge br-int external_ids:ovn-nb-cfg")
        return reported.strip() != ""

    def settle(self):
        wait_for_ports(self.cloud, [self.host])
        time.sleep(AFTER_SECONDS)
        wait_until("traffic in all flows", self.traffic.is_steady)

    def longest_gap(self, start):
        end = time.time()
        return max(self.traffic.longest_gap(direction, start, end) for direction in DIRECTIONS)

    def peak_memory(self, pid):
        status = Path(f"/proc/{pid}/status").read_text()
        return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) // 1024


def restart_controller(gateway, wait_ms):
    """Without `wait_ms`, the daemon starts behind the hook."""
    host = gateway.host
    gateway.stop(CONTROLLER)
    host.run("ovs-vsctl remove Bridge br-int external_ids ovn-nb-cfg")
    if wait_ms is not None:
        host.run(f"ovs-vsctl set Open_vSwitch . external_ids:{WAIT_BEFORE_CLEAR}={wait_ms}")
    counts = []
    start = time.time()
    gateway.start(CONTROLLER, with_hook=wait_ms is None)

    def is_installed():
        counts.append(gateway.count_flows())
        return gateway.has_reported()

    wait_until("the flows", is_installed)
    installed = time.time() - start
    gateway.settle()
    host.run(f"ovs-vsctl remove Open_vSwitch . external_ids {WAIT_BEFORE_CLEAR}")
    name = "hook start" if wait_ms is None else f"wait of {wait_ms} ms"
    return ROW.format(name, min(counts), f"{installed:.1f}", f"{gateway.longest_gap(start):.2f}", "")


def restart_both(gateway, method):
    host = gateway.host
    flows = gateway.count_flows()
    dump = host.directory / "dump"
    if method == "ovs-ofctl":
        script = host.run(f"{os.environ['OVS_PKGDATADIR']}/scripts/ovs-save save-flows br-int")
        dump.write_text(script.replace("replace-flows", "add-flows"))
    gateway.stop(CONTROLLER)
    stop_seconds = gateway.stop(SWITCH)
    note = ""
    if method == "hook start":
        note = f"  (saved in {stop_seconds:.1f} s, {gateway.snapshot.stat().st_size >> 10} KiB)"
    else:
        gateway.snapshot.unlink(missing_ok=True)

    start = time.time()
    gateway.start(SWITCH, with_hook=True)
    memory = "-"
    if method == "ovs-ofctl":
        wait_until("the bridge", lambda: host.succeeds("ovs-ofctl dump-aggregate br-int"), 0.02)
        memory = int(host.run(f"time -f %M -o /dev/stdout sh -e {dump}")) // 1024
    else:
        gateway.start(CONTROLLER, with_hook=method == "hook start")
    wait_until("the flows", lambda: gateway.count_flows() >= 0.99 * flows, 0.05)
    restored = time.time()
    if method == "hook start":
        memory = gateway.peak_memory(host.pid(SWITCH))
    switch_memory = gateway.peak_memory(int((host.directory / f"{SWITCH}.pid").read_text()))

    wait_until("a reply", lambda: gateway.traffic.has_replies_since(start), 0.05)
    forwards = time.time()
    if method == "ovs-ofctl":
        gateway.start(CONTROLLER, with_hook=True)
    gateway.settle()
    times = (f"{end - start:.1f}" for end in (restored, forwards))
    return ROW.format(method, *times, memory, switch_memory) + note


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--directory", type=Path, required=True)
    parser.add_argument("--binary", required=True)
    parser.add_argument("--routers", type=int, required=True)
    parser.add_argument("--repetitions", type=int, required=True)
    arguments = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    # The first process of a PID namespace ignores the signals that it does not handle.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    hide_namespaces()

    cloud = Cloud(arguments.directory, arguments.routers, successor_count=0, vlan=0)
    traffic = Traffic(cloud)
    gateway = Gateway(cloud, traffic, arguments.binary)
    traffic.start()
    gateway.settle()

    version = cloud.central.run("ovn-controller --version").split()[1]
    print(f"\nOVN {version}, {arguments.routers} routers, {gateway.count_flows()} flows")
    print("Userspace datapath, which forwards nothing while ovs-vswitchd commits a bundle")
    for _ in range(arguments.repetitions):
        print(ROW.format("ovn-controller restarts", "fewest", "installed", "gap", ""))
        for wait_ms in 0, 8000, None:
            print(restart_controller(gateway, wait_ms))
        print(ROW.format("both restart, filled by", "flows", "traffic", "MiB", "MiB"))
        for method in "ovn-controller", "ovs-ofctl", "hook start":
            print(restart_both(gateway, method))


if __name__ == "__main__":
    try:
        main()
    except RuntimeError as error:
        sys.exit(str(error))
