"""Collects the page of an `object.list` command from one group after the other. Pure.

Invariant: a page has at most `limit` rows, and the next page begins exactly after it. All groups together
have the time limit of one command.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct, field

from connserver.cluster.arguments import Arguments, limit_argument
from connserver.errors import ClusterError
from connserver.limits import ADMIN_FORWARD_MS
from connserver.protocol.ids import Groups, format_oid
from connserver.protocol.records import Record, convert
from gossip.admin.arguments import group_argument, oid_argument, only, text_argument

DEFAULT_ROWS = 100


class _Page(Record):
    """What a worker returns. Each object has its id under `oid`."""

    objects: list[dict[str, Any]]
    next: str | None = None


class ObjectListing(Struct):
    """Objects of these groups, one after the other, after the id `after` if that is not empty.

    `deadline` is in monotonic seconds. `search`: a part of a text in them, or "". A page of a search can have
    fewer rows than `limit` although others follow, because workers look at a limited number of objects.
    """

    kind: str
    after: str
    limit: int
    groups: tuple[int, ...]
    deadline: float
    search: str = ""
    rows: list[Any] = field(default_factory=list)

    def request(self, after: str) -> dict[str, Any]:
        """The arguments for the next group."""
        found = {"kind": self.kind, "after": after, "limit": self.limit - len(self.rows)}
        return {**found, "search": self.search} if self.search else found

    def add(self, group: int, node: str, result: Any) -> dict[str, Any] | None:
        """Add the rows of a group. Returns the finished page, or None if the next group must be asked."""
        try:
            part = convert(result, _Page)
        except ValueError as error:
            raise ClusterError(
                f"the worker of group {group} on {node} returned no list of objects: {error}"
            ) from None
        after = part.next or ""
        self.rows += part.objects[: self.limit - len(self.rows)]
        self.groups = self.groups[1:]
        more = not after and bool(self.groups)
        if more and len(self.rows) < self.limit:
            return None
        if more and self.rows:
            # the page ends with this group; the next one begins with the next group
            after = self.rows[-1]["oid"]
        return {"objects": self.rows, "next": after}


def new_listing(arguments: Arguments, groups: Groups, now: float) -> ObjectListing:
    """The listing for these arguments. ClusterError or ValueError if they are wrong."""
    only(arguments, "kind", "after", "limit", "group", "search")
    limit = limit_argument(arguments, DEFAULT_ROWS)
    chosen, after = groups.in_order, ""
    if arguments.get("after", ""):
        oid = oid_argument(arguments, "after")
        chosen, after = chosen[chosen.index(groups.of(oid)) :], format_oid(oid)
    if arguments.get("group") is not None:
        chosen = (group_argument(arguments, len(groups)),)
    kind = text_argument(arguments, "kind") if arguments.get("kind") else ""
    search = text_argument(arguments, "search") if arguments.get("search") else ""
    return ObjectListing(kind, after, limit, chosen, now + ADMIN_FORWARD_MS / 1000, search)
