"""The clock of workers and gateways, which follows the readings that their gossip process sends.

`gossip.membership.clocks` explains how the nodes agree on the time.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from connserver.cluster.messages.clocks import MAX_SKEW_S, MAX_SLEW_RATE, STEP_S, ClockReading, slewed
from connserver.protocol.records import replace

SYSTEM_STEP_S = 0.1
"""A system clock that gains or loses this much on the monotonic one has been set."""


class ClusterClock:
    """A callable that returns the cluster's Unix time. Until the first reading, that is this machine's.

    `world_offset` is how far world time was ahead of the last result.
    """

    def __init__(
        self, system: Callable[[], float] = time.time, monotonic: Callable[[], float] = time.monotonic
    ) -> None:
        self.world_offset = 0.0
        self._system = system
        self.monotonic = monotonic
        now = system()
        self.reading = ClockReading(monotonic(), now, now, now)
        self._last_unix = self._last_world = 0.0

    def __call__(self) -> float:
        reading = self.reading
        elapsed = self.monotonic() - reading.monotonic
        # After a reading that is slightly behind the previous one, the clock waits rather than going back.
        unix = self._last_unix = max(
            self._last_unix, slewed(reading.unix, reading.goal, MAX_SLEW_RATE, elapsed)
        )
        if reading.world:
            self._last_world = max(self._last_world, reading.world + elapsed)
            self.world_offset = self._last_world - unix
        return unix

    def is_step(self, reading: ClockReading) -> bool:
        """Whether `follow` would make the time jump."""
        own = self.reading.at(reading.monotonic)
        return abs(reading.unix - own.unix) > STEP_S or reading.world > (own.world or own.unix) + STEP_S

    def follow(self, reading: ClockReading) -> None:
        """Adopt a reading that was made on this machine."""
        if self.is_step(reading):
            self._last_unix = 0.0
        world = self.reading.at(reading.monotonic).world
        # The gossip process has not yet heard of `advance_world`, or has just restarted.
        self.reading = replace(reading, world=world) if reading.world < world - STEP_S else reading

    def follow_remote(self, reading: ClockReading) -> None:
        """Adopt a reading that may come from another machine, and may have been delayed."""
        monotonic, system = self.monotonic(), self._system()
        # If this machine's clock was set while the reading was on its way, that would look like a delay.
        was_set = abs(system - self.reading.at(monotonic).system) > SYSTEM_STEP_S
        self.reading = reading.received(monotonic, system, 0.0 if was_set else MAX_SKEW_S)
        self._last_unix = self._last_world = self.world_offset = 0.0

    def advance_world(self, earliest: float) -> None:
        """Start world time if it is not running, and move it forward to `earliest` if it is behind."""
        now = self.reading.at(self.monotonic())
        self.reading = replace(now, world=max(now.world or now.unix, earliest))
