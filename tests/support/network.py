"""A network for the nodes of a test: each has its own network namespace on a common bridge.

The kernel drops the packets of a cut direction, as with a broken cable: no socket is closed. Clients still
reach all nodes. This needs root and network namespaces (`possible`). Without them, the nodes have different
loopback addresses, and cannot be cut off.

The bridge is in a namespace, too, where the thread of the test stays until the end: browsers, which other
tests use at the same time, drop their connections when the machine gets or loses an address.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterable, Iterator
from itertools import count
from pathlib import Path

import pytest

_numbers = count(1)

_SETTINGS = Path("/etc/netns")
"""`ip netns exec` shows the files of a namespace's folder there as files of /etc."""

_CLONE_NEWNET = 0x40000000
_HUB = "hub"
"""The namespace of the bridge."""


def _run(*command: str, check: bool = True) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    if check and done.returncode:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


@functools.cache
def possible() -> bool:
    """Whether this process can create network namespaces."""
    if os.geteuid() != 0 or shutil.which("ip") is None:
        return False
    name = f"cf-try-{os.getpid()}"
    try:
        _run("ip", "netns", "add", name)
        _run("ip", "netns", "del", name)
    except OSError:
        return False
    return True


def private_loopback() -> list[str]:
    """Return the prefix of a command that gets a loopback interface of its own, or skip the test."""
    as_user = ["--map-current-user", "--keep-caps"] if os.geteuid() else []
    prefix = ["unshare", "--net", *as_user, "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    try:
        _run(*prefix, "true")
    except OSError as error:
        pytest.skip(f"needs a network namespace: {error}")
    return prefix


def _enter(space: int) -> None:
    """Move this thread, and whatever it starts from now on, into another network namespace."""
    if ctypes.CDLL(None, use_errno=True).setns(space, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot enter a network namespace")


class Network:
    """The addresses of the nodes, and the cuts between them. `close` removes everything from the system."""

    def __init__(self, nodes: Iterable[str], *, cuttable: bool) -> None:
        self.nodes = tuple(nodes)
        self._machines = list(self.nodes)
        self.cuttable = cuttable
        self._cuts: set[tuple[str, str]] = set()
        self._tag = f"{os.getpid()}-{next(_numbers)}"
        self._net = "10.99.0" if cuttable else f"127.77.{os.getpid() % 251}"
        if cuttable:
            self._before = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
            self._make()

    def address(self, node: str) -> str:
        """The IP address of a node."""
        return f"{self._net}.{self._machines.index(node) + 1}"

    @property
    def outside(self) -> str:
        """The address of this process in the network."""
        return f"{self._net}.254"

    def use_name_server(self) -> None:
        """Processes that start in the nodes' namespaces from now on ask a DNS server at `outside`."""
        for node in self.nodes:
            folder = _SETTINGS / self._space(node)
            folder.mkdir(parents=True, exist_ok=True)
            (folder / "resolv.conf").write_text(f"nameserver {self.outside}\n")

    def inside(self, node: str) -> list[str]:
        """The prefix of a command that runs in this node's namespace."""
        return ["ip", "netns", "exec", self._space(node)] if self.cuttable else []

    def add(self, name: str) -> None:
        """Add a machine that is not a node, unless it exists."""
        if name not in self._machines:
            self._machines.append(name)
            self._join(name)

    def cut(self, source: str, target: str) -> None:
        """Drop everything that `source` sends to `target`."""
        self._cuts.add((source, target))
        self._route(source, "replace", target)

    def heal(self, source: str, target: str) -> None:
        """Remove this cut."""
        if (source, target) in self._cuts:
            self._cuts.discard((source, target))
            self._route(source, "del", target)

    def heal_all(self) -> None:
        """Remove all cuts."""
        for source, target in list(self._cuts):
            self.heal(source, target)

    def reset_connections(self, source: str, target: str) -> None:
        """Make the TCP connections of `source` with `target` fail there."""
        _run("ip", "netns", "exec", self._space(source), "ss", "--kill", "--tcp", "dst", self.address(target))

    def block(self, source: str, target: str, port: int) -> None:
        """Drop what `source` sends to this TCP port of `target`, as a firewall does."""
        self._filter(source, "add", target, port)

    def unblock(self, source: str, target: str, port: int) -> None:
        """Undo `block`."""
        self._filter(source, "del", target, port)

    def _filter(self, source: str, verb: str, target: str, port: int) -> None:
        match = ("to", self.address(target), "ipproto", "tcp", "dport", str(port))
        _run("ip", "-n", self._space(source), "rule", verb, *match, "blackhole")

    def slow_down(self, node: str, rate: str) -> None:
        """Limit what this node sends to a rate such as `4mbit`."""
        shape = ("tbf", "rate", rate, "burst", "16kb", "latency", "400ms")
        _run("ip", "netns", "exec", self._space(node), "tc", "qdisc", "add", "dev", "e0", "root", *shape)

    def is_cut(self, source: str, target: str) -> bool:
        """Whether the kernel drops packets in this direction."""
        space, address = self._space(source), self.address(target)
        done = subprocess.run(
            ["ip", "-n", space, "route", "get", address], capture_output=True, text=True, check=False
        )
        return done.returncode != 0

    def close(self) -> None:
        """Remove the namespaces."""
        if not self.cuttable:
            return
        _enter(self._before)
        os.close(self._before)
        for node in (*self._machines, _HUB):
            shutil.rmtree(_SETTINGS / self._space(node), ignore_errors=True)
            with contextlib.suppress(OSError):
                _run("ip", "netns", "del", self._space(node))

    def _space(self, node: str) -> str:
        return f"cf-{self._tag}-{node}"

    def _make(self) -> None:
        try:
            _run("ip", "netns", "add", self._space(_HUB))
            with Path("/run/netns", self._space(_HUB)).open() as hub:
                _enter(hub.fileno())
            _run("ip", "link", "set", "lo", "up")
            _run("ip", "link", "add", "bridge", "type", "bridge")
            _run("ip", "addr", "add", f"{self.outside}/24", "dev", "bridge")
            _run("ip", "link", "set", "bridge", "up")
            for node in self.nodes:
                self._join(node)
        except OSError:
            self.close()
            raise

    def _join(self, node: str) -> None:
        space = self._space(node)
        _run("ip", "netns", "add", space)
        _run("ip", "link", "add", node, "type", "veth", "peer", "name", "e0", "netns", space)
        _run("ip", "link", "set", node, "master", "bridge", "up")
        _run("ip", "-n", space, "link", "set", "lo", "up")
        _run("ip", "-n", space, "addr", "add", f"{self.address(node)}/24", "dev", "e0")
        _run("ip", "-n", space, "link", "set", "e0", "up")

    def _route(self, source: str, verb: str, target: str) -> None:
        _run("ip", "-n", self._space(source), "route", verb, "blackhole", f"{self.address(target)}/32")


@contextlib.contextmanager
def machines(**addresses: str) -> Iterator[dict[str, list[str]]]:
    """Network namespaces with these addresses in one network of their own, which cannot reach this machine.
    Several addresses of one are separated by spaces.

    Yields the prefix of a command that runs in each one. At the end all processes there are killed.
    """
    tag = f"cm-{os.getpid()}"
    switch, spaces = f"{tag}-switch", {name: f"{tag}-{name}" for name in addresses}
    with contextlib.ExitStack() as stack:
        for space in (switch, *spaces.values()):
            _run("ip", "netns", "add", space)
            stack.callback(_run, "ip", "netns", "del", space)
        _run("ip", "-n", switch, "link", "add", "bridge", "type", "bridge")
        _run("ip", "-n", switch, "link", "set", "bridge", "up")
        for name, space in spaces.items():
            _run("ip", "-n", space, "link", "add", "e0", "type", "veth", "peer", name, "netns", switch)
            _run("ip", "-n", switch, "link", "set", name, "master", "bridge", "up")
            for address in addresses[name].split():
                at_once = ["nodad"] if ":" in address else []  # otherwise it can be used only after a second
                _run("ip", "-n", space, "addr", "add", f"{address}/24", "dev", "e0", *at_once)
            for link in ("e0", "lo"):
                _run("ip", "-n", space, "link", "set", link, "up")
            stack.callback(_kill_all_in, space)
        yield {name: ["ip", "netns", "exec", space] for name, space in spaces.items()}


def _kill_all_in(space: str) -> None:
    while pids := _run("ip", "netns", "pids", space).split():
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        time.sleep(0.01)
