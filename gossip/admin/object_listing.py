"""Collects one page of `object.list` by asking one group after another. No I/O.

Invariant: a page has at most `limit` rows, and the next page begins exactly after it. All groups together
share the timeout of one command.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct, field

from connserver.cluster.admin_api.objects import ListObjects, ObjectPage, StoredObject
from connserver.errors import ClusterError
from connserver.limits import ADMIN_FORWARD_MS
from connserver.protocol.ids import Groups, parse_oid
from connserver.protocol.records import replace

DEFAULT_ROWS: Final = 100


class ObjectListing(Struct):
    """A page that is being collected. `groups` remain to be asked; `deadline` is in monotonic seconds."""

    request: ListObjects
    groups: tuple[int, ...]
    deadline: float
    rows: list[StoredObject] = field(default_factory=list)

    @property
    def _missing_rows(self) -> int:
        return (self.request.limit or DEFAULT_ROWS) - len(self.rows)

    def next_request(self) -> ListObjects:
        """Return the request for the next group."""
        return replace(self.request, limit=self._missing_rows, group=None)

    def add(self, group: int, node: str, result: object) -> ObjectPage | None:
        """Add the rows of a group. Returns the finished page, or None if the next group must be asked."""
        try:
            page = self.request.parse_result(result)
        except ValueError as error:
            raise ClusterError(
                f"the worker of group {group} on {node} returned no list of objects: {error}"
            ) from None
        self.rows += page.rows[: self._missing_rows]
        self.groups = self.groups[1:]
        self.request = replace(self.request, after="")  # the following groups are read from their start
        if page.next or not self.groups:
            return ObjectPage(self.rows, page.next)
        if self._missing_rows:
            return None
        return ObjectPage(self.rows, self.rows[-1].oid)  # this group has no more rows, but the next one may


def new_listing(request: ListObjects, groups: Groups, now: float) -> ObjectListing:
    """Begin a listing of the requested group, or of all. Raises ValueError if `after` is not an id."""
    remaining: tuple[int, ...] = groups.in_order
    if request.after:
        remaining = remaining[remaining.index(groups.of(parse_oid(request.after))) :]
    if request.group is not None:
        remaining = (request.group,)
    return ObjectListing(request, remaining, now + ADMIN_FORWARD_MS / 1000)
