"""The names and times of scheduled backups. Pure.

A name includes the node and the cluster's id. A series therefore never removes the backups of other game
data, such as those that a new, empty server finds at its remote destination.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from connserver.config import BackupConfig

TIME_FORMAT: Final = "%Y%m%dT%H%M%SZ"
ID_CHARS: Final = 8
CLOCK_TOLERANCE_S: Final = 3_600
"""A backup that is dated further ahead was taken with a wrong clock, and does not count as the latest."""


@dataclass(frozen=True, slots=True)
class Series:
    """The scheduled backups that one machine takes of one cluster's game data."""

    cluster: str
    node: str
    cluster_id: str

    def name(self, time: float) -> str:
        """The file name of a backup that is taken at this time."""
        return f"{self.cluster}-{datetime.fromtimestamp(time, UTC):{TIME_FORMAT}}-{self.node}{self._ending}"

    def among(self, names: Iterable[str], *, any_node: bool = False) -> dict[str, float]:
        """Select this series, or those of all nodes, from file names: oldest first, with their times."""
        ending = (".+" if any_node else re.escape(self.node)) + re.escape(self._ending)
        pattern = re.compile(rf"{re.escape(self.cluster)}-(\d{{8}}T\d{{6}}Z)-{ending}")
        times = {}
        for match in filter(None, map(pattern.fullmatch, sorted(names))):
            with suppress(ValueError):  # not a date, so someone else has chosen this name
                times[match[0]] = datetime.strptime(match[1], TIME_FORMAT).replace(tzinfo=UTC).timestamp()
        return times

    def latest(self, names: Iterable[str], now: float) -> str:
        """The name of the latest backup, or ""."""
        past = (name for name, time in self.among(names).items() if time <= now + CLOCK_TOLERANCE_S)
        return max(past, default="")

    def expired(self, names: Iterable[str], latest: str, keep: int) -> list[str]:
        """The backups to remove so that `keep` remain: `latest`, and the ones just before it."""
        older = [name for name in self.among(names) if name < latest]
        return older[: max(0, len(older) - keep + 1)]

    def expired_copies(self, names: Collection[str], latest: str, config: BackupConfig) -> list[str]:
        """The files to remove at the destination that all nodes share, including those of a lost node.

        Copies by several nodes for the same scheduled time count as one, so they do not shorten the history.
        """
        times = self.among(names, any_node=True)
        scheduled = {
            name: last_scheduled_time(config, time) for name, time in times.items() if name <= latest
        }
        kept = sorted({*scheduled.values()})[-config.keep :]
        older = (name for name, time in scheduled.items() if time not in kept)
        return sorted({*older, *self.expired(names, latest, config.keep)})

    @property
    def _ending(self) -> str:
        return f"-{self.cluster_id[:ID_CHARS]}.backup"


def last_scheduled_time(config: BackupConfig, now: float) -> float:
    """The latest time up to `now` for which a backup was scheduled."""
    hour, minute = map(int, config.at.split(":"))
    return int(now) - (int(now) - 3_600 * hour - 60 * minute) % (3_600 * config.every_hours)
