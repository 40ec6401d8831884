"""Network namespaces that stand in for machines, and the processes that run in them."""

import os
import shlex
import subprocess
import time

TIMEOUT_SECONDS = 900

# The processes that must keep running, by the path of their log.
_daemons = {}


class Host:
    """A network namespace, with a directory for sockets and logs. Both are called `name`."""

    def __init__(self, parent_directory, name):
        self.name = name
        self.directory = parent_directory / name
        self.directory.mkdir()
        self.environment = dict(os.environ, KUBECONFIG=parent_directory / "kubeconfig")
        for variable in "OVS_RUNDIR", "OVN_RUNDIR", "OVS_DBDIR", "OVS_SYSCONFDIR", "OVN_SYSCONFDIR":
            self.environment[variable] = self.directory

        subprocess.run(["ip", "netns", "add", name], check=True)
        self.run("ip link set lo up")
        # The kernel also sees the frames of the userspace datapath, and must not answer them.
        self.run("sysctl -e net.ipv4.conf.all.arp_ignore=1 net.ipv6.conf.default.disable_ipv6=1")

    def run(self, command, stdin=""):
        """Returns the output of a command. Raises RuntimeError if it fails."""
        result = subprocess.run(
            self._arguments(command),
            env=self.environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
        )
        if result.returncode != 0:
            raise RuntimeError(f"{self.name}: {command[:100]}\n{result.stdout}{result.stderr}")
        return result.stdout

    def succeeds(self, command):
        try:
            self.run(command)
        except RuntimeError:
            return False
        return True

    def start(self, name, command):
        """Starts a process that runs until the benchmark ends. Returns the path of its log."""
        log = self.directory / f"{name}.log"
        with log.open("a") as output:
            process = subprocess.Popen(
                self._arguments(command), env=self.environment, stdout=output, stderr=output
            )
        _daemons[log] = process
        return log

    def pid(self, name):
        return _daemons[self.directory / f"{name}.log"].pid

    def release(self, name):
        """Returns a process of `start`, which may exit from now on."""
        return _daemons.pop(self.directory / f"{name}.log")

    def connect(self, interface, peer, peer_interface):
        """Links two hosts with a veth pair."""
        self.run(f"ip link add {interface} up type veth peer {peer_interface} netns {peer.name}")
        peer.run(f"ip link set {peer_interface} up")

    def _arguments(self, command):
        return ["ip", "netns", "exec", self.name, *shlex.split(command)]


def hide_namespaces():
    """Keeps the names of our network namespaces inside this mount namespace."""
    os.makedirs("/run/netns", exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run/netns"], check=True)


def wait_until(description, is_done, interval=0.2):
    """Raises RuntimeError after a timeout, or as soon as a daemon has exited."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        for log, process in _daemons.items():
            if process.poll() is not None:
                raise RuntimeError(f"a daemon has exited: see {log}")
        if is_done():
            return
        time.sleep(interval)
    raise RuntimeError(f"timed out waiting for {description}")
