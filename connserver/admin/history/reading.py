"""Opens the change history in PostgreSQL, and answers queries about objects, users and actions.

Invariant: a `HistoryReader` sees one consistent snapshot, because it reads in one transaction.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from itertools import chain, islice, takewhile
from typing import Final
from uuid import UUID

from connserver.admin.backup.loading import READ_MOMENT
from connserver.admin.client import Admin
from connserver.admin.history.change import Change, fields_of, timer_of
from connserver.admin.history.declarations import Declarations
from connserver.admin.history.entities import EntityHistory, is_entity_state
from connserver.admin.history.lineage import Lineage
from connserver.admin.history.stored import StoredHistory, first_action
from connserver.admin.history.tiles import REPORTED, blocked_only_in
from connserver.admin.polling import Clock, attempts
from connserver.cluster.admin_api.objects import GetLogPosition
from connserver.cluster.messages import Image
from connserver.config.active_settings import active_config
from connserver.errors import ClusterError, FeatureOff
from connserver.protocol.ids import (
    LOCALS,
    ObjectId,
    from_bigint,
    object_id,
    parse_oid,
    partition_of,
    to_bigint,
)
from connserver.protocol.names import CONDUCT
from connserver.storage.connection import BoundedConnection, Bounds, connect, storage_errors
from connserver.storage.embedded import embedded_dsn
from connserver.storage.history_segments import HOLD_SEGMENTS
from connserver.storage.replacement import external_dsn
from partition.interface.history import REDACTED
from partition.interface.objects import NAME, TIMER
from partition.interface.worlds import HANDOVER, locator_id

BOUNDS: Final = Bounds(statement_ms=60_000, idle_in_transaction_ms=600_000, transaction_ms=600_000)
ARCHIVE_TIMEOUT_S: Final = 10.0
"""How long to wait until earlier changes have been archived."""
POLL_INTERVAL_S: Final = 0.05
MAX_OTHERS: Final = 20
"""The maximum number of changes by other actions that `changes_by` collects for each object."""
READ_ACTIONS: Final = f"""
SELECT DISTINCT action FROM history
WHERE action >= %(since)s AND round <= %(round)s
    AND (oid = ANY(%(own)s) OR (user_oid = %(user)s AND user_oid <> oid AND user_oid <> 0))
    AND (%(timers)s OR kind <> '{TIMER}')
ORDER BY action DESC LIMIT %(limit)s
"""
READ_PAYMENTS: Final = f"""
SELECT DISTINCT action FROM history
WHERE round <= %(round)s AND (oid = %(user)s OR (user_oid = %(user)s AND user_oid <> oid AND user_oid <> 0))
    AND (substr(action::text, 15, 1) = '8' OR called = ANY(%(handlers)s))
    AND NOT EXISTS (
        SELECT FROM history AS run WHERE run.action = history.action
            AND run.kind = '{TIMER}' AND run.depth = 0 AND run.user_oid = 0 AND run.called <> 'ctx.timer'
    )
ORDER BY action DESC LIMIT %(limit)s
"""
"""The id of a payment is a UUID of version 8. Stored payments with another id are known by their handlers.

The runs of paid timers are left out, because they would crowd out the payments themselves.
"""
READ_CONDUCT: Final = """
SELECT oid FROM objects WHERE oid BETWEEN %(first)s AND %(last)s AND kind LIKE %(kind)s
UNION SELECT oid FROM newer WHERE oid BETWEEN %(first)s AND %(last)s AND kind LIKE %(kind)s
"""
READ_TIMER_SETTERS: Final = f"""
WITH RECURSIVE links (run, setter, steps) AS (
    SELECT NULL::uuid, action, 0 FROM unnest(%(actions)s::uuid[]) AS action
    UNION
    SELECT links.setter, earlier.action, steps + 1 FROM links, LATERAL (
        SELECT DISTINCT setter.action FROM history AS run JOIN history AS setter USING (oid)
        WHERE run.action = links.setter AND run.kind = '{TIMER}' AND run.depth = 0 AND run.user_oid = 0
            AND run.called <> 'ctx.timer' AND (setter.op, setter.number) < (run.op, run.number)
    ) AS earlier
    WHERE steps < %(steps)s
)
SELECT DISTINCT run, setter FROM links WHERE steps > 0
"""
"""A timer is deleted in the first transaction of the action that it starts."""
REPORT_SKEW: Final = timedelta(seconds=5)
"""An entity and its chunk can be in groups whose clocks differ."""
READ_CHANGED: Final = f"""
SELECT oid FROM history WHERE oid BETWEEN %(first)s AND %(last)s AND at > %(since)s AND round <= %(round)s
GROUP BY oid
HAVING NOT (array_agg(former IS NULL AND patch IS NULL ORDER BY op, number))[1]
    OR bool_or(called = '{HANDOVER}' AND kind <> '{TIMER}')
    OR EXISTS (SELECT FROM objects WHERE objects.oid = history.oid)
    OR EXISTS (SELECT FROM newer WHERE newer.oid = history.oid AND data IS NOT NULL)
ORDER BY oid
"""
READ_ERASED: Final = """
SELECT 1 FROM history JOIN unnest(%s::bigint[], %s::uuid[]) AS wanted (oid, action) USING (oid, action)
WHERE patch = ''::bytea OR user_name = %s LIMIT 1
"""


class HistoryReader(StoredHistory):
    """A snapshot of the history, in which an entity is one object however often it was handed over."""

    def __init__(
        self,
        connection: BoundedConnection,
        days: int,
        declarations: Declarations,
        *,
        consistent: bool = False,
    ) -> None:
        super().__init__(connection, days, declarations, consistent=consistent)
        self._entities: dict[int, EntityHistory | None] = {}
        self._timer_owners: dict[int, EntityHistory] = {}
        self.lineage = Lineage(self, self.entity, connection, self._round)

    def image(self, oid: int) -> Image | None:
        """Return the newest state of an object, or None if it does not exist."""
        if oid in self._timer_owners:
            return next((timer for timer in self._timer_owners[oid].timers() if timer.oid == oid), None)
        entity = self.entity(oid)
        return self.stored_image(oid) if entity is None else entity.image()

    def timers_of(self, oid: int) -> list[int]:
        """Return the ids of an object's pending timers."""
        entity = self.entity(oid)
        if entity is None:
            return [timer.oid for timer in self.stored_timers(oid)]
        timers = {timer.oid: entity for timer in entity.timers()}
        self._timer_owners.update(timers.items())
        return list(timers)

    def changes(self, oid: int) -> Iterator[Change]:
        """Yield the known changes of an object, newest first."""
        if oid in self._timer_owners:
            return iter(self._timer_owners[oid].timer_changes(oid))
        entity = self.entity(oid)
        return self.stored_changes(oid) if entity is None else entity.changes()

    def entity(self, oid: int) -> EntityHistory | None:
        """Return the history of the entity that has this id or had this body, or None for other objects."""
        if oid not in self._entities:
            states = chain([self.stored_image(oid)], (row.before for row in self.stored_changes(oid)))
            fields = next(filter(None, map(fields_of, states)), {})
            entity = None
            if is_entity_state(fields) or (not fields and self.stored_image(locator_id(oid))):
                home = parse_oid(fields["entity_id"]) if fields else ObjectId(oid)
                entity = self._entities[home] = self._entities.get(home) or EntityHistory(self, home)
                entity.bodies.add(oid)
            self._entities[oid] = entity
        return self._entities[oid]

    # --- queries ---

    def last_changes(self, oid: int, limit: int) -> tuple[list[Change], bool]:
        """Return an object's last changes, oldest first, and whether there are earlier ones."""
        newest = list(islice(self.changes(oid), limit + 1))
        return self.lineage.attributed(newest[:limit][::-1]), len(newest) > limit

    def last_payments(self, user: int, limit: int) -> tuple[list[Change], bool]:
        """Return all changes of the last payments by or to a user, and whether there are earlier ones."""
        handlers = list(self.declarations.payment_handlers)
        arguments = {"user": to_bigint(user), "handlers": handlers, "limit": limit + 1, "round": self._round}
        actions = [action for (action,) in self._connection.execute(READ_PAYMENTS, arguments)]
        return self.changes_by(actions[:limit]), len(actions) > limit

    def author_of(self, change: Change) -> str:
        """Return the user to whom a change belongs, or "" for the server."""
        return self.lineage.attributed([change])[0].user

    def reports_of(self, removal: Change) -> list[Change]:
        """Return the changes of chunks in which a zone has freed the tiles of a removed entity."""
        reports = []
        for chunk in self.lineage.chunks_of(removal.oid):
            later = takewhile(lambda change: change.at >= removal.at - REPORT_SKEW, self.changes(chunk))
            unlistings = [
                change
                for change in later
                if change.called == REPORTED
                and removal.oid in dict(blocked_only_in(fields_of(change.before), fields_of(change.after)))
            ]
            reports += unlistings[-1:]
        return reports

    def changed_in(self, partition: int, since: datetime) -> list[int]:
        """Return a partition's stored ids that have changed, except those that have only come and gone."""
        first = object_id(partition, 0)
        arguments = {"first": to_bigint(first), "last": to_bigint(first + LOCALS - 1), "since": since}
        rows = self._connection.execute(READ_CHANGED, {**arguments, "round": self._round})
        return [from_bigint(oid) for (oid,) in rows]

    def state(self, oid: int, at: datetime) -> Image | None:
        """Return an object as it was at a time. Raises ClusterError if the history starts later."""
        self.require_since(self.groups if self.entity(oid) else [self.groups.of(oid)], at)
        image = self.image(oid)
        for change in self.changes(oid):
            if change.at <= at:
                break
            image = change.before
        return image

    def require_since(self, groups: Iterable[int], at: datetime) -> None:
        """Raise ClusterError if the history of these groups starts after `at`."""
        start = self.start_of(groups)
        if at < start:
            raise ClusterError(f"the history begins at {start.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC")

    def actions_of(
        self, user: int, since: datetime, limit: int, *, include_penalties: bool = False, timers: bool = True
    ) -> list[UUID]:
        """Return a user's last actions, and those that changed the user's object, newest first.

        `include_penalties` adds the actions of moderators. An undo leaves them out, because it would
        otherwise lift a cheater's ban. Without `timers`, actions that changed only timers are left out.
        """
        first = first_action(since)
        own = [to_bigint(oid) for oid in (user, *(self._conduct_of(user) if include_penalties else ()))]
        arguments = {
            "user": to_bigint(user), "own": own, "since": first, "limit": limit, "round": self._round,
            "timers": timers,
        }  # fmt: skip
        return [action for (action,) in self._connection.execute(READ_ACTIONS, arguments)]

    def _conduct_of(self, user: int) -> list[int]:
        """Return the objects in which `connserver.parts.Moderation` stores a user's mutes and bans."""
        name = (fields_of(self.image(user)) or {}).get(NAME)
        first = object_id(partition_of(user), 0)
        arguments = {"first": to_bigint(first), "last": to_bigint(first + LOCALS - 1), "kind": f"%-{CONDUCT}"}
        candidates = [from_bigint(oid) for (oid,) in self._connection.execute(READ_CONDUCT, arguments)]
        return [oid for oid in candidates if (fields_of(self.image(oid)) or {}).get("player") == name]

    def changes_by(self, actions: Iterable[UUID], others: list[Change] | None = None) -> list[Change]:
        """Return all changes of these actions, in the order in which the actions began.

        The latest changes that other actions have made to the same objects since are appended to `others`.
        """
        rows = self._connection.execute(
            "SELECT oid, op, number FROM history WHERE action = ANY(%s) AND round <= %s",
            (list(actions), self._round),
        )
        wanted: dict[int, set[tuple[int, ...]]] = {}
        for number, *position in rows:
            entity = self.entity(stored := from_bigint(number))
            wanted.setdefault(entity.oid if entity else stored, set()).add((stored, *position))
        changes = []
        for oid, keys in wanted.items():
            others_left = 0 if others is None else MAX_OTHERS
            for change in self._changes_back_to(oid, keys):
                if change.key in keys:
                    changes += self.with_entity_timers(change)
                elif others is not None and others_left > 0 and change.called != HANDOVER:
                    others.append(change)
                    others_left -= 1
        return sorted(changes, key=lambda change: (change.action, change.depth, change.at, change.position))

    def _changes_back_to(self, oid: int, keys: Iterable[tuple[int, ...]]) -> Iterator[Change]:
        """Yield an object's changes until those with these keys have all been seen."""
        missing = set(keys)
        for change in self.changes(oid):
            yield change
            missing.discard(change.key)
            if not missing:
                return

    def with_entity_timers(self, change: Change) -> list[Change]:
        """Give an entity's timer its lasting id, and add the timers that an entity's removal cancelled."""
        entity = self.entity(timer_of(change).get("target", change.oid))
        if entity is None:
            return [change]
        if change.kind == TIMER:
            changes = [] if change.called == HANDOVER else [entity.timer_change(change)]
        else:
            changes = [change] if change.after else [change, *entity.timers_removed_with(change)]
        self._timer_owners |= {each.oid: entity for each in changes if each.kind == TIMER}
        return changes

    def changes_of(self, oid: int, actions: Collection[UUID]) -> list[Change]:
        """Return the changes that these actions made to one object, newest first."""
        query = "SELECT count(*) FROM history WHERE oid = ANY(%s) AND action = ANY(%s) AND round <= %s"
        ids = [*map(to_bigint, [oid, *self.bodies_of(oid)] if self.entity(oid) else [oid])]
        ((count,),) = self._connection.execute(query, (ids, list(actions), self._round))
        return list(islice((change for change in self.changes(oid) if change.action in actions), count))

    def actions_since(self, changes: Iterable[Change]) -> dict[int, set[UUID]]:
        """Map each object of `changes` to the actions that have changed it, from the first of them on."""
        query = (
            "SELECT DISTINCT action FROM history WHERE oid = %s AND (op, number) >= (%s, %s) AND round <= %s"
        )
        actions: dict[int, set[UUID]] = {}
        changes = sorted(changes, key=lambda change: change.position)
        for body in {change.stored_as for change in changes if change.stored_as and change.kind != TIMER}:
            self.entity(body)  # which spares the search for it
        for change in changes:
            oid = change.oid
            stored, *position = change.key
            if oid in actions:
                actions[oid].add(change.action)
            elif change.stored_as and change.kind != TIMER:
                actions[oid] = {each.action for each in self._changes_back_to(oid, [change.key])}
            else:
                rows = self._connection.execute(query, (to_bigint(stored), *position, self._round))
                actions[oid] = {action for (action,) in rows}
        return actions

    def actions_calling(self, actions: Iterable[UUID], handlers: Iterable[str]) -> set[UUID]:
        """Select the actions in which one of these handlers changed an object."""
        query = "SELECT DISTINCT action FROM history WHERE action = ANY(%s) AND called = ANY(%s)"
        return {action for (action,) in self._connection.execute(query, (list(actions), list(handlers)))}

    def timer_setters(self, actions: Iterable[UUID], steps: int) -> list[tuple[UUID, UUID]]:
        """Pair each of these actions that a timer started with the actions that set that timer.

        The setters are paired with theirs in turn, up to `steps` actions back.
        """
        return list(self._connection.execute(READ_TIMER_SETTERS, {"actions": list(actions), "steps": steps}))

    def has_action(self, action: UUID) -> bool:
        """Whether an action has changed anything."""
        query = "SELECT 1 FROM history WHERE action = %s LIMIT 1"
        return self._connection.execute(query, (action,)).fetchone() is not None

    def is_any_erased(self, changes: Collection[Change]) -> bool:
        """Whether an erasure has blanked the row of one of these changes."""
        oids = [to_bigint(change.key[0]) for change in changes]
        actions = [change.action for change in changes]
        return self._connection.execute(READ_ERASED, (oids, actions, REDACTED)).fetchone() is not None


@contextmanager
def open_history(admin: Admin, *, consistent: bool = False) -> Iterator[HistoryReader]:
    """Open the history of the running cluster, once it has all changes that were made before this call.

    For `consistent`, see `HistoryReader`.
    """
    storage = active_config(admin.config).storage
    if not storage.history_days:
        raise FeatureOff(
            f"the change history is disabled: set history_days under [storage] in {admin.config.file}, and "
            "run `cs-cluster apply`. Earlier changes can only be taken back with `cs-cluster restore`"
        )
    dsn = external_dsn(admin.config) or embedded_dsn(admin.locations.storage_dir)
    positions = [admin.call(GetLogPosition(group=group)).op for group in admin.groups]
    declarations = Declarations.read(admin)
    with connect(dsn, "history", BOUNDS) as connection, storage_errors(dsn):
        _wait_until_archived(admin.clock, connection, positions)
        if consistent:
            _wait_for_common_moment(admin.clock, connection)
        connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        connection.execute(HOLD_SEGMENTS)
        yield HistoryReader(connection, storage.history_days, declarations, consistent=consistent)


def _wait_until_archived(clock: Clock, connection: BoundedConnection, positions: list[int]) -> None:
    for _ in attempts(clock, ARCHIVE_TIMEOUT_S, POLL_INTERVAL_S):
        rows = connection.execute("SELECT group_id, archived_op FROM partition_groups").fetchall()
        # A group that a split has created meanwhile has no position, and no earlier changes of its own.
        missing = [group for group, op in rows if group < len(positions) and op < positions[group]]
        if not missing:
            return
    raise ClusterError(
        f"PostgreSQL lacks the latest changes of groups {', '.join(map(str, missing))}; `cs-cluster status` "
        "says why"
    )


def _wait_for_common_moment(clock: Clock, connection: BoundedConnection) -> None:
    """Wait until the archive has a consistent state of all groups that is later than this call."""
    start = connection.execute("SELECT now()").fetchone()
    for _ in attempts(clock, ARCHIVE_TIMEOUT_S, POLL_INTERVAL_S):
        row = connection.execute(READ_MOMENT, start).fetchone()
        if row is not None and row[0]:
            return
    raise ClusterError(
        "PostgreSQL has no consistent snapshot of all groups yet; `cs-cluster status` says why"
    )
