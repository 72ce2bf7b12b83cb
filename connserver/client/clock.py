"""The estimate of the server's clock; see docs/reference/netcode.md, "Clock". Times are in seconds."""

from __future__ import annotations

import time
from collections import deque
from math import inf

from connserver.client.timeline import move_towards
from connserver.client_constants import (
    CLOCK_FIRST_POLL_S,
    CLOCK_POLL_S,
    CLOCK_RECHECK_S,
    CLOCK_RTT_SAMPLES,
    CLOCK_SAMPLES,
    CLOCK_SLEW,
    CLOCK_STEP_S,
)


class Clock:
    """The server's clock as an offset from the local monotonic one. `rtt`: the recent round-trip time."""

    def __init__(self) -> None:
        self.rtt = 0.0
        self.unix_offset = 0.0
        """Unix time minus this clock, which shows world time."""
        self._samples: deque[tuple[float, float]] = deque(maxlen=CLOCK_SAMPLES)
        """Round trips with their offsets."""
        self._offset = self._target = inf
        self._slewed_at = 0.0
        self._polled_at = -inf
        self._poll_interval = CLOCK_FIRST_POLL_S

    def sample(self, sent_at: float, server_time: float, now: float) -> None:
        """Add a sample: a request sent at `sent_at` was answered with `server_time`."""
        round_trip = now - sent_at
        offset = server_time + round_trip / 2 - now
        self.read(now)
        # The round trip cannot explain such a difference: a clock was set, or the device slept.
        if abs(offset - self._target) > CLOCK_STEP_S + round_trip / 2:
            self._samples.clear()
        self._samples.append((round_trip, offset))
        recent = sorted(list(self._samples)[-CLOCK_RTT_SAMPLES:])
        self.rtt = recent[(len(recent) - 1) // 2][0]
        self._target = min(self._samples, key=lambda sample: sample[0])[1]
        if abs(self._target - self._offset) > CLOCK_STEP_S:
            self._offset = self._target
        self._slewed_at = now

    def observe(self, server_time: float, now: float) -> None:
        """Note an update's timestamp. One from the future suggests that the server's clock has stepped."""
        if server_time - now - self._target > CLOCK_STEP_S + max(0.0, self.unix_offset):
            self._poll_interval = min(self._poll_interval, CLOCK_RECHECK_S)

    def read(self, now: float) -> float:
        """The server's time. Before the first sample, this machine's own."""
        if not self._samples:
            return time.time()
        self._offset = move_towards(self._offset, self._target, CLOCK_SLEW * (now - self._slewed_at))
        self._slewed_at = now
        return now + self._offset

    def poll(self, now: float) -> bool:
        """Whether to request another sample now. If so, the caller must request it."""
        if len(self._samples) < CLOCK_SAMPLES:
            self._poll_interval = CLOCK_FIRST_POLL_S
        if now - self._polled_at < self._poll_interval:
            return False
        self._poll_interval = min(2 * self._poll_interval, CLOCK_POLL_S)
        self._polled_at = now
        return True
