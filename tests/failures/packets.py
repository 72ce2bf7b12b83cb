"""Drops and delays packets in the namespaces of a `Network`. It needs nftables and /dev/net/tun."""

from __future__ import annotations

import fcntl
import os
import select
import struct
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import permutations
from pathlib import Path

from tests.support.network import Network

TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001


def run(*command: str, text: str = "") -> str:
    """Run a command with this input, and return its output."""
    return subprocess.run(
        command, input=text, stdout=subprocess.PIPE, text=True, check=True, timeout=30
    ).stdout


@contextmanager
def in_background(step: Callable[[], object]) -> Iterator[None]:
    """Repeat `step` in a thread during the block."""
    done = threading.Event()

    def repeat() -> None:
        while not done.is_set():
            step()

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextmanager
def dropping(network: Network, node: str, matches: Iterable[str]) -> Iterator[None]:
    """Silently drop the packets that arrive at a node and fit one of these nftables matches."""
    assert network.cuttable, "the rules would apply to this machine"
    nft = (*network.inside(node), "nft")
    rules = "".join(f"iifname e0 {match} counter drop\n" for match in matches)
    run(
        *nft,
        "-f",
        "-",
        text=f"table ip faults {{\nchain input {{\ntype filter hook input priority 0\n{rules}}}\n}}\n",
    )
    try:
        yield
    finally:
        run(*nft, "delete", "table", "ip", "faults")


def has_dropped(network: Network) -> bool:
    """Whether a current rule of `dropping` has matched a packet."""
    rules = "".join(run(*network.inside(node), "nft", "list", "ruleset") for node in network.nodes)
    return rules.count("counter packets") > rules.count("counter packets 0 ")


def connections(network: Network, node: str) -> set[tuple[str, int, int]]:
    """The peer's address, the peer's port and the node's port of each connection to another machine."""
    lines = run(*network.inside(node), "ss", "-Htn", "state", "established")
    rows = (
        line.replace(":", " ").split()[2:]
        for line in lines.replace("[::ffff:", "").replace("]", "").splitlines()
    )
    return {(peer, int(peer_port), int(port)) for own, port, peer, peer_port in rows if own != peer}


@contextmanager
def delaying(network: Network, delay_s: float) -> Iterator[Callable[[], int]]:
    """Delay the packets between nodes, and yield their counter. They pass through this process, because some
    kernels lack netem."""
    assert network.cuttable, "the routes would apply to this machine"
    queue: deque[tuple[float, bytes]] = deque()
    count = 0

    def forward() -> None:
        nonlocal count
        if select.select([tun], [], [], max(0, queue[0][0] - time.monotonic()) if queue else 0.1)[0]:
            queue.append((time.monotonic() + delay_s, os.read(tun, 65_536)))
        while queue and queue[0][0] <= time.monotonic():
            os.write(tun, queue.popleft()[1])
            count += 1

    with ExitStack() as stack:
        tun = os.open("/dev/net/tun", os.O_RDWR)
        stack.callback(os.close, tun)
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"slow", IFF_TUN_NO_PI))
        run("ip", "link", "set", "slow", "txqueuelen", "5000", "up")
        for name, value in {"ip_forward": "1", "conf/all/rp_filter": "0", "conf/slow/rp_filter": "0"}.items():
            Path("/proc/sys/net/ipv4", name).write_text(value)
        run("ip", "route", "add", "default", "dev", "slow", "table", "7")
        run("ip", "rule", "add", "iif", "bridge", "lookup", "7")
        stack.callback(run, "ip", "rule", "del", "iif", "bridge", "lookup", "7")
        stack.enter_context(in_background(forward))
        for source, target in permutations(network.nodes, 2):
            route = (*network.inside(source), "ip", "route")
            run(*route, "add", network.address(target), "via", network.outside)
            stack.callback(run, *route, "del", network.address(target))
        yield lambda: count
