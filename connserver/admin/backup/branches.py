"""Describes the branches that a game's history has when two servers both went on. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from connserver.admin.backup.targets import format_time
from connserver.cluster.admin_api.base import AdminRecord

if TYPE_CHECKING:
    from connserver.admin.backup.catalog import Catalog


class Branch(AdminRecord):
    """The first and last moment of some game data, by its own server's clock."""

    cluster_id: str
    start: float
    end: float

    def __str__(self) -> str:
        return f"{self.cluster_id}, from {format_time(self.start)} to {format_time(self.end)}"


def find_branches(catalog: Catalog, line: Catalog) -> tuple[Branch, ...]:
    """Return the newest data of a line and then what its rivals have beyond it, or nothing without those."""
    rivals = catalog.rivals(line.head)
    times: dict[str, list[float]] = {}
    for moment in catalog.moments:
        last_file = moment.end.name if moment.end else moment.full
        if moment.cluster_id in rivals and last_file not in line.names:
            times.setdefault(moment.cluster_id, []).append(moment.time)
    if not times or not line.moments:
        return ()
    # A rival that has restored its own backups has several IDs, of which only the last has its players.
    ended = {former for cluster_id in times for former in catalog.kept_by(cluster_id).order[:-1]}
    tips = [cluster_id for cluster_id in times if cluster_id not in ended]
    others = (Branch(cluster_id, times[cluster_id][0], times[cluster_id][-1]) for cluster_id in tips)
    return line.span(line.moments[-1].cluster_id), *others


def describe_branches(branches: Sequence[Branch]) -> Iterator[str]:
    """Yield sentences about the result of `find_branches`."""
    if not branches:
        return
    chosen, *others = branches
    yield f"Warning: the game's history has branched. This command follows the cluster ID {chosen}."
    for other in others:
        yield (
            f"Another branch has the cluster ID {other}. Its changes and payments are NOT included in "
            f"{chosen.cluster_id}. If the players were there, pass --cluster-id {other.cluster_id}."
        )
