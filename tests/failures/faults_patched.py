"""Faults inside processes: wrong clocks, lost published messages, stalled disks, crashes during an install.

`tampering` puts them into patched processes, and records whether they took effect.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import ClassVar

import psutil
import zmq

from connserver.config import Locations
from connserver.transport import sockets
from gossip.consensus.records import DurableGroup
from tests.failures.faults import FAULT_TIMEOUT_S, Fault, LoseDisk
from tests.failures.faults_network import Isolate
from tests.failures.faults_stops import Stop
from tests.failures.line import Line
from tests.failures.nodes import GATEWAY_PORT, World, until
from tests.failures.tampering import COMPILER, Tampering
from tests.support.cluster import Mark

CLOCK_READ_TIMEOUT_S = 30.0
"""Within this time each process reads the clock, at least for a line in its log."""


def _tampering(world: World) -> Tampering:
    assert world.tampering is not None, "this world was not made for tampering"
    return world.tampering


class ClockJumps(Fault):
    """Sets the wall clock of the primary's node forwards and backwards, by an hour and by a second."""

    name = "clock-jumps"
    needs_tampering = True
    jumps_s: ClassVar[tuple[float, ...]] = (3_600.0, -3_600.0, 1.0, -1.0)
    hold_s = 0.5

    def __init__(self) -> None:
        super().__init__()
        self._node = ""
        self._without_reading: set[str] = set()
        self.max_client_error_s = 0.0
        """How far the time that the node's gateway gave to clients was from the right one."""

    def prepare(self, world: World) -> None:
        self._node = self.primary(world)

    def strike(self, world: World) -> None:
        for by_s in self.jumps_s:
            _tampering(world).set_clock(self._node, by_s)
            error_s = abs(_asked_time(world, self._node) - time.time())
            self.max_client_error_s = max(self.max_client_error_s, error_s)
            _disturb_gossip(world, self._node)  # it reads the clock only to write to its log
            time.sleep(0.8)  # the fault itself
        until("reads of the clock", lambda: not self._not_read_yet(world), CLOCK_READ_TIMEOUT_S)
        self._without_reading = self._not_read_yet(world)

    def _not_read_yet(self, world: World) -> set[str]:
        """The processes that have not read the wrong time yet. Workers get theirs from gossip."""
        node = self._node
        expected = {f"g-{node}", f"gw-{node}-0"}
        pids, misled = world.nodes[node].pids(), _tampering(world).misled(node)
        return {name for name in expected if pids.get(name) not in misled}

    def heal(self, world: World) -> None:
        _tampering(world).set_clock(self._node, 0)

    def why_ineffective(self, world: World) -> str:
        if not COMPILER:
            return "there is no C compiler to build the wrong clock"
        if self._without_reading:
            return f"these processes never read the clock: {sorted(self._without_reading)}"
        return ""


def _asked_time(world: World, node: str) -> float:
    """The time according to a node's gateway."""
    with Line((world.nodes[node].address, GATEWAY_PORT)) as line:
        return float(line.ask({"msg": "time"})["time"])


def _disturb_gossip(world: World, node: str) -> None:
    """Send an invalid message to a gossip process, so that it writes to its log."""
    context = sockets.context()
    endpoint = Locations(world.nodes[node].config()).gossip_endpoint(node)
    stranger = sockets.dealer(context, b"stranger", endpoint)
    stranger.poll(int(1000 * CLOCK_READ_TIMEOUT_S), zmq.POLLOUT)
    stranger.send(b"nonsense")
    stranger.close(linger=1000)
    context.term()


class PublishedLost(Fault):
    """Drops every second burst of published messages, as ZeroMQ does above a high-water mark."""

    name = "published-lost"
    needs_tampering = True
    hold_s = 2.5
    least = 50
    """Fewest dropped messages of all nodes together; a node without a primary publishes none."""

    def __init__(self) -> None:
        super().__init__()
        self._before: dict[str, int] = {}

    def prepare(self, world: World) -> None:
        self._before = {node: _tampering(world).dropped(node) for node in world.nodes}

    def strike(self, world: World) -> None:
        for node in world.nodes:
            _tampering(world).drop(node, on=True)

    def heal(self, world: World) -> None:
        until("lost messages", lambda: sum(self._lost(world).values()) >= self.least, FAULT_TIMEOUT_S)
        for node in world.nodes:
            _tampering(world).drop(node, on=False)

    def _lost(self, world: World) -> dict[str, int]:
        """The number of lost messages by node."""
        return {node: _tampering(world).dropped(node) - before for node, before in self._before.items()}

    def why_ineffective(self, world: World) -> str:
        lost = self._lost(world)
        return "" if sum(lost.values()) >= self.least else f"messages lost by node: {lost}"


class HighWater(Stop):
    """Suspends a backup's gossip process until ZeroMQ drops messages that others publish to it."""

    name = "high-water"
    needs_tampering = True
    hold_s = 2.0
    """Below GOSSIP_RECONNECT_MS, so that the connection is kept."""
    least = 40
    """Fewest messages that it must have missed."""

    def __init__(self, hold_s: float | None = None) -> None:
        super().__init__(hold_s)
        self._node = ""
        self._before = 0

    def marks(self, world: World) -> list[Mark]:
        self._node = self.backup(world)
        self._before = _tampering(world).missed(self._node)
        return [Mark.of(psutil.Process(world.pid(f"g-{self._node}")))]

    def strike(self, world: World) -> None:
        for node in world.nodes:
            _tampering(world).ballast(node, on=True)
        super().strike(world)

    def heal(self, world: World) -> None:
        super().heal(world)
        until("a gap", lambda: self._missed(world) >= self.least, FAULT_TIMEOUT_S)
        for node in world.nodes:
            _tampering(world).ballast(node, on=False)

    def _missed(self, world: World) -> int:
        return _tampering(world).missed(self._node) - self._before

    def why_ineffective(self, world: World) -> str:
        missed = self._missed(world)
        enough = "" if missed >= self.least else f"{self._node} missed {missed} messages"
        return super().why_ineffective(world) or enough


class StalledDisk(Fault):
    """Stalls the disk of the primary's node. In `process` mode, that blocks its event loop."""

    name = "stalled-disk"
    needs_tampering = True
    hold_s = 1.5

    def __init__(self, hold_s: float | None = None) -> None:
        super().__init__()
        self.hold_s = self.hold_s if hold_s is None else hold_s
        self._node = ""
        self._before = 0

    def choose(self, world: World) -> str:
        """The node."""
        return self.primary(world)

    def prepare(self, world: World) -> None:
        self._node = self.choose(world)
        self._before = len(_tampering(world).stalled(self._node))

    def strike(self, world: World) -> None:
        _tampering(world).stall(self._node, on=True)

    def heal(self, world: World) -> None:
        _tampering(world).stall(self._node, on=False)

    def why_ineffective(self, world: World) -> str:
        waited = _tampering(world).stalled(self._node)[self._before :]
        is_process_mode = 'durability = "process"' in world.file.read_text()
        writer = b"l" if is_process_mode else b"t"
        return "" if writer in waited else f"no write of the type {writer!r} waited for the disk: {waited!r}"


class StalledBackupDisk(StalledDisk):
    """Stalls the disk of a backup's node."""

    name = "stalled-backup-disk"

    def choose(self, world: World) -> str:
        return self.backup(world)


def half_installed(world: World, node: str) -> str:
    """Return why the fault failed (no crash during an install, or a crash that changed the log), or "" if it
    worked.
    """
    if not _tampering(world).died_in_install(node):
        return f"{node} did not die in an install"
    before, after = _tampering(world).logs_around(node)
    changed = [group for group, durable in before.items() if _facts(durable) != _facts(after[group])]
    return f"groups {changed} of {node} are not what they were before the install" if changed else ""


def _facts(durable: DurableGroup) -> tuple[object, ...]:
    return durable.phase, durable.log_view, durable.base, durable.head, sorted(durable.entries.items())


class DieInInstall(LoseDisk):
    """Replaces a backup's disk, and crashes the gossip process while it writes the log that it got from
    others."""

    name = "die-in-install"
    needs_tampering = True

    def heal(self, world: World) -> None:
        _tampering(world).die_in_install(self._node, on=True)
        super().heal(world)
        until("a death in an install", lambda: _tampering(world).died_in_install(self._node), FAULT_TIMEOUT_S)

    def why_ineffective(self, world: World) -> str:
        return super().why_ineffective(world) or half_installed(world, self._node)


class DieReplacingTail(Isolate):
    """Isolates a primary until others serve its clients, and crashes its gossip process while it replaces its
    entries by theirs."""

    name = "die-replacing-tail"
    needs_tampering = True

    def __init__(self, hold_s: float | None = None) -> None:
        super().__init__(hold_s, until_served=True)
        self._node = ""

    def ways(self, world: World) -> Iterable[tuple[str, str]]:
        directions = list(super().ways(world))
        self._node = directions[0][0]
        return directions

    def heal(self, world: World) -> None:
        _tampering(world).die_in_install(self._node, on=True)
        super().heal(world)
        until("a death in an install", lambda: _tampering(world).died_in_install(self._node), FAULT_TIMEOUT_S)

    def why_ineffective(self, world: World) -> str:
        return super().why_ineffective(world) or half_installed(world, self._node)
