"""The render time of a room and its fields, in seconds; see docs/reference/netcode.md, "Timeline"."""

from __future__ import annotations

from collections import deque
from math import exp, inf
from typing import NamedTuple

from connserver.client_constants import (
    BEHIND_STEPS,
    CADENCE_GAPS,
    EASE_S,
    FIRST_STEP_S,
    JITTER_FACTOR,
    MAX_JITTER_S,
    PAUSE_S,
    RESYNC_S,
    SLEW,
    SLOW_STEPS,
    TIMELY_STEPS,
    WEIGHT,
)


class Timing(NamedTuple):
    """When the changes of one message take place: from `start` to `end`, in the room's time."""

    render_time: float
    start: float = 0.0
    end: float = 0.0
    now: float = 0.0
    """The local time at which the message arrived."""
    before: float = 0.0
    """The render time before the message."""
    jumped: bool = False
    """The render time is discontinuous here."""
    is_timely: bool = False
    """The message follows the previous update without a gap."""
    is_exact: bool = False
    """Its values held exactly at `end`."""
    is_reset: bool = False
    """It replaces the state or whole fields, as after a failover."""
    t: float = 0.0
    """Its timestamp, or 0."""
    step: float = 0.0
    """The usual time between the room's updates."""


def move_towards(value: float, target: float, limit: float) -> float:
    return value + max(-limit, min(limit, target - value))


def ease(value: float, target: float, elapsed: float) -> float:
    """Approach `target` at a rate that is proportional to the distance, up to `SLEW`."""
    elapsed = max(0.0, elapsed)
    return move_towards(value, value + (target - value) * (1 - exp(-elapsed / EASE_S)), SLEW * elapsed)


class Timeline:
    """Relates the local clock to the timestamps of one room. `time`: the newest timestamp."""

    def __init__(self) -> None:
        self.time = 0.0
        self._step = FIRST_STEP_S
        """The usual time between updates."""
        self._min_step = 0.0
        self._offset = inf
        """The local time minus the room's, for an update that is not delayed; inf until the first."""
        self._jitter = 0.0
        """The average delay of updates beyond `_offset`."""
        self._behind = self._target = BEHIND_STEPS * FIRST_STEP_S
        """The local time minus the render time, and the value towards which `read` eases it."""
        self._slewed_at = 0.0
        self._previous = [0.0, 0.0]
        """The last timestamp of `room.shared`, and of `room.state`. The index is `is_volatile`."""

    def set_rates(self, send_hz: float, tick_hz: float) -> None:
        self._min_step = 1 / send_hz
        self._step = max(self._min_step, min(1 / tick_hz, FIRST_STEP_S) if tick_hz else 0.0)

    def read(self, now: float) -> float:
        """The room's time to draw at the local time `now`."""
        self._behind = ease(self._behind, self._target, now - self._slewed_at)
        self._slewed_at = now
        return now - self._behind

    def receive(
        self,
        t: float,
        now: float,
        *,
        is_full: bool = False,
        is_volatile: bool = False,
        replaces_fields: bool = False,
    ) -> Timing:
        """Place a message on the timeline. `t` is its timestamp, or 0 if it has none."""
        before = self.read(now)
        previous = self._previous[is_volatile]
        gap = t - previous
        follows = 0 < gap < TIMELY_STEPS * self._step
        is_reset = is_full or replaces_fields
        jumped = False
        if t:
            is_new_clock = abs(now - t - self._offset) > PAUSE_S
            if is_new_clock:
                self._offset = now - t
            elif gap > 0:
                self._measure(now - t, inf if is_full else gap)
            self._target = self._offset + BEHIND_STEPS * self._step + JITTER_FACTOR * self._jitter
            jumped = is_new_clock or self._behind - self._target > RESYNC_S
            if jumped:
                self._behind = self._target
            self.time = t if is_new_clock else max(self.time, t)
            self._previous[is_volatile] = t
        render = now - self._behind
        step = self._step
        is_exact = bool(t) and not is_full and not is_volatile
        if is_exact:
            start = previous if follows else t - step
            end = t
        elif t:
            start = render
            end = max(t, render + step / 2)
        else:
            start = render
            end = render + BEHIND_STEPS * step
        is_timely = follows and not is_reset
        return Timing(render, start, end, now, before, jumped, is_timely, is_exact, is_reset, t, step)

    def _measure(self, sample: float, gap: float) -> None:
        """Update the averages. `sample` is an update's local time minus its timestamp.

        `gap` is the time since the previous update, or inf if it says nothing about the room's rate.
        """
        if gap < PAUSE_S:
            self._step += WEIGHT * (max(self._min_step, min(gap, TIMELY_STEPS * self._step)) - self._step)
        self._offset = min(sample, self._offset + WEIGHT * (sample - self._offset))
        self._jitter += WEIGHT * (min(sample - self._offset, MAX_JITTER_S) - self._jitter)


class Cadence:
    """How often one field changes, and how far behind the room's render time it must therefore be drawn."""

    def __init__(self) -> None:
        self._gaps = deque([0.0] * CADENCE_GAPS, maxlen=CADENCE_GAPS)
        self._interval = self._changed_at = 0.0
        """The median of `_gaps`, and the timestamp of the field's last change."""
        self._delay = self._target = 0.0
        """How far the field is drawn behind the room, and the value towards which `delay` eases that."""
        self._eased_at = 0.0

    def delay(self, now: float) -> float:
        self._delay = ease(self._delay, self._target, now - self._eased_at)
        self._eased_at = now
        return self._delay

    def changed(self, t: float) -> None:
        """A message with this timestamp, or 0, has given an existing entry a new value."""
        if not t:
            return
        gap = t - self._changed_at
        self._changed_at = t
        if 0 < gap < PAUSE_S:
            self._gaps.append(gap)
            self._interval = sorted(self._gaps)[CADENCE_GAPS // 2]

    def adjust(self, timing: Timing) -> Timing:
        """The result of `Timeline.receive` as it applies to this field."""
        before = timing.before - self.delay(timing.now)
        is_slow = self._interval > SLOW_STEPS * timing.step
        self._target = self._interval - timing.step if is_slow else 0.0
        if self._delay - self._target > RESYNC_S:
            self._delay, timing = self._target, timing._replace(jumped=True)
        render = timing.render_time - self._delay
        start = timing.start
        is_timely = timing.is_timely
        if is_slow:
            follows = 0 < timing.t - self._changed_at < TIMELY_STEPS * self._interval
            is_timely = follows and not timing.is_reset
            start = self._changed_at if follows else timing.t - self._interval
        if not timing.is_exact:
            start = render
        return timing._replace(render_time=render, before=before, start=start, is_timely=is_timely)
