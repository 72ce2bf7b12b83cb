"""Names the files that one machine writes, and says when its full backups are due. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from connserver.admin.backup.names import (
    FOLDER_SUFFIX,
    ID_CHARS,
    MAX_LABEL_CHARS,
    TIME_FORMAT,
    Ending,
    Full,
    parse_name,
    safe_in_name,
)
from connserver.config import BackupConfig

CLOCK_TOLERANCE_S: Final = 3_600
"""A backup that is dated further ahead was taken with a wrong clock, and does not count as the latest."""


@dataclass(frozen=True, slots=True)
class Series:
    """The scheduled backups that one machine takes of one cluster's game data. See `names`."""

    cluster: str
    node: str
    cluster_id: str

    @property
    def short_id(self) -> str:
        """The cluster ID as it appears in names."""
        return self.cluster_id[:ID_CHARS]

    @property
    def folder(self) -> str:
        """The folder of everything but the full backups."""
        return f"{self.cluster}-{self.short_id}{FOLDER_SUFFIX}"

    @property
    def descent_folder(self) -> str:
        """The folder of the game's successions. It is small, so that a server can list it often."""
        return f"{self.cluster}-descent{FOLDER_SUFFIX}"

    def succession_name(self, position: int, ending: Ending) -> str:
        """The name of the record that this game data has replaced other data."""
        fields = [self.short_id, position, ending.cluster_id, round(ending.time * 1000), *ending.chains]
        return f"{self.descent_folder}/{'-'.join(map(str, fields))}.{ending.role}"

    def name(self, time: float) -> str:
        """The name of a full backup that is taken at this time."""
        return f"{self.cluster}-{_stamp(time)}-{self.node}-{self.short_id}.backup"

    def step_name(self, chain: str, first: int, last: int) -> str:
        """The name of the increment between two cuts."""
        return f"{self.folder}/{chain}-{first}-{last}.step"

    def merged_name(self, chain: str, first: int, last: int) -> str:
        """The name of the increment that combines the steps between two cuts."""
        return f"{self.folder}/{chain}-{first}-{last}.merged"

    def base_name(self, chain: str, first: int, last: int, time: float) -> str:
        """The name of the file that places the full backup of this time between two cuts."""
        return f"{self.folder}/{chain}-{first}-{last}-{_stamp(time)}-{self.node}.base"

    def mark_name(self, position: int, label: str) -> str:
        """The name of a restore point."""
        return f"{self.folder}/{position}-{safe_in_name(label[:MAX_LABEL_CHARS])}.mark"

    def change_name(self, position: int, change: str) -> str:
        """The name of the file for a restore point's encoded `MarkedChange`."""
        return f"{self.folder}/{position}-{'~'.join(map(safe_in_name, change.split('~')))}.change"

    def among(self, names: Iterable[str]) -> dict[str, float]:
        """Select the full backups of this series from file names: oldest first, with their times."""
        fulls = (entry for entry in map(parse_name, names) if isinstance(entry, Full))
        return dict(sorted((full.name, full.time) for full in fulls if full.name == self.name(full.time)))

    def latest(self, names: Iterable[str], now: float) -> str:
        """The name of the latest full backup, or ""."""
        past = (name for name, time in self.among(names).items() if time <= now + CLOCK_TOLERANCE_S)
        return max(past, default="")


def last_scheduled_time(config: BackupConfig, now: float, every_hours: int = 0) -> float:
    """The latest time up to `now` for which a backup was scheduled, or would be with another interval."""
    hour, minute = map(int, config.at.split(":"))
    interval_s = 3_600 * (every_hours or config.every_hours)
    return int(now) - (int(now) - 3_600 * hour - 60 * minute) % interval_s


def _stamp(time: float) -> str:
    return f"{datetime.fromtimestamp(time, UTC):{TIME_FORMAT}}"
