"""Stops and starts the daemons of a chassis as its pod does."""

import time

from cloud import CONTROLLER_COMMAND, SWITCH_COMMAND
from hosts import Host, wait_until

CONTROLLER = "ovn-controller"
SWITCH = "ovs-vswitchd"
COMMANDS = {CONTROLLER: CONTROLLER_COMMAND, SWITCH: SWITCH_COMMAND}


def start_daemon(host: Host, binary: str, daemon: str, with_hook: bool = True) -> None:
    hook = f"{binary} hook start {daemon} -- " if with_hook else ""
    host.start(daemon, hook + COMMANDS[daemon])


def stop_daemon(host: Host, binary: str, daemon: str) -> float:
    """Returns the seconds that the preStop hook took."""
    process = host.release(daemon)
    start = time.time()
    host.run(f"{binary} hook pre-stop {daemon}")
    seconds = time.time() - start
    wait_until("the exit", lambda: not (host.directory / f"{daemon}.pid").exists())
    process.terminate()
    process.wait()
    return seconds
