"""Decides when inputs are read and forwarded.

An input waits for its room's tick anyway, so a busy gateway forwards all inputs for a tick in one message,
just before that tick. It also polls the sockets of clients that use padding at that moment, instead of
waking up for each input. A gateway with few inputs forwards each one at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from connserver.cluster.messages.clocks import MAX_SLEW_RATE
from connserver.cluster.messages.inputs import MAX_INPUT_DELAY_S

BUSY_INPUTS_PER_S: Final = 200
"""The gateway becomes busy at this rate, and stays so until the rate falls below half of it."""

REVIEW_S: Final = 0.25
"""Interval at which the rate is measured and silent sockets are released, while there are inputs."""

SILENCE_S: Final = 0.25
"""A socket is polled while its inputs are closer together than this. For rarer ones, such as clicks, empty
polls would cost more than waking up. Clients keep padding for two seconds.
"""

MARGIN_S: Final = 0.004
"""Time before a tick that is left for a late timer, the way to the worker, and its decoding."""

MIN_PERIOD_S: Final = 2 * MARGIN_S
"""Inputs for a faster tick are forwarded at once."""

DURATION_WEIGHT: Final = 0.2
"""Weight of the latest round in the moving average of how long polling takes."""

SOCKETS_PER_TURN: Final = 256
"""Sockets polled in one event loop iteration, so that calls are handled in between."""


class PolledSocket(Protocol):
    """A connection whose socket does not wake the gateway for inputs."""

    received_at: float

    def poll(self) -> bytes | None:
        """Read what has arrived, if anything."""

    def polled(self, data: bytes, now: float) -> None:
        """Process what `poll` has returned."""

    def stop_polling(self) -> None:
        """Let every byte wake the gateway again, and leave `Cycle.sockets`."""


class Cycle:
    """What is due before each tick of one period: `sockets` to poll, and `groups` whose links hold inputs."""

    __slots__ = ("duration_s", "groups", "period_s", "sockets", "timer")

    def __init__(self, period_s: float) -> None:
        self.period_s = period_s
        self.sockets: dict[PolledSocket, None] = {}
        self.groups: set[int] = set()
        self.duration_s = 0.0
        """The moving average of how long it takes to poll all `sockets`."""
        self.timer: asyncio.Handle | None = None


class InputSchedule:
    """The timers of the input stream.

    `clock` must be the cluster's, because ticks are due at multiples of their period on that clock.
    `flush(group)` sends the batch of that group's link at the end of this event loop iteration. `count` is
    the number of inputs so far.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, clock: Callable[[], float], flush: Callable[[int], None]
    ) -> None:
        self.count = 0
        self._loop = loop
        self._clock = clock
        self._flush = flush
        self._cycles: dict[float, Cycle] = {}
        """By period; only while the gateway is busy."""
        self._is_busy = False
        self._review_timer: asyncio.Handle | None = None

    @property
    def is_busy(self) -> bool:
        """Whether so many inputs arrive that they wait for their ticks."""
        return self._is_busy

    def close(self) -> None:
        """Cancel all timers."""
        for timer in (self._review_timer, *(cycle.timer for cycle in self._cycles.values())):
            if timer is not None:
                timer.cancel()

    def added(self, group: int, period_s: float) -> Cycle | None:
        """Record that the group's batch holds an input for a tick of this period. Returns the cycle that will
        forward it, or None if it is forwarded immediately.
        """
        self.count += 1
        cycle = self._cycles.get(period_s)
        if cycle is None:
            if self._review_timer is None:
                self._review_later(self.count - 1)
            if not (self._is_busy and MIN_PERIOD_S <= period_s <= MAX_INPUT_DELAY_S):
                self._flush(group)
                return None
            cycle = self._cycles[period_s] = Cycle(period_s)
            self._arm(cycle, 0.0)
        cycle.groups.add(group)
        return cycle

    def flush_all(self) -> None:
        """Forward all waiting inputs now, because a call must not overtake them."""
        for cycle in self._cycles.values():
            self._flush_groups(cycle)

    def _flush_groups(self, cycle: Cycle) -> None:
        for group in cycle.groups:
            self._flush(group)
        cycle.groups.clear()

    def _arm(self, cycle: Cycle, min_wait_s: float) -> None:
        """Schedule the next round, at least `min_wait_s` from now, so that it ends just before a tick."""
        lead_s = min(cycle.duration_s + MARGIN_S, cycle.period_s / 2)
        # `-t % period` is the time from t to the next multiple of the period.
        wait_s = min_wait_s + -(self._clock() + min_wait_s + lead_s) % cycle.period_s
        cycle.timer = self._loop.call_later(wait_s, self._begin_round, cycle)

    def _begin_round(self, cycle: Cycle) -> None:
        self._poll(cycle, list(cycle.sockets), self._loop.time())

    def _poll(self, cycle: Cycle, sockets: list[PolledSocket], started_at: float) -> None:
        now = self._loop.time()
        # Two passes are faster than one, because system calls evict the interpreter from the CPU's caches.
        reads = [socket.poll() for socket in sockets[:SOCKETS_PER_TURN]]
        for socket, data in zip(sockets, reads, strict=False):
            if data is not None:
                socket.polled(data, now)
        self._flush_groups(cycle)
        if len(sockets) > SOCKETS_PER_TURN:
            cycle.timer = self._loop.call_soon(self._poll, cycle, sockets[SOCKETS_PER_TURN:], started_at)
            return
        duration_s = min(self._loop.time() - started_at, cycle.period_s)
        cycle.duration_s += DURATION_WEIGHT * (duration_s - cycle.duration_s)
        # A timer can fire a little early, especially while the clock runs slow after a step. Without a
        # minimum wait, the same tick would get a second round.
        self._arm(cycle, MARGIN_S / 2 + MAX_SLEW_RATE * cycle.period_s)

    def _review_later(self, count: int) -> None:
        self._review_timer = self._loop.call_later(REVIEW_S, self._review, count, self._loop.time())

    def _review(self, earlier_count: int, since: float) -> None:
        now = self._loop.time()
        # Hysteresis, so that a load near the threshold does not switch all sockets at every review.
        threshold = BUSY_INPUTS_PER_S / 2 if self._is_busy else BUSY_INPUTS_PER_S
        self._is_busy = self.count - earlier_count >= threshold * (now - since)
        for cycle in list(self._cycles.values()):
            for socket in list(cycle.sockets):
                if not self._is_busy or now - socket.received_at >= SILENCE_S:
                    socket.stop_polling()
            if not self._is_busy or not (cycle.sockets or cycle.groups):
                self._end(cycle)
        self._review_timer = None
        if self._is_busy:
            self._review_later(self.count)

    def _end(self, cycle: Cycle) -> None:
        del self._cycles[cycle.period_s]
        if cycle.timer is not None:
            cycle.timer.cancel()
        self._flush_groups(cycle)
