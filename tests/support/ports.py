"""TCP ports for servers that a test starts later, or stops and starts again.

A port that the kernel has chosen is free only at that moment: as soon as nothing listens there, the kernel
can give it to the next caller, or to an outgoing connection. So these ports are outside of the kernel's
range, and the processes of a run take them in turn.
"""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

from connserver.cli.host.taken_ports import why_taken
from connserver.config import Endpoint
from tests.support import shared

KERNEL_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")
IANA_RANGE = (49_152, 65_535)
"""The kernel's range on macOS."""
LOWEST = 10_000
"""The ports below are those of the documentation, and of clusters that run beside the tests."""


def free_ports(count: int) -> list[int]:
    """Unused ports in a row, which no other test of this run gets."""
    ports = _not_chosen_by_the_kernel()
    with (shared.folder() / "ports").open("a+") as taken:
        fcntl.flock(taken, fcntl.LOCK_EX)
        taken.seek(0)
        at = int(taken.read() or int.from_bytes(os.urandom(2)))  # so two runs at once rarely meet
        for _ in range(0, len(ports), count):
            found = list(ports[at % len(ports) :][:count])
            at += count
            if len(found) == count and all(map(is_free, found)):
                taken.truncate(0)
                taken.write(str(at))
                return found
    raise AssertionError(f"no {count} ports in a row are free from {ports.start} to {ports.stop - 1}")


def free_port() -> int:
    return free_ports(1)[0]


def _not_chosen_by_the_kernel() -> range:
    """Or all ports, on a machine whose kernel uses nearly all."""
    first, last = map(int, KERNEL_RANGE.read_text().split()) if KERNEL_RANGE.exists() else IANA_RANGE
    larger = max(range(LOWEST, first), range(last + 1, 65_536), key=len)
    return larger if len(larger) >= 1_000 else range(LOWEST, 65_536)


def is_free(port: int) -> bool:
    """Whether a server could listen at this port of 127.0.0.1."""
    return not why_taken(Endpoint("127.0.0.1", port))
