"""Removes erased users from the history, in a thread with its own connection.

Rows stay, so that `undo` knows what it lacks, but former states that refer to the user are rewritten. If undo
can reverse the object's kind, the user's share is cut out of the state (`redaction`): otherwise a throwaway
guest could join a cheater's guild and take its history along. Other states, and those in which the user's
share cannot be found, are blanked as a whole (`former_states`). These states are rewritten:

* all states of the user object, and those that the erasure itself has replaced;
* states that contain the user's name, in objects that the user or the erasure has changed;
* for a distinctive name, states that contain it in any other object.

The objects of other users keep their history unless the erasure has changed them, and so does a reversible
object for as long as it has contained the name without interruption, up to the present.

Invariant: every transaction leaves an object's rows readable, so a purge can be interrupted and repeated.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from uuid import UUID

from connserver import telemetry
from connserver.cluster.messages import Image, Patch
from connserver.protocol.ids import from_bigint, to_bigint
from connserver.protocol.records import pack_record
from connserver.storage.awaited_history import is_awaited
from connserver.storage.connection import BoundedConnection, Bounds, describe
from connserver.storage.history_segments import REWRITE_LOCK, segment_names
from connserver.storage.ownership import ArchiveAccess
from partition.archive.former_states import BLANK, StoredState, former_state, is_erased
from partition.archive.redaction import REDACTED, StateRewriter, blanked
from partition.declared.plugin_table import PluginTable
from partition.objects.erased_user import ErasedUser
from partition.objects.patches import make_patch
from partition.objects.schema.kinds import USER

log = telemetry.get_logger(__name__)

BOUNDS: Final = Bounds(
    statement_ms=120_000, idle_in_transaction_ms=60_000, transaction_ms=300_000, idle_ms=300_000
)
SCAN_PAGES: Final = 2_000
"""Table pages (16 MB) that one statement searches in each segment."""
BATCH_ROWS: Final = 500
"""Rows per transaction. The archiver deletes expired rows, and must not wait long for their locks."""
SLEEP_RATIO: Final = 4.0
"""The thread shares the GIL with the game, so it sleeps this many times as long as it has computed."""

STARTED: Final = "SELECT oid FROM objects WHERE oid = ANY(%s) AND position(%s IN data) > 0"
IN_LAST_PHASE: Final = b"\xa5phase\xa7history"
"""The field `phase="history"` of an erasure's record, in MessagePack."""
UNFINISHED: Final = """
SELECT action FROM unnest(%s::bytea[]) AS action WHERE EXISTS (
    SELECT FROM objects
    WHERE kind IN ('cs.parcel', 'cs.call', 'cs.sweep', 'cs.job', 'cs.waiting')
        AND position(action IN data) > 0
)
"""
COUNT_PAGES: Final = """
SELECT max(pg_relation_size(to_regclass(name))) / current_setting('block_size')::int
FROM unnest(%s::text[]) AS name
"""
SCAN: Final = """
SELECT oid, op, number, user_oid, action FROM history
WHERE ctid >= %(first)s::tid AND ctid < %(end)s::tid AND (
    oid = ANY(%(users)s) OR user_oid = ANY(%(users)s) OR action = ANY(%(actions)s) OR EXISTS (
        SELECT FROM unnest(%(fragments)s::bytea[]) AS fragment
        WHERE position(fragment IN coalesce(former, patch)) > 0
    )
)
"""
CURRENT: Final = """
SELECT op, number, stored.kind, stored.schema, stored.data
FROM (SELECT op, number FROM history WHERE oid = %(oid)s ORDER BY op DESC, number DESC LIMIT 1) AS newest
LEFT JOIN (
    SELECT round, kind, schema, data FROM newer WHERE oid = %(oid)s
    UNION ALL SELECT 0, kind, schema, data FROM objects WHERE oid = %(oid)s
    ORDER BY round DESC LIMIT 1
) AS stored ON true
"""
"""One statement, so that the state belongs to the newest row even while the archiver writes both."""
ROWS: Final = """
SELECT op, number, action, kind, schema, former, patch FROM history
WHERE oid = %s AND (op, number) < (%s, %s) ORDER BY op DESC, number DESC LIMIT %s
"""
REWRITE: Final = """
UPDATE history SET kind = %s, schema = %s, former = %s, patch = %s
WHERE (oid, op, number) = (%s, %s, %s) AND patch IS DISTINCT FROM ''
"""
ANONYMIZE: Final = """
UPDATE history SET user_oid = 0, user_name = %s WHERE (oid, op, number) IN (
    SELECT oid, op, number FROM history WHERE oid = %s AND user_oid = ANY(%s) LIMIT %s
)
"""

Position = tuple[int, int]
"""The `op` and `number` of a history row, which order the changes of an object."""
OnResult = Callable[[Sequence[ErasedUser], Collection[int], str], None]
"""Receives the users, the `record` of each that is purged, and why the others are not."""
ActiveUsers = Callable[[BoundedConnection], set[int]]
"""Returns the users whose transactions are unfinished in the connection's snapshot."""


class Stopped(Exception):
    """The worker is no longer the primary."""


@dataclass
class Candidate:
    """An object that may have states to rewrite.

    `oldest`: its oldest row that the scan found. `changed_by`: the users whose actions changed it.
    `cleaned_for`: the users whose erasure changed it.
    """

    oldest: Position
    changed_by: set[ErasedUser] = field(default_factory=set)
    cleaned_for: set[ErasedUser] = field(default_factory=set)


class KindNames(NamedTuple):
    """The kinds of user objects, and those whose changes `undo` reverses, apart from rooms."""

    users: Collection[str]
    reversible: Collection[str]

    @staticmethod
    def of(plugins: PluginTable) -> KindNames:
        """The kinds of these plugins."""
        kinds = plugins.kinds.by_name.items()
        reversible = {name for name, kind in kinds if kind.undo == "reverse" and name not in plugins.rooms}
        return KindNames({USER, plugins.user_kind}, reversible)


class HistoryPurge:
    """One pass over the history. `pause` is called between its steps."""

    def __init__(
        self,
        connection: BoundedConnection,
        users: Sequence[ErasedUser],
        kinds: KindNames,
        pause: Callable[[], None] = lambda: None,
    ) -> None:
        self._connection = connection
        self._users = users
        self._kinds = kinds
        self._pause = pause
        self._by_oid = {user.user: user for user in users}
        self._by_action = {UUID(bytes=user.action): user for user in users}

    def run(self) -> None:
        """Remove the users' data from former states, and their names from the rows of their actions."""
        users = [to_bigint(user) for user in self._by_oid]
        for oid, candidate in self._scan().items():
            self._rewrite(oid, candidate)
            # Last, because a repeated purge finds the object by these rows.
            arguments = REDACTED, to_bigint(oid), users, BATCH_ROWS
            if candidate.changed_by:
                while self._connection.execute(ANONYMIZE, arguments).rowcount:
                    self._pause()

    def _scan(self) -> dict[int, Candidate]:
        """Find the candidates in one sequential scan, a range of pages at a time."""
        row = self._connection.execute(COUNT_PAGES, (segment_names(self._connection),)).fetchone()
        assert row is not None
        # A patch contains only the bytes that differ, which can split a name, but then has half of it.
        names = [mark for user in self._users if user.is_distinctive for mark in user.marks()]
        search = {
            "users": [to_bigint(user) for user in self._by_oid],
            "actions": list(self._by_action),
            "fragments": [
                half for name in names for half in (name[: len(name) // 2], name[len(name) // 2 :])
            ],
        }
        candidates: dict[int, Candidate] = {}
        for page in range(0, row[0], SCAN_PAGES):
            pages = {"first": f"({page},0)", "end": f"({page + SCAN_PAGES},0)"}
            for oid, op, number, user_oid, action in self._connection.execute(SCAN, {**search, **pages}):
                candidate = candidates.setdefault(from_bigint(oid), Candidate((op, number)))
                candidate.oldest = min(candidate.oldest, (op, number))
                if (user := self._by_oid.get(from_bigint(user_oid))) is not None:
                    candidate.changed_by.add(user)
                if (user := self._by_action.get(action)) is not None:
                    candidate.cleaned_for.add(user)
            self._pause()
        return candidates

    def _users_to_redact(self, candidate: Candidate, kind: str) -> set[ErasedUser]:
        """Return the users whose names must be removed from an object's states."""
        if kind in self._kinds.users:
            return candidate.cleaned_for
        distinctive = {user for user in self._users if user.is_distinctive}
        return candidate.cleaned_for | candidate.changed_by | distinctive

    def _new_rewriter(self, candidate: Candidate, kind: str, current: Image | None) -> StateRewriter:
        users = self._users_to_redact(candidate, kind)
        is_reversible = kind in self._kinds.reversible
        return StateRewriter(users, candidate.cleaned_for, current, is_reversible=is_reversible)

    def _rewrite(self, oid: int, candidate: Candidate) -> None:
        """Rewrite the states of one object, going back until no older one can refer to a user."""
        batch: list[tuple[Position, Image | Patch]] = []
        rewriter: StateRewriter | None = None
        newer: Image | None = None  # the next newer state, if that was rewritten
        for position, action, is_patch, after, state in self._states(oid):
            rewritten = None
            if state is not None:
                if rewriter is None:
                    rewriter = self._new_rewriter(candidate, state.kind, after)
                is_user_object = oid in self._by_oid
                if is_user_object or is_erased(state):
                    rewritten = blanked(state)
                else:
                    rewritten = rewriter.rewrite(state, action in self._by_action)
            is_full = len(batch) >= BATCH_ROWS
            # A patch applies to the next newer state. If the batch rewrites that state but not this row, the
            # same transaction must store this row whole.
            has_lost_its_base = is_patch and newer is not None
            is_rewritten_in_batch = rewritten is not None and not is_full
            if state is not None and has_lost_its_base and not is_rewritten_in_batch:
                batch.append((position, state))
            if is_full:
                self._write(batch)
            if rewritten is not None:
                batch.append((position, _as_patch_if_possible(rewritten, newer)))
            elif position < candidate.oldest:
                break
            newer = rewritten
        self._write(batch)

    def _states(self, oid: int) -> Iterator[tuple[Position, UUID, bool, Image | None, Image | None]]:
        """Each row of an object, newest first: its action, whether it is a patch, and the states after and
        before it."""
        newest = self._connection.execute(CURRENT, {"oid": to_bigint(oid)}).fetchone()
        if newest is None:
            return
        op, number, kind, schema, data = newest
        position = (op, number + 1)
        state = None if data is None else Image(oid, kind, schema, data)
        while rows := self._connection.execute(ROWS, (to_bigint(oid), *position, BATCH_ROWS)).fetchall():
            for op, number, action, *columns in rows:
                position = (op, number)
                stored = StoredState(*columns)
                after = state
                try:
                    state = former_state(oid, after, stored)
                except ValueError:
                    # The history has a gap. Nobody can read this patch, but it may hold a name.
                    state = former_state(oid, after, stored._replace(patch=BLANK))
                yield position, action, bool(stored.patch), after, state
            self._pause()

    def _write(self, batch: list[tuple[Position, Image | Patch]]) -> None:
        """Store and clear a batch of rewritten rows."""
        rows = [(*_stored(state), to_bigint(state.oid), *position) for position, state in batch]
        with self._connection.transaction(), self._connection.cursor() as cursor:
            cursor.executemany(REWRITE, rows)
        batch.clear()


def _as_patch_if_possible(state: Image, newer: Image | None) -> Image | Patch:
    if newer is None or is_erased(newer) or is_erased(state):
        return state
    return make_patch(newer, state) or state


def _stored(state: Image | Patch) -> StoredState:
    if isinstance(state, Patch):
        return StoredState("", 0, None, pack_record(state))
    if is_erased(state):
        return StoredState(state.kind, state.schema, former=None, patch=BLANK)
    return StoredState(state.kind, state.schema, former=state.data, patch=None)


def ready_to_purge(
    connection: BoundedConnection, users: Sequence[ErasedUser], active_users: ActiveUsers
) -> list[ErasedUser]:
    """The users for whom the history has every change that their erasure caused.

    `objects` is a consistent cut of all groups. If it shows an erasure in its last phase and no message,
    continuation or sweep of its action, then that action has ended and all its rows are archived. A user's
    own transaction can outlast the erasure in a queue, and would then write their name into new rows.
    """
    connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
    records = [to_bigint(user.record) for user in users]
    started = {from_bigint(oid) for (oid,) in connection.execute(STARTED, (records, IN_LAST_PHASE))}
    actions = [user.action for user in users if user.record in started]
    unfinished = {action for (action,) in connection.execute(UNFINISHED, (actions,))}
    active = active_users(connection) if actions else set()
    connection.execute("COMMIT")
    return [
        user
        for user in users
        if user.record in started and user.action not in unfinished and user.user not in active
    ]


class Purger:
    """Runs the purges of one primary. `on_result` is called in the purge's thread."""

    def __init__(
        self,
        access: ArchiveAccess,
        kinds: Callable[[], KindNames],
        active_users: ActiveUsers,
        on_result: OnResult,
    ) -> None:
        self._active_users = active_users
        self._access = access
        self._kinds = kinds
        self._on_result = on_result
        self._stopped = threading.Event()
        self._computed_s = 0.0

    def start(self, users: Sequence[ErasedUser]) -> None:
        """Purge these users. The previous purge must have ended."""
        threading.Thread(target=self._run, args=(users, self._kinds()), name="purge", daemon=True).start()

    def stop(self) -> None:
        """Abandon a running purge; the next primary repeats it."""
        self._stopped.set()

    def _run(self, users: Sequence[ErasedUser], kinds: KindNames) -> None:
        self._computed_s = time.thread_time()
        done: list[ErasedUser] = []
        try:
            with self._access.connect("purge", BOUNDS) as connection:
                done, problem = self._purge(connection, users, kinds)
        except Stopped:
            return
        except Exception as error:  # any failure must end in a result, or no purge would follow
            problem = f"the history cannot be purged: {describe(error)}"
            log.warning("erasure.delayed", error=describe(error))
        self._on_result(users, {user.record for user in done}, problem)

    def _purge(
        self, connection: BoundedConnection, users: Sequence[ErasedUser], kinds: KindNames
    ) -> tuple[list[ErasedUser], str]:
        if connection.execute("SELECT pg_try_advisory_lock(%s)", (REWRITE_LOCK,)).fetchone() != (True,):
            return [], "another group is purging the history"
        if is_awaited(connection):
            return [], "a part of the history is still on another machine; see `cs-cluster status`"
        ready = ready_to_purge(connection, users, self._active_users)
        if ready:
            HistoryPurge(connection, ready, kinds, self._pause).run()
        return ready, "its calls are in progress, parked or not archived yet"

    def _pause(self) -> None:
        now = time.thread_time()
        if self._stopped.wait(SLEEP_RATIO * (now - self._computed_s)):
            raise Stopped
        self._computed_s = now
