"""Detects clock skew between nodes from the timestamps in their heartbeats. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from statistics import median_low
from typing import Final

MAX_SKEW_MS: Final = 2_000
"""The tolerated skew. Heartbeats arrive much sooner than this unless a process was blocked."""


class Clocks:
    """How far each peer's clock is ahead of this node's."""

    def __init__(self) -> None:
        self._ahead_ms: dict[str, int] = {}

    def receive(self, peer: str, wall_ms: int, own_ms: int) -> None:
        """Record a heartbeat that was sent at `wall_ms` by the peer's clock and arrived at `own_ms` by
        ours."""
        self._ahead_ms[peer] = wall_ms - own_ms

    def wrong(self, node: str, peers: Collection[str]) -> Iterable[str]:
        """The nodes, among this one and `peers`, whose clocks are too far from the median."""
        ahead = {node: 0} | {name: ms for name, ms in self._ahead_ms.items() if name in peers}
        middle = median_low(ahead.values())
        return [name for name, ms in ahead.items() if abs(ms - middle) > MAX_SKEW_MS]
