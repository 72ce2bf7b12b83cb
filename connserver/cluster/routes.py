"""The routing table, which maps each group to the worker that serves it.

All gossip processes publish entries for every group, and some of them lag. The entry with the greatest (era,
view, grant) wins, so a lagging process can never replace a newer route. Ties go to the worker's own node for
as long as that node keeps publishing.

Tables from another cluster, or from a node with another database, are ignored. As a result, the processes of
a node that its peers reject find no workers.
"""

from __future__ import annotations

from typing import Final

from connserver.cluster.messages import RouteEntry, Routes

OWNER_TIMEOUT_S: Final = 3.0
"""How long a node may be silent before other nodes' reports about its workers are accepted. Routes are
published every two seconds.
"""

Rank = tuple[int, int, int]


def rank(entry: RouteEntry) -> Rank:
    """Return the key that orders the entries of a group from older to newer."""
    return entry.era, entry.view, entry.grant


class RouteTable:
    """The newest known entry of each group.

    `digest` is the hash of this process's configuration, and `groups` is the minimum number of groups.
    """

    __slots__ = ("_digest", "_entries", "_groups", "_owner_reported_at")

    def __init__(self, digest: str, groups: int) -> None:
        self._digest = digest
        self._groups = groups
        self._entries: dict[int, RouteEntry] = {}
        self._owner_reported_at: dict[int, float] = {}

    def merge(self, routes: Routes, now: float) -> list[RouteEntry]:
        """Merge the table of one gossip process; returns the entries that changed."""
        if routes.digest != self._digest:
            return []
        changed = []
        for entry in routes.entries:
            if entry.group >= 0 and self._replaces(entry, routes.sender, now):
                if self._entries.get(entry.group) != entry:
                    changed.append(entry)
                self._entries[entry.group] = entry
        return changed

    def _replaces(self, entry: RouteEntry, sender: str, now: float) -> bool:
        known = self._entries.get(entry.group)
        owner = _is_of_node(sender, entry.node)
        if known is not None and rank(entry) < rank(known):
            return False
        if known is None or rank(entry) > rank(known):
            self._owner_reported_at[entry.group] = now if owner else now - OWNER_TIMEOUT_S
            return True
        if owner:
            self._owner_reported_at[entry.group] = now
            return True
        return now - self._owner_reported_at[entry.group] > OWNER_TIMEOUT_S

    def entry(self, group: int) -> RouteEntry | None:
        """The entry of a group; None if there is none yet."""
        return self._entries.get(group)

    @property
    def complete(self) -> bool:
        """Whether every group has an entry."""
        return len(self._entries) >= self._groups

    def check_invariants(self) -> None:
        """Every entry is stored under its own group."""
        assert all(group == entry.group for group, entry in self._entries.items())
        assert self._entries.keys() == self._owner_reported_at.keys()


def _is_of_node(sender: str, node: str) -> bool:
    return sender == node or sender == f"g-{node}"
