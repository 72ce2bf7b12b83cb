"""Reads the history's rows as they are stored, with each body of an entity as a separate object.

A row stores the object's state *before* the change, so each state is computed from the next newer one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Final
from uuid import UUID

from connserver.admin.history.change import Change, fields_of, timer_of
from connserver.admin.history.declarations import Declarations
from connserver.cluster.messages import Image
from connserver.errors import ClusterError
from connserver.protocol.ids import (
    LOCALS,
    PARTITIONS,
    ObjectId,
    format_oid,
    from_bigint,
    local_of,
    named_id,
    object_id,
    partition_of,
    to_bigint,
)
from connserver.storage.awaited_history import is_awaited
from connserver.storage.connection import BoundedConnection
from connserver.storage.ranges import stored_groups
from partition.interface.history import OPERATOR, StoredState, former_state
from partition.interface.objects import TIMER, USER
from partition.interface.worlds import HANDOVER, body_id, locator_id

LATEST: Final = (1 << 63) - 1
"""An archive round that is later than all others."""
PAGE_ROWS: Final = 500
COLUMNS: Final = (
    "oid, op, number, action, depth, at, user_oid, user_name, called, kind, schema, former, patch"
)
READ_IMAGE: Final = """
SELECT kind, schema, data FROM (
    SELECT round, kind, schema, data FROM newer WHERE oid = %(oid)s AND round <= %(round)s
    UNION ALL SELECT 0, kind, schema, data FROM objects WHERE oid = %(oid)s
) AS stored ORDER BY round DESC LIMIT 1
"""
READ_KINDS: Final = (
    "SELECT oid, kind, schema, data FROM objects WHERE oid BETWEEN %s AND %s AND kind = ANY(%s)"
)
READ_ALL_OF_KINDS: Final = "SELECT oid, kind, schema, data FROM objects WHERE kind = ANY(%s)"
READ_CHANGES: Final = f"""
SELECT {COLUMNS} FROM history WHERE oid = %s AND (op, number) < (%s, %s) AND round <= %s
ORDER BY op DESC, number DESC LIMIT %s
"""
READ_BODIES: Final = "SELECT DISTINCT oid FROM history WHERE oid = ANY(%b::bigint[])"
READ_MOVED_TIMERS: Final = f"""
SELECT oid FROM history WHERE action BETWEEN %s AND %s AND oid BETWEEN %s AND %s AND op = %s
    AND kind = '{TIMER}' AND called = '{HANDOVER}' AND (former IS NULL) = %s
"""
READ_START: Final = """
SELECT greatest(now() - make_interval(days => %s), max(CASE
    WHEN archived_op = 0 THEN '-infinity' WHEN op = archived_op THEN since ELSE now() END))
FROM partition_groups LEFT JOIN history_groups USING (group_id) WHERE group_id = ANY(%s)
"""
"""If a group's last write was archived without history, its history starts over with the next write."""


class StoredHistory:
    """A snapshot of the history. `days` is the retention period.

    With `consistent`, it reads the last archive round that all groups have completed, so a call between
    groups is either finished or still stored as a message. Otherwise it reads the newest state of each group.
    """

    def __init__(
        self,
        connection: BoundedConnection,
        days: int,
        declarations: Declarations,
        *,
        consistent: bool = False,
    ) -> None:
        self.declarations = declarations
        self.groups = stored_groups(connection)
        self._connection = connection
        self.days = days
        self._starts: dict[int, datetime] = {}
        self._images: dict[int, Image | None] = {}
        self._timers: dict[int, dict[int, list[Image]]] = {}
        self._round = LATEST
        if consistent:
            row = connection.execute("SELECT complete FROM cluster").fetchone()
            assert row is not None
            self._round = row[0]

    def start_of(self, groups: Iterable[int]) -> datetime:
        """Return the time since which all changes in these groups are known."""
        row = self._connection.execute(READ_START, (self.days, list(groups))).fetchone()
        assert row is not None
        start: datetime = row[0]
        return start

    @property
    def is_awaited(self) -> bool:
        """Whether a former holder of the archive may still supply the changes before the start."""
        return is_awaited(self._connection)

    def images(self, first: int, last: int, kinds: Iterable[str]) -> list[Image]:
        """Return the objects of these kinds in a range of ids, as of the last complete archive round."""
        rows = self._connection.execute(READ_KINDS, (to_bigint(first), to_bigint(last), list(kinds)))
        return [Image(from_bigint(oid), *rest) for oid, *rest in rows]

    def all_images(self, kinds: Iterable[str]) -> list[Image]:
        """Return all objects of these kinds, as of the last complete archive round."""
        rows = self._connection.execute(READ_ALL_OF_KINDS, (list(kinds),))
        return [Image(from_bigint(oid), *rest) for oid, *rest in rows]

    def stored_image(self, oid: int) -> Image | None:
        """Return what is stored under an id."""
        if oid not in self._images:
            row = self._connection.execute(
                READ_IMAGE, {"oid": to_bigint(oid), "round": self._round}
            ).fetchone()
            self._images[oid] = None if row is None or row[2] is None else Image(ObjectId(oid), *row)
        return self._images[oid]

    def last_state(self, oid: int) -> Image | None:
        """Return what is stored under an id, or else what was deleted there last."""
        return self.stored_image(oid) or next((change.before for change in self.stored_changes(oid)), None)

    def stored_timers(self, oid: int) -> list[Image]:
        """Return the pending timers of an id, which are stored in its partition."""
        if (partition := partition_of(oid)) not in self._timers:
            by_target = self._timers[partition] = {}
            for timer in self.timers_in(partition):
                by_target.setdefault((fields_of(timer) or {}).get("target", 0), []).append(timer)
        return self._timers[partition].get(oid, [])

    def timers_in(self, partition: int) -> list[Image]:
        """Return the pending timers of a partition."""
        first = object_id(partition, 0)
        return self.images(first, first + LOCALS - 1, [TIMER])

    def stored_changes(self, oid: int) -> Iterator[Change]:
        """Yield the rows of an id, newest first."""
        if (group := self.groups.of(oid)) not in self._starts:
            self._starts[group] = self.start_of([group])
        start = self._starts[group]
        after = self.stored_image(oid)
        position = (1 << 62, 0)
        while True:
            rows = self._connection.execute(
                READ_CHANGES, (to_bigint(oid), *position, self._round, PAGE_ROWS)
            ).fetchall()
            for row in rows:
                _, op, number, action, depth, at, user_oid, user, called, *stored = row
                if at < start:
                    return
                position = op, number
                before = _state_before(oid, at, after, StoredState(*stored))
                is_player = from_bigint(user_oid) == named_id(USER, user)
                yield Change(
                    oid=oid,
                    position=position,
                    action=action,
                    depth=depth,
                    at=at,
                    user=user,
                    called=called,
                    before=before,
                    after=after,
                    masking=self.declarations.masking,
                    is_operator=user.startswith(OPERATOR.name) and not is_player,
                )
                after = before
            if len(rows) < PAGE_ROWS:
                return

    def body_of(self, entity: int) -> int:
        """Return the body to which an entity was last handed over, or else its own id."""
        return int((fields_of(self.stored_image(locator_id(entity))) or {}).get("body", entity))

    def bodies_of(self, entity: int) -> list[int]:
        """Return the bodies that an entity has had away from its home."""
        # Locators have no history, but an entity can have only one id in each partition.
        local = local_of(body_id(entity, object_id((partition_of(entity) + 1) % PARTITIONS, 0)))
        candidates = [to_bigint(object_id(partition, local)) for partition in range(PARTITIONS)]
        return [from_bigint(body) for (body,) in self._connection.execute(READ_BODIES, (candidates,))]

    def timers_moved(self, change: Change) -> list[Change]:
        """Return the last rows of the timers that the server created or deleted together with a body."""
        margin = timedelta(milliseconds=2)
        first = object_id(partition_of(change.oid), 0)
        actions = first_action(change.at - margin), first_action(change.at + margin)
        arguments = *actions, to_bigint(first), to_bigint(first + LOCALS - 1), change.position[0]
        timers = self._connection.execute(READ_MOVED_TIMERS, (*arguments, change.before is None))
        rows = (next(self.stored_changes(from_bigint(oid)), None) for (oid,) in timers)
        return [row for row in rows if row and timer_of(row).get("target") == change.oid]


def first_action(at: datetime) -> UUID:
    """Return the lowest id of an action that begins at this time."""
    return UUID(int=max(0, int(at.timestamp() * 1000)) << 80)


def _state_before(oid: int, at: datetime, after: Image | None, row: StoredState) -> Image | None:
    try:
        return former_state(oid, after, row)
    except ValueError:
        raise ClusterError(
            f"the history of object {format_oid(oid)} is damaged: its state before "
            f"{at.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC is unknown"
        ) from None
