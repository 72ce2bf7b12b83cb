"""Network partitions between nodes. Clients can still reach every node.

A cut is a kernel route that drops all packets in one direction, including TCP acknowledgements. Each fault
verifies with the kernel that its cuts were in place.
"""

from __future__ import annotations

import time
from collections.abc import Iterable

from tests.failures.faults import Fault
from tests.failures.nodes import World

Way = tuple[str, str]


class Cut(Fault):
    """Cuts some directions between nodes for `hold_s`.

    `alerts`: what `status` said on each node before the cut ended.
    """

    needs_cuts = True
    hold_s = 3.0

    def __init__(self, hold_s: float | None = None, *, until_served: bool = False) -> None:
        super().__init__()
        self.hold_s = self.hold_s if hold_s is None else hold_s
        self.until_served = until_served
        self.alerts: dict[str, str] = {}
        self.ways_cut: list[Way] = []
        self._was_cut = False

    def ways(self, world: World) -> Iterable[Way]:
        """The directions to cut, as (source, target)."""
        raise NotImplementedError

    def prepare(self, world: World) -> None:
        self.ways_cut = list(self.ways(world))

    def strike(self, world: World) -> None:
        for source, target in self.ways_cut:
            world.network.cut(source, target)
        self._was_cut = all(world.network.is_cut(*way) for way in self.ways_cut)

    def heal(self, world: World) -> None:
        for name in world.nodes if self.until_served else ():
            status = world.status(name)
            self.alerts[name] = "\n".join(row["text"] for row in status["alerts"]) if status else ""
        for source, target in self.ways_cut:
            world.network.heal(source, target)

    def why_ineffective(self, world: World) -> str:
        if not self.ways_cut or not self._was_cut:
            return "nothing was cut"
        return "" if not any(world.network.is_cut(*way) for way in self.ways_cut) else "a cut was not removed"


def _both(one: str, other: str) -> list[Way]:
    return [(one, other), (other, one)]


def _others(world: World, node: str) -> list[str]:
    return [name for name in world.network.nodes if name != node]


class Isolate(Cut):
    """Cuts the primary's node off from all others, in both directions."""

    name = "isolate"

    def ways(self, world: World) -> Iterable[Way]:
        node = self.primary(world)
        return [way for other in _others(world, node) for way in _both(node, other)]


class IsolateAndReset(Isolate):
    """The node's connections to the others end at once, and it cannot make new ones."""

    name = "isolate-reset"

    def strike(self, world: World) -> None:
        super().strike(world)
        for source, target in self.ways_cut[::2]:
            world.network.reset_connections(source, target)


class IsolateBackup(Cut):
    """Cuts a backup's node off from all others, in both directions."""

    name = "isolate-backup"

    def ways(self, world: World) -> Iterable[Way]:
        node = self.backup(world)
        return [way for other in _others(world, node) for way in _both(node, other)]


class DropOutgoing(Cut):
    """Drops what the primary's node sends to others; it still receives."""

    name = "mute"

    def ways(self, world: World) -> Iterable[Way]:
        node = self.primary(world)
        return [(node, other) for other in _others(world, node)]


class DropIncoming(Cut):
    """Drops what others send to the primary's node; they still receive from it."""

    name = "deaf"

    def ways(self, world: World) -> Iterable[Way]:
        node = self.primary(world)
        return [(other, node) for other in _others(world, node)]


class LinkDown(Cut):
    """Cuts the primary's node and one backup's node off from each other; the third one reaches both."""

    name = "link-down"

    def ways(self, world: World) -> Iterable[Way]:
        node = self.primary(world)
        return _both(node, _others(world, node)[0])


class OneWay(Cut):
    """Drops only what one backup's node sends to the primary's node."""

    name = "one-way"

    def ways(self, world: World) -> Iterable[Way]:
        node = self.primary(world)
        return [(_others(world, node)[0], node)]


class IsolateAll(Cut):
    """Cuts all nodes off from each other, so that nothing can be committed."""

    name = "all-apart"
    hold_s = 2.0

    def ways(self, world: World) -> Iterable[Way]:
        self.groups = frozenset(range(world.groups))
        nodes = world.network.nodes
        return [(source, other) for source in nodes for other in nodes if source != other]


class Flapping(Isolate):
    """Repeatedly isolates the primary's node, each time for about the suspicion timeout."""

    name = "flapping"
    hold_s = 0.1

    def __init__(self, times: int = 8, each_s: float = 0.18) -> None:
        super().__init__()
        self._times = times
        self._each_s = each_s

    def strike(self, world: World) -> None:
        ways = self.ways_cut
        for turn in range(self._times):
            for way in ways:
                world.network.cut(*way)
            self._was_cut = all(world.network.is_cut(*way) for way in ways)
            time.sleep(self._each_s)  # the fault itself
            if turn + 1 < self._times:
                for way in ways:
                    world.network.heal(*way)
                time.sleep(self._each_s)


class FlappingLink(Flapping):
    """Repeatedly cuts one link of the primary's node."""

    name = "flapping-link"
    ways = LinkDown.ways
