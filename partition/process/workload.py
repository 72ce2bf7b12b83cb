"""Measures how busy a primary is, and finds out whether a split would help it. No I/O.

A *hot spot* is one room, object or zone that causes most of the work. A split cannot divide it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable
from operator import attrgetter
from typing import Final, NamedTuple

from connserver.protocol.ids import format_oid
from connserver.runtime.utilization import Threshold, Utilization
from partition.group import Group

SATURATED: Final = 0.9
NO_LONGER_SATURATED: Final = 0.8
SATURATION_DELAY_S: Final = 10.0

ATTRIBUTED_FROM: Final = 0.4
"""Below this utilization, handlers do not record their time by object."""
HOT_SHARE: Final = 0.6
NO_LONGER_HOT_SHARE: Final = 0.45
HOT_SPOT_DELAY_S: Final = 5.0
MIN_HANDLER_SHARE: Final = 0.25
"""The server's own work is attributed in proportion to the handlers', as if those took at least this share of
the busy time. Otherwise the only ticking room would be blamed for a flood of chat messages."""


class _Spot(NamedTuple):
    """`description` has no name that a player may have chosen, because alerts leave the cluster."""

    share: float = 0.0
    address: int = 0
    description: str = ""


class Workload:
    """The load of a group under one grant. `sample` is called with each report."""

    def __init__(self, group: Group, busy_clock: Callable[[], float]) -> None:
        self.utilization = Utilization(busy_clock, group.dispatcher.clock())
        self.hot_spot = ""
        self._group = group
        self._saturated = Threshold(
            high=SATURATED, low=NO_LONGER_SATURATED, rise_s=SATURATION_DELAY_S, fall_s=SATURATION_DELAY_S
        )
        self._hot = Threshold(
            high=HOT_SHARE, low=NO_LONGER_HOT_SHARE, rise_s=HOT_SPOT_DELAY_S, fall_s=HOT_SPOT_DELAY_S
        )
        self._hottest = _Spot()
        self._totals_ms = Counter[str]()
        self._costliest_method = ""

    def sample(self) -> None:
        """Account for the time since the last sample."""
        dispatcher = self._group.dispatcher
        totals_ms = Counter({name: round(each.value()[0] * 1000) for name, each in dispatcher.times.items()})
        used_ms = totals_ms - self._totals_ms
        handlers_s = used_ms.total() / 1000
        elapsed_s = self.utilization.sample(dispatcher.clock(), handlers_s)
        if not elapsed_s:
            return
        self._totals_ms = totals_ms
        if not self._saturated.is_exceeded:  # an alert keeps its text
            self._costliest_method = max(used_ms, key=used_ms.__getitem__, default="")
        self._saturated.update(self.utilization.share, elapsed_s)
        if self.utilization.share < ATTRIBUTED_FROM:
            dispatcher.seconds_by_object = None
            if not self.utilization.is_busy:
                self._follow(_Spot(), elapsed_s)
            return
        attributed_s = max(handlers_s, MIN_HANDLER_SHARE * self.utilization.share * elapsed_s)
        self._follow(max(self._hottest_object(attributed_s), self._hottest_zone()), elapsed_s)
        dispatcher.seconds_by_object = defaultdict(float)

    def slow(self) -> list[dict[str, str]]:
        """The handlers that overload keeps from running as often as they should, or else its main cause."""
        late = self._group.scheduler.slow()
        if late or not self._saturated.is_exceeded:
            return late
        name = self._costliest_method
        plugins = self._group.dispatcher.plugins
        method = plugins.methods.get(name) or plugins.internals.get(name)
        return [{"method": name or "its requests", "plugin": method.plugin if method else ""}]

    def _follow(self, hottest: _Spot, elapsed_s: float) -> None:
        # With slow handlers, some object dominates every sample, but each time another one.
        share = hottest.share if hottest.address == self._hottest.address else 0.0
        self._hottest = hottest
        self._hot.update(share, elapsed_s)
        if not self._hot.is_exceeded:
            self.hot_spot = ""
        elif share >= HOT_SHARE:
            self.hot_spot = hottest.description

    def _hottest_object(self, attributed_s: float) -> _Spot:
        seconds = self._group.dispatcher.seconds_by_object
        if not seconds:
            return _Spot()
        oid = max(seconds, key=seconds.__getitem__)
        image = self._group.store.image(oid)
        if image is None:
            return _Spot()
        return _Spot(seconds[oid] / attributed_s, oid, f"room or object ({image.kind} {format_oid(oid)})")

    def _hottest_zone(self) -> _Spot:
        zone = max(self._group.worlds.zones.awake.values(), key=attrgetter("load"), default=None)
        if zone is None:
            return _Spot()
        description = f"zone of {zone.world.name} (see `cs-cluster zones`)"
        return _Spot(zone.load / self.utilization.share, zone.region.address, description)
