"""Says which game data has succeeded which. Pure.

Every restore creates a cluster ID, and records a `Succession` for each ID that it replaces. Two servers'
clocks cannot be compared, so these records alone order the IDs. They never expire, because a replaced server
can boot again at any time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from math import inf
from operator import attrgetter
from typing import Final

from connserver.admin.backup.names import Ending, Entry, Role, Succession, is_restore_mark

ROUNDING_S: Final = 2
"""The time of a restore is rounded up, and that of a full backup down."""


class Descent:
    """The graph of successions. All IDs are short, as in file names."""

    def __init__(self, successions: Iterable[Succession]) -> None:
        self.successions = list(successions)

    @classmethod
    def of(cls, entries: Sequence[Entry], own_id: str = "") -> Descent:
        """Read a listing. The game data `own_id` need not have any files yet."""
        recorded = [entry for entry in entries if isinstance(entry, Succession)]
        return cls([*recorded, *_legacy_successions(entries, recorded, own_id)])

    def leading_to(self, ids: Collection[str]) -> Descent:
        """Select the successions that created these IDs, or anything that they have replaced."""
        reached = set(ids)
        while True:
            selected = [each for each in self.successions if each.cluster_id in reached]
            predecessors = {each.ending.cluster_id for each in selected}
            if predecessors <= reached:
                return Descent(selected)
            reached |= predecessors

    def ancestry(self, cluster_id: str) -> set[str]:
        """Return an ID and all that it has replaced, directly or not."""
        return {cluster_id, *(each.ending.cluster_id for each in self.leading_to([cluster_id]).successions)}

    def relatives(self, cluster_id: str) -> set[str]:
        """Return the IDs that successions connect with this one, in any direction."""
        pairs = [{each.cluster_id, each.ending.cluster_id} for each in self.successions]
        reached = {cluster_id}
        while adjoining := [pair for pair in pairs if pair & reached and pair - reached]:
            reached.update(*adjoining)
        return reached

    def find(self, cluster_id: str, role: Role) -> Succession | None:
        """Return the succession by which an ID has replaced data in this role."""
        own = (each for each in self.successions if each.cluster_id == cluster_id)
        return next((each for each in own if each.ending.role == role), None)

    def line(self, cluster_id: str) -> Iterator[Succession]:
        """Yield the successions through which an ID has got its data, latest first."""
        seen = {cluster_id}
        while parent := self.find(cluster_id, "source") or self.find(cluster_id, "former"):
            cluster_id = parent.ending.cluster_id
            if cluster_id in seen:  # wrong clocks can turn successions derived from marks into a cycle
                return
            seen.add(cluster_id)
            yield parent

    def replacement(self, cluster_id: str) -> Succession | None:
        """Return the succession that has replaced this game data, or its server."""
        # A replaced server does not win the game back by restoring its own backups.
        same_server = set()
        for parent in self.line(cluster_id):
            if parent.ending.role != "former":
                break
            same_server.add(parent.ending.cluster_id)
        ancestry = self.ancestry(cluster_id)
        for each in self.successions:
            if each.ending.cluster_id == cluster_id:
                return each
            is_other_server = each.ending.role != "former" and each.cluster_id not in ancestry
            if is_other_server and each.ending.cluster_id in same_server:
                return each
        return None


def _legacy_successions(
    entries: Sequence[Entry], recorded: Sequence[Succession], own_id: str
) -> Iterator[Succession]:
    """A stored restore can have only a mark, dated by its successor: the next ID to have a file."""
    explained = {(each.ending.cluster_id, each.time) for each in recorded}
    marks = []
    starts: dict[str, float] = {}
    for entry in sorted(entries, key=attrgetter("time")):
        starts.setdefault(entry.cluster_id, entry.time)
        if is_restore_mark(entry) and (entry.cluster_id, entry.time) not in explained:
            marks.append(entry)
    if own_id:
        starts.setdefault(own_id, inf)
    for each in recorded:
        starts.pop(each.cluster_id, None)
    for cluster_id, start in starts.items():
        for mark in marks[::-1]:
            if mark.cluster_id != cluster_id and mark.time <= start + ROUNDING_S:
                marks.remove(mark)
                ending = Ending(mark.cluster_id, "source", mark.time)
                yield Succession(mark.name, mark.cluster, cluster_id, mark.time, ending)
