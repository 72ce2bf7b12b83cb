"""Finds out which action led to which, from the rows of the history and without reconstructing states.

The server starts an action of its own when a timer runs, or when an entity acts by itself. The first belongs
to whoever set the timer, and the second to whoever spawned the entity. Neither stores a name, so an erasure
has nothing more to remove, and timers are attributed in the history of any release.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple
from uuid import UUID

from connserver.admin.history.change import CLEANUP_HANDLERS, Change, fields_of
from connserver.admin.history.entities import EntityHistory
from connserver.admin.history.stored import StoredHistory
from connserver.cluster.messages import Image
from connserver.protocol.ids import FIRST_NAMED_LOCAL, ObjectId, from_bigint, local_of, to_bigint
from connserver.storage.connection import BoundedConnection
from connserver.world.stored_chunk import chunk_kind
from partition.interface.history import REDACTED
from partition.interface.objects import NAME, TIMER
from partition.interface.worlds import HANDOVER

MAX_TRACED_RUNS: Final = 100_000
"""A timer that has repeated more often counts as the server's."""
NO_RUNS: Final = (HANDOVER, *CLEANUP_HANDLERS)
"""The server deletes timers in these handlers without running them."""


def _columns(table: str) -> str:
    """Return the SQL expressions for the fields of `Row`, in their order."""
    plain = ("oid", "op", "number", "action", "depth", "user_oid", "user_name", "called", "kind")
    return (
        f"{', '.join(f'{table}.{name}' for name in plain)}, "
        f"{table}.former IS NULL AND {table}.patch IS NULL, "
        f"CASE WHEN {table}.kind = '{TIMER}' THEN {table}.former END"
    )


_IS_RUN: Final = f"""
run.kind = '{TIMER}' AND run.former IS NOT NULL AND run.depth = 0 AND run.user_oid = 0 AND run.user_name = ''
    AND run.called <> ALL(%(no_runs)s)
"""
"""Whether the row `run` is a timer that fires: its deletion at the start of an action of the server."""
_NEXT_ROW: Final = """
SELECT * FROM history WHERE oid = chain.oid AND (op, number) > (chain.op, chain.number) AND round <= %(round)s
ORDER BY op, number LIMIT 1
"""
"""The row of the same object that follows the row `chain`."""
READ_ROWS: Final = f"""
SELECT {_columns("history")} FROM history WHERE action = ANY(%(actions)s) AND round <= %(round)s
ORDER BY action, depth, op, number
"""
READ_EDGE: Final = f"""
SELECT {_columns("history")} FROM history WHERE oid = %(oid)s AND round <= %(round)s
ORDER BY op {{0}}, number {{0}} LIMIT 1
"""
READ_TIMER_ENDS: Final = f"""
WITH RECURSIVE chains (origin, runs, oid, op, number) AS (
    SELECT origin, 0, oid, op, number
    FROM unnest(%(oids)s::bigint[], %(ops)s::bigint[], %(numbers)s::integer[])
        WITH ORDINALITY AS setting (oid, op, number, origin)
    UNION ALL
    SELECT origin, runs + 1, again.oid, again.op, again.number
    FROM chains AS chain, LATERAL ({_NEXT_ROW}) AS run, LATERAL (
        SELECT max(oid) AS oid, max(op) AS op, max(number) AS number FROM history
        WHERE action = run.action AND oid <> run.oid AND round <= %(round)s
        HAVING count(*) = 1 AND bool_and(kind = '{TIMER}' AND former IS NULL)
    ) AS again
    WHERE {_IS_RUN}
)
SELECT chain.runs, chain.oid, {_IS_RUN}, {_columns("run")}
FROM (SELECT DISTINCT ON (origin) * FROM chains ORDER BY origin, runs DESC) AS chain
LEFT JOIN LATERAL ({_NEXT_ROW}) AS run ON true ORDER BY origin
"""
"""One `TimerEnd` for each given row that set a timer, in the same order (`origin`).

The recursion skips idle runs, of which a timer can have tens of thousands a day. A run is idle if its only
other row, `again`, creates a timer.
"""
READ_SETTERS: Final = f"""
WITH RECURSIVE chain (run, timer, action, oid, op, number, continues) AS (
    SELECT NULL::uuid, NULL::bytea, action, 0::bigint, 0::bigint, 0, true
    FROM unnest(%(actions)s::uuid[]) AS action
    UNION
    SELECT chain.action, run.former, setter.action, setter.oid, setter.op, setter.number,
        setter.user_name = '' AND setter.user_oid = 0
    FROM chain, LATERAL (
        SELECT * FROM history AS run WHERE action = chain.action AND {_IS_RUN} ORDER BY op, number LIMIT 1
    ) AS run, LATERAL (
        SELECT * FROM history WHERE oid = run.oid AND (op, number) < (run.op, run.number)
        ORDER BY op DESC, number DESC LIMIT 1
    ) AS setter
    WHERE continues
)
SELECT chain.run, chain.timer, {_columns("history")}
FROM (SELECT * FROM chain WHERE run IS NOT NULL LIMIT %(limit)s) AS chain JOIN history USING (oid, op, number)
"""
"""For each action that ran a timer: that action, the timer's state, and the row that set the timer.

The recursion goes on to the setter's own action, unless that has a user or a source.
"""
READ_ACTS: Final = """
SELECT user_oid, action FROM history WHERE user_oid = ANY(%(oids)s) AND user_oid <> oid AND user_oid <> 0
    AND round <= %(round)s
UNION SELECT user_oid, action FROM history WHERE oid = ANY(%(oids)s) AND user_oid = oid AND round <= %(round)s
ORDER BY action
"""
"""The actions whose source is one of these objects. The first half fits the partial index `history_user`."""


class Row(NamedTuple):
    """A row as it is stored. A patch has no `kind`, and only a timer has its `former` state here.

    Without a `user_name`, `user_oid` is the source of the action; see `partition.kernel.handlers.causes`.
    """

    oid: int
    op: int
    number: int
    action: UUID
    depth: int
    user_oid: int
    user_name: str
    called: str
    kind: str
    is_creation: bool
    former: bytes | None

    @property
    def key(self) -> tuple[int, ...]:
        """See `Change.key`."""
        return self.oid, self.op, self.number


class TimerEnd(NamedTuple):
    """What became of a timer, which is last stored as `oid`. `row` ended it, and is None if it is pending.

    Before that it was handed over with its entity, and had `idle_runs`, which only set the next timer.
    """

    oid: int
    idle_runs: int
    row: Row | None
    is_run: bool


class Lineage:
    """Follows actions to their consequences and back, in the snapshot of a `StoredHistory`."""

    def __init__(
        self,
        reader: StoredHistory,
        find_entity: Callable[[int], EntityHistory | None],
        connection: BoundedConnection,
        last_round: int,
    ) -> None:
        self._reader = reader
        self._find_entity = find_entity
        self._connection = connection
        self._round = last_round
        self._setters: dict[UUID, tuple[bytes, Row] | None] = {}
        """By action, the state of the timer that it ran and the row that set it; None if none is known."""
        self._authors: dict[UUID, str] = {}
        """By action, the player to whom it goes back, or "" for the server or an operator."""

    def _select(self, query: str, **arguments: Any) -> list[tuple[Any, ...]]:
        constants = {"round": self._round, "no_runs": list(NO_RUNS)}
        return self._connection.execute(query, arguments | constants).fetchall()

    def rows_of(self, actions: Iterable[UUID]) -> list[Row]:
        """Return the rows of these actions."""
        return [_row(*columns) for columns in self._select(READ_ROWS, actions=list(actions))]

    def _edge(self, oid: int, order: str) -> Row | None:
        """Return the first ("ASC") or last ("DESC") row of an object."""
        rows = self._select(READ_EDGE.format(order), oid=to_bigint(oid))
        return _row(*rows[0]) if rows else None

    def kind_of(self, row: Row) -> str:
        """Return the kind of a row's object."""
        return row.kind or self.last_kind(row.oid)

    def last_kind(self, oid: int) -> str:
        """Return the kind of an object, even if it has been deleted."""
        known = self._reader.stored_image(oid) or self._edge(oid, "DESC")
        return "" if known is None else known.kind

    def chunks_of(self, entity: int) -> set[int]:
        """Return the chunks that were changed together with an entity's spawn, if the history has that."""
        spawn = self._spawn_of(entity)
        if spawn is None:
            return set()
        rows = self.rows_of([spawn.action])
        return {row.oid for row in rows if self.kind_of(row).endswith(chunk_kind(""))}

    def is_shared(self, oid: int) -> bool:
        """Whether an object is like a guild or a world's state, whose repeating timers are nobody's."""
        if local_of(oid) < FIRST_NAMED_LOCAL or self._find_entity(oid) is not None:
            return False
        image = self._reader.stored_image(oid)
        return image is None or image.kind not in self._reader.declarations.user_kinds

    # --- forwards ---

    def timer_ends(self, rows: Sequence[Row]) -> list[TimerEnd]:
        """Return what became of the timer that each of these rows set."""
        ends = self._stored_ends(rows)
        for index, end in enumerate(ends):
            while end.row is not None and end.row.called == HANDOVER:
                if (arrival := self._handed_over(end.row, 1)) is None:
                    break
                (later,) = self._stored_ends([arrival])
                ends[index] = end = later._replace(idle_runs=end.idle_runs + later.idle_runs)
        return ends

    def _stored_ends(self, rows: Sequence[Row]) -> list[TimerEnd]:
        oids = [to_bigint(row.oid) for row in rows]
        ops = [row.op for row in rows]
        ends = self._select(READ_TIMER_ENDS, oids=oids, ops=ops, numbers=[row.number for row in rows])
        return [
            TimerEnd(from_bigint(oid), runs, None if end[0] is None else _row(*end), bool(is_run))
            for runs, oid, is_run, *end in ends
        ]

    def _handed_over(self, row: Row, direction: int) -> Row | None:
        """Return the row of the same timer on the other side of a handover: later (1) or earlier (-1)."""
        change = next((each for each in self._reader.stored_changes(row.oid) if each.key == row.key), None)
        if change is None:
            return None
        timer = fields_of(change.before or change.after)
        if not timer:
            return None
        entity = self._find_entity(timer["target"])
        if entity is None:
            return None
        moved = entity.timer_beyond(change, direction)
        if moved is None:
            return None
        if direction > 0:
            return self._edge(moved, "ASC")
        changes = list(self._reader.stored_changes(moved))
        if len(changes) < 2:
            return None
        setting = changes[1]  # the newest change is the timer's departure
        return next((each for each in self.rows_of([setting.action]) if each.key == setting.key), None)

    def acts_of(self, entities: Collection[int]) -> list[tuple[int, UUID]]:
        """Pair these entities with the actions that they began by themselves."""
        rows = self._select(READ_ACTS, oids=[*map(to_bigint, entities)]) if entities else []
        return [(from_bigint(oid), action) for oid, action in rows]

    # --- backwards ---

    def attributed(self, changes: Iterable[Change]) -> list[Change]:
        """Give the server's changes the names of the players whose timers and entities have made them."""
        changes = list(changes)
        if unknown := {change.action for change in changes if not change.user} - self._authors.keys():
            self._trace(unknown)
            for row in self.rows_of(unknown):
                self._find_author(row)
        return [
            each if each.user else replace(each, user=self._authors.get(each.action, "")) for each in changes
        ]

    def _find_author(self, first: Row) -> None:
        """Follow spawns and timers back to a player, and record that name for every action on the way."""
        row: Row | None = first
        chain = dict[UUID, None]()
        name = ""
        while row is not None and row.action not in chain:
            if row.action in self._authors:
                name = self._authors[row.action]
                break
            chain[row.action] = None
            if name := self._player_of(row):
                break
            if row.user_name:  # an operator
                break
            row = self._spawn_of(row.user_oid) if row.user_oid else self.setter_of(row.action)
        self._authors |= dict.fromkeys(chain, name)

    def _player_of(self, row: Row) -> str:
        if row.user_name == REDACTED:
            return REDACTED
        if not row.user_oid:
            return ""  # an operator or the server
        if row.user_name:
            return row.user_name
        source = self._reader.stored_image(row.user_oid)
        if source is None or source.kind not in self._reader.declarations.user_kinds:
            return ""
        return str((fields_of(source) or {}).get(NAME, ""))

    def _spawn_of(self, entity: int) -> Row | None:
        row = self._edge(entity, "ASC")
        if row is None or not row.is_creation or row.called == HANDOVER:
            return None  # the history begins after the spawn
        return row

    def setter_of(self, action: UUID) -> Row | None:
        """Return the row that set the timer which an action ran, if there is one."""
        self._trace({action})
        if (known := self._setters[action]) is None:
            return None
        row: Row | None
        timer, row = known
        while row is not None and row.called == HANDOVER:
            row = self._handed_over(row, -1)
        if row is None:
            return None
        if not row.user_name and self.is_shared(target_of(timer)):
            return None  # a guild's clock has set itself again, for example
        return row

    def _trace(self, actions: set[UUID]) -> None:
        """Read the chains of timers that led to these actions into `_setters`."""
        actions = {action for action in actions if action not in self._setters}
        if not actions:
            return
        self._setters |= dict.fromkeys(actions)
        limit = len(actions) + MAX_TRACED_RUNS
        for run, timer, *columns in self._select(READ_SETTERS, actions=list(actions), limit=limit):
            row = _row(*columns)
            self._setters[run] = timer, row
            self._setters.setdefault(row.action)


def _row(oid: int, op: int, number: int, action: UUID, depth: int, user_oid: int, *rest: Any) -> Row:
    return Row(from_bigint(oid), op, number, action, depth, from_bigint(user_oid), *rest)


def target_of(timer: bytes | None) -> int:
    """Return the object of a stored timer, or 0 if that is unknown."""
    if not timer:
        return 0
    fields = fields_of(Image(ObjectId(0), TIMER, 1, timer)) or {}
    return int(fields.get("target", 0))
