"""The cluster's clock, as the gossip processes pass it to each other, and to workers and gateways."""

from __future__ import annotations

from typing import Final

from connserver.protocol.records import Row

MAX_SLEW_RATE: Final = 0.05
"""How much faster or slower than real time the cluster's Unix time runs while it is being corrected."""

WORLD_SLEW_RATE: Final = 0.0005
"""The slew rate of world time. Clients use a clock sample for up to 80 s, in which this adds up to 40 ms."""

STEP_S: Final = 1.0
"""A correction of more than this is a step rather than an error of measurement."""

MAX_SKEW_S: Final = 2.0
"""System clocks that are this close agree. Messages arrive much sooner unless a process was blocked."""


class ClockReading(Row):
    """The cluster's clock at one moment, from which `at` extrapolates. All times are in seconds.

    * `monotonic`, `system`: the clocks of the machine that holds the reading.
    * `goal`: what the system clocks of most nodes show.
    * `unix`: the cluster's Unix time (`ctx.now`), which slews towards `goal`.
    * `world`: the time of movement, which slews towards `unix` and never goes back. 0 without worlds.
    * `epoch`: increases when `unix` is set to `goal`. 0 until a majority of the system clocks has agreed.
    """

    monotonic: float
    system: float
    goal: float
    unix: float
    world: float = 0.0
    epoch: int = 0

    def at(self, monotonic: float) -> ClockReading:
        """Return the reading at another time of the monotonic clock."""
        elapsed = monotonic - self.monotonic
        return ClockReading(
            monotonic=monotonic,
            system=self.system + elapsed,
            goal=self.goal + elapsed,
            unix=slewed(self.unix, self.goal, MAX_SLEW_RATE, elapsed),
            world=self.world and slewed(self.world, self.unix, WORLD_SLEW_RATE, elapsed),
            epoch=self.epoch,
        )

    def received(self, monotonic: float, system: float, max_delay_s: float) -> ClockReading:
        """Convert another machine's reading, which has arrived at these times of this machine's clocks.

        A difference of the system clocks of up to `max_delay_s` counts as the delay of the message, so
        synchronized machines agree as closely as their clocks do. Otherwise the delay is taken to be 0.
        """
        delay_s = system - self.system
        now = self.at(self.monotonic + delay_s) if abs(delay_s) <= max_delay_s else self
        return ClockReading(
            monotonic=monotonic, system=system, goal=now.goal, unix=now.unix, world=now.world, epoch=now.epoch
        )


def slewed(time: float, goal: float, rate: float, elapsed: float) -> float:
    """Return what a clock shows after `elapsed` seconds of approaching another that showed `goal`."""
    error, limit = goal - time, rate * abs(elapsed)
    if error > limit:
        return time + elapsed + limit
    if error < -limit:
        return time + elapsed - limit
    return time + elapsed + error
