"""Keeps one clock for the whole cluster, and detects the nodes whose system clocks are wrong. No I/O.

The clock runs on the monotonic clocks of the nodes, and heartbeats carry its readings. It starts with the
first grant, when a node has heard from a quorum. One node, the *reference*, steers it towards the median of
the system clocks, and the others copy the reference. Following each other instead would turn the network's
latency into a drift.

Games measure cooldowns with `ctx.now`, so Unix time is slewed. It is set at once only if no player would
notice, or if slewing would leave the calendar wrong for many hours. World time is never set back. Nothing is
stored here: after a restart, the workers report the world time that their groups had reached.

`ClockReading` defines the times. Its `world` is 0 until a game with worlds has reported one, and its `epoch`
counts how often Unix time was set.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from statistics import median_high, median_low
from typing import Final, NamedTuple

from connserver.cluster.messages.clocks import MAX_SKEW_S, STEP_S, ClockReading
from connserver.protocol.records import replace
from gossip.membership.pacing import pause_for

SYNCHRONIZED_S: Final = 0.05
"""System clocks that seem this close are taken to be equal, and the difference to be latency."""

MAX_SLEWED_S: Final = 600.0
"""The largest error of Unix time that is slewed while players are connected."""

STEP_AFTER_S: Final = 15.0
"""How long an error must last before Unix time is set, because the timers that this fires stay fired."""

GUESSED_EPOCH: Final = 0
"""The epoch of a clock that has started before a majority of the system clocks agreed."""

SILENCE_S: Final = 1.0
"""A peer's clocks count for this long after its last heartbeat, and longer if heartbeats are paced."""

MAX_RETREAT_RATE: Final = 0.1
"""How quickly a node falls back to the reference. chrony can make a machine's clocks run 8 % fast."""

SAMPLES: Final = 3
"""A delayed heartbeat seems to come from a slow clock, so the least delayed of this many counts."""


class _PeerClock(NamedTuple):
    """What a peer's last heartbeat has shown."""

    heard_at: float
    system_time: float
    has_cluster_clock: bool


class Clocks:
    """This node's copy of the cluster's clock, and how the system clocks of its peers differ from its own."""

    def __init__(
        self, node: str, size: int, monotonic: Callable[[], float], system: Callable[[], float]
    ) -> None:
        self._node = self._reference = node
        self._majority = size // 2 + 1
        self._silence_s = SILENCE_S + 2 * pause_for(size)
        self._monotonic = monotonic
        self._system = system
        self._reading: ClockReading | None = None
        """The cluster's clock at its last update, or None until this node has started or received it."""
        self._peers: dict[str, _PeerClock] = {}
        self._samples: deque[ClockReading] = deque(maxlen=SAMPLES)
        """The latest readings from the reference, converted to this machine's clocks."""
        self._wrong_since = inf
        """Since when this node, as the reference, finds Unix time off by over MAX_SKEW_S. Otherwise inf."""

    def read(self) -> ClockReading | None:
        """Return the cluster's clock, or None if it has not started."""
        if self._reading is None:
            return None
        return replace(self._reading.at(self._monotonic()), system=self._system())

    def start(self) -> ClockReading:
        """Return the cluster's clock, and start it if no node has done so."""
        now = self._monotonic()
        if self._reading is None:
            times = self._system_times(now)
            # If two nodes disagree, the earlier time is the safer guess: it makes nothing expire.
            goal = self._nearest_median(times, -inf)
            epoch = GUESSED_EPOCH + 1 if self._is_agreed(times, goal) else GUESSED_EPOCH
            self._reading = ClockReading(monotonic=now, system=goal, goal=goal, unix=goal, epoch=epoch)
        return self._reading.at(now)

    def advance_world(self, reading: ClockReading) -> None:
        """Adopt the world time of a reading if it is far ahead, as after a system clock was set back."""
        if self._reading is not None and reading.world:
            own = self._reading.at(reading.monotonic)
            if reading.world > own.world + STEP_S:
                self._reading = replace(own, world=reading.world)

    # --- following the reference ---

    def receive(self, peer: str, system_time: float, reading: ClockReading | None) -> None:
        """Handle the clocks in a heartbeat. `reading` is None until the peer has the cluster's clock."""
        now = self._monotonic()
        self._peers[peer] = _PeerClock(now, system_time, has_cluster_clock=reading is not None)
        if reading is None:
            return
        own = self._reading
        # A peer other than the reference counts only if its clock has jumped ahead of this node's.
        if own is not None and peer != self._reference and not _is_newer(reading, own, now):
            return
        received = reading.received(now, self._system(), SYNCHRONIZED_S)
        if own is None:
            self._reading = received
            self._samples.clear()
        elif _is_newer(received, own, now):
            self._jump(own.at(now), received)
        elif received.epoch == own.epoch:  # otherwise the peer has not heard of the last step yet
            self._follow(own.at(now), received)

    def _jump(self, own: ClockReading, reading: ClockReading) -> None:
        """Take the newer Unix time and the later world time, which can come from different readings."""
        newer = max(reading, own, key=lambda each: (each.epoch, each.unix))
        self._reading = replace(newer, world=max(reading.world, own.world))
        self._samples.clear()

    def _follow(self, own: ClockReading, reading: ClockReading) -> None:
        """Approach the reference's clock: forward at once, and backward at MAX_RETREAT_RATE."""
        now = own.monotonic
        # After this process was blocked, a burst of stale heartbeats arrives with no time between them.
        since = self._samples[-1].monotonic if self._samples else now
        retreat_s = MAX_RETREAT_RATE * min(now - since, SILENCE_S)
        self._samples.append(reading)
        # The sample that is furthest ahead was delayed least. Without a world time, Unix time shows that.
        best = max((sample.at(now) for sample in self._samples), key=lambda each: each.world or each.unix)
        unix = max(best.unix, own.unix - retreat_s)
        world = max(best.world, own.world - retreat_s) if best.world else own.world
        self._reading = replace(own, goal=unix + reading.goal - reading.unix, unix=unix, world=world)

    # --- being the reference ---

    def tick(self, has_players: Callable[[], bool]) -> None:
        """Choose the reference, and steer the clock if that is this node."""
        if self._reading is None:
            return
        own = self._reading = self._reading.at(self._monotonic())
        now = own.monotonic
        times = self._system_times(own.monotonic)
        candidates = [name for name in times if name == self._node or self._peers[name].has_cluster_clock]
        # A wrong clock may be running fast or slow to catch up, and its monotonic clock with it.
        self._reference = min(candidates, key=lambda name: (abs(times[name] - own.goal) > MAX_SKEW_S, name))
        if self._reference != self._node or len(times) < self._majority:
            self._wrong_since = inf
            return
        self._samples.clear()
        goal = self._nearest_median(times, own.unix)
        error_s = abs(goal - own.unix)
        is_agreed = self._is_agreed(times, goal)
        self._wrong_since = min(self._wrong_since, now) if error_s > MAX_SKEW_S else inf
        is_due = now - self._wrong_since >= STEP_AFTER_S
        replaces_first_guess = is_agreed and own.epoch == GUESSED_EPOCH
        if replaces_first_guess or (is_due and not has_players()):
            world = max(own.world, goal) if own.world else 0.0  # it stays 0 in a game without worlds
            own = replace(own, unix=goal, world=world, epoch=own.epoch + 1)
        elif is_due and error_s > MAX_SLEWED_S:
            # Players are connected, so world time, on which their movement depends, does not jump.
            own = replace(own, unix=goal, epoch=own.epoch + 1)
        self._reading = replace(own, goal=goal)

    def _system_times(self, now: float) -> dict[str, float]:
        """Return the current system time of this node and of each recently heard peer, by name."""
        heard = {
            name: time + now - at for name, (at, time, _) in self._peers.items() if now - at < self._silence_s
        }
        return heard | {self._node: self._system()}

    def _nearest_median(self, times: dict[str, float], unix: float) -> float:
        """Return the median. Between the two middle ones of an even number, `unix` decides."""
        median = min(max(unix, median_low(times.values())), median_high(times.values()))
        own = times[self._node]
        return own if abs(own - median) <= SYNCHRONIZED_S else median

    def _is_agreed(self, times: dict[str, float], goal: float) -> bool:
        return sum(abs(time - goal) <= MAX_SKEW_S for time in times.values()) >= self._majority

    # --- alerts ---

    def wrong(self, now: float) -> list[str]:
        """The nodes whose system clocks are too far from the median."""
        times = self._system_times(now)
        own = self._reading
        middle = self._nearest_median(times, own.at(now).unix if own is not None else -inf)
        return [name for name, time in times.items() if abs(time - middle) > MAX_SKEW_S]

    @property
    def is_catching_up(self) -> bool:
        """Whether this node is the reference, and is correcting a large error of Unix time."""
        return self._wrong_since < inf


def _is_newer(reading: ClockReading, own: ClockReading, now: float) -> bool:
    """Whether a peer's clock has stepped, or this machine's has stood still, as in a paused VM."""
    lead_s = now - own.monotonic + STEP_S
    if reading.world > own.world + lead_s:
        return True
    if reading.epoch != own.epoch:
        return reading.epoch > own.epoch
    return reading.unix > own.unix + lead_s
