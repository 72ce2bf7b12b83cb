"""`Seasons`: when the seasons of a `Ranking` begin and end, also across a change of their schedule.

A season is identified by the time at which it began. Every partition computes that time on its own, so a new
schedule must agree with the old one on the seasons that are stored. That is why a change names both schedules
and a date, and why a reload that would move a stored season is refused.
"""

from __future__ import annotations

from datetime import UTC, date, datetime, time
from typing import Any, Final
from zoneinfo import ZoneInfo

from connserver.parts.schedules import Schedule, local_date, period_s
from connserver.plugin.fixed_options import ChangeableOption

MAX_RELOAD_S: Final = 60.0
"""The time that a reload may take from its check to the last group. A season can end meanwhile."""


class Seasons(ChangeableOption):
    """Seasons that follow `former` until its first occurrence on or after `switch_on`, and then `schedule`.

    The first season after the switch lasts at least half a period, so that a shift of an hour does not create
    a season of one hour with its own prizes.
    """

    def __init__(
        self, ranking: str, schedule: Schedule, former: Schedule | None = None, switch_on: str = ""
    ) -> None:
        if (former is None) != (not switch_on):
            raise ValueError(f"ranking {ranking}: give both `former_season` and `switch_on`, or neither")
        self._ranking = ranking
        self._schedule = schedule
        self._former = former
        self._switch_on = switch_on
        self._switch = self._first_end = 0.0
        if former is not None:
            try:
                midnight = datetime.combine(date.fromisoformat(switch_on), time(), ZoneInfo(former.zone))
            except ValueError:
                raise ValueError(
                    f"ranking {ranking}: `switch_on` must be a date such as '2027-01-11', not {switch_on!r}"
                ) from None
            self._switch = former.next(midnight.timestamp() - 1)
            self._first_end = schedule.next(self._switch + period_s(schedule) / 2)

    def start(self, now: float) -> float:
        """Return when the season that includes `now` began."""
        if self._former is not None and now < self._first_end:
            return self._former.last(now) if now < self._switch else self._switch
        return self._schedule.last(now)

    def previous_start(self, now: float) -> float:
        """Return when the season before the one that includes `now` began."""
        return self.start(self.start(now) - 1)

    def end(self, now: float) -> float:
        """Return when the season that includes `now` ends."""
        if self._former is not None and now < self._first_end:
            return self._former.next(now) if now < self._switch else self._first_end
        return self._schedule.next(now)

    # --- changes in a reload ---

    def stored(self) -> list[str]:
        former = [] if self._former is None else [self._former.when, self._former.zone, self._switch_on]
        return [self._schedule.when, self._schedule.zone, *former]

    def objection(self, stored: Any, now: float) -> str:
        if stored is None:
            return (
                f"{self._ranking}: `season` cannot be added, because the stored scores belong to no season; "
                f"keep {self._ranking} as it was, and add a Ranking with another name and the season"
            )
        when, zone, *switch = stored
        if switch:
            former_when, former_zone, switch_on = switch
            old = Seasons(self._ranking, Schedule(when, zone), Schedule(former_when, former_zone), switch_on)
        else:
            old = Seasons(self._ranking, Schedule(when, zone))
        if self._agrees_with(old, now):
            return ""
        problem = f"{self._ranking}: this `season` would move the current or the previous season"
        return f"{problem} and lose its scores; {self._remedy(old, now)}"

    def _remedy(self, old: Seasons, now: float) -> str:
        for former in filter(None, (old._schedule, old._former)):
            switch_on = local_date(former, old.end(now + MAX_RELOAD_S)).isoformat()
            if Seasons(self._ranking, self._schedule, former, switch_on)._agrees_with(old, now):
                return (
                    "to change the schedule when the current season ends, also pass "
                    f'former_season=Schedule("{former.when}", "{former.zone}"), switch_on="{switch_on}"'
                )
        settled = datetime.fromtimestamp(old.end(old._first_end), UTC)
        return (
            f"keep `season`, `former_season` and `switch_on` as they were until {settled:%Y-%m-%d %H:%M} UTC"
        )

    def _agrees_with(self, other: Seasons, now: float) -> bool:
        return all(
            self._stored_boundaries(at) == other._stored_boundaries(at) for at in (now, now + MAX_RELOAD_S)
        )

    def _stored_boundaries(self, now: float) -> tuple[float, float, float]:
        """Return the boundaries of the two seasons that are stored at `now`."""
        return self.previous_start(now), self.start(now), self.end(now)
