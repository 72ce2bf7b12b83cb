"""Faults that suspend processes with SIGSTOP for a while.

A process does not notice that it was suspended. It must find out what others decided in that time.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time

import psutil

from tests.failures.faults import Fault, KillNode, kill_node
from tests.failures.nodes import World, until
from tests.support.cluster import Mark

SLEEPS_S = 0.05, 10.0
"""From shorter than the suspicion timeout to long after a failover."""


class Stop(Fault):
    """Suspends processes with SIGSTOP, and resumes them with SIGCONT after `hold_s`."""

    def __init__(self, hold_s: float | None = None) -> None:
        super().__init__()
        self.hold_s = self.hold_s if hold_s is None else hold_s
        self._stopped: list[Mark] = []
        self._were_stopped = False

    def marks(self, world: World) -> list[Mark]:
        """The processes to suspend."""
        raise NotImplementedError

    def prepare(self, world: World) -> None:
        self._stopped = self.marks(world)

    def strike(self, world: World) -> None:
        for mark in self._stopped:
            with contextlib.suppress(ProcessLookupError):
                os.kill(mark.pid, signal.SIGSTOP)
        self._were_stopped = bool(self._stopped) and all(_is_stopped(mark) for mark in self._stopped)

    def heal(self, world: World) -> None:
        for mark in self._stopped:
            with contextlib.suppress(ProcessLookupError):
                os.kill(mark.pid, signal.SIGCONT)

    def why_ineffective(self, world: World) -> str:
        return "" if self._were_stopped else "no process was suspended"


def _is_stopped(mark: Mark) -> bool:
    """Whether the kernel shows the state T (stopped), a moment after the signal."""
    stat = f"/proc/{mark.pid}/stat"

    def shown() -> bool:
        with contextlib.suppress(OSError), open(stat) as file:  # noqa: PTH123
            return file.read().rpartition(")")[2].split()[0] == "T"
        return False

    return until("a stopped process", shown, 1.0)


class StopWorker(Stop):
    """Suspends a primary's worker."""

    name = "stop-worker"
    hold_s = 2.0
    hold_range_s = SLEEPS_S

    def marks(self, world: World) -> list[Mark]:
        node = self.primary(world)
        self.groups = frozenset({self.target_group})
        return _marks(world, f"w-{node}-{self.target_group}")


class StopGossip(Stop):
    """Suspends a primary's gossip process, while its workers continue."""

    name = "stop-gossip"
    hold_s = 2.0
    hold_range_s = SLEEPS_S

    def marks(self, world: World) -> list[Mark]:
        return _marks(world, f"g-{self.primary(world)}")


class StopNode(Stop):
    """Suspends all processes of a primary's node."""

    name = "stop-node"
    hold_s = 2.0
    hold_range_s = SLEEPS_S

    def marks(self, world: World) -> list[Mark]:
        return world.nodes[self.primary(world)].processes()


class PowerOff(KillNode):
    """Simulates a power failure of a primary's node: it is silent at once, and restarts later.

    The processes are suspended first and killed later, so that their connections are not closed. Only the
    gateways are killed at once, because the time until a client leaves a silent gateway depends on the
    client.
    """

    name = "power-off"

    def prepare(self, world: World) -> None:
        super().prepare(world)
        pids = world.nodes[self._node].pids()
        self._gateways = [pid for name, pid in pids.items() if name.startswith("gw-")]

    def strike(self, world: World) -> None:
        for mark in self._dead:
            with contextlib.suppress(ProcessLookupError):
                os.kill(mark.pid, signal.SIGKILL if mark.pid in self._gateways else signal.SIGSTOP)

    def heal(self, world: World) -> None:
        kill_node(world, self._node, self._dead)
        super().heal(world)


class StopBackupNode(Stop):
    """Suspends all processes of a backup's node."""

    name = "stop-backup-node"
    hold_s = 2.0
    hold_range_s = SLEEPS_S

    def marks(self, world: World) -> list[Mark]:
        return world.nodes[self.backup(world)].processes()


class StopGateway(Stop):
    """Suspends a gateway for longer than its clients wait."""

    name = "stop-gateway"
    hold_s = 4.0

    def marks(self, world: World) -> list[Mark]:
        return _marks(world, "gw-n3-0")


def _marks(world: World, *names: str) -> list[Mark]:
    return [Mark.of(psutil.Process(world.pid(name))) for name in names]


class ShortStops(Stop):
    """Suspends a primary's node several times, for about the suspicion timeout each."""

    name = "stutter"
    hold_s = 0.1

    def __init__(self, lengths_s: tuple[float, ...] = (0.05, 0.1, 0.15, 0.2, 0.4)) -> None:
        super().__init__()
        self._lengths_s = lengths_s

    def marks(self, world: World) -> list[Mark]:
        return world.nodes[self.primary(world)].processes()

    def strike(self, world: World) -> None:
        for length_s in self._lengths_s:
            self.prepare(world)
            super().strike(world)
            time.sleep(length_s)  # the fault itself
            super().heal(world)
            time.sleep(0.3)
