"""A gossip process's access to the archive: raising eras, and reading or taking it over for `recover`.

Invariant: the archive's era is raised after the log's, never before. Every node that serves in the new era
attempts it, so `recover` works without PostgreSQL, and a gossip process that crashes in between loses
nothing. PostgreSQL is accessed from a thread, so the event loop never waits for it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from math import inf
from typing import Any, Final

from msgspec import Struct

from connserver import telemetry
from connserver.cluster.admin_api.recovery import (
    ARCHIVE_CACHE_S,
    ArchiveFailed,
    ArchiveOwner,
    ArchiveTaken,
    GroupArchive,
    IncompleteCalls,
    Pending,
    WorldArchive,
)
from connserver.cluster.messages import GroupPosition
from connserver.errors import StorageError
from connserver.protocol.ids import SPLIT_ERA, split_base_op
from connserver.protocol.records import convert
from connserver.storage.eras import ArchivedGroup, archived_group, raise_era
from connserver.storage.ownership import ArchiveAccess, living, take_over
from connserver.storage.world import ArchivedWorld, archived_world
from connserver.util.backoff import Backoff
from gossip.consensus.recovery import FIRST_ERA

NORMAL: Final = "normal"
RETRY_S = Backoff(0.5, 5.0)
"""The backoff after PostgreSQL was unreachable."""
CHECK_S = 30.0
"""A raised row is checked again after this time, because PostgreSQL may have been restored from a backup.
Unchanged groups are skipped, so that PostgreSQL can stay idle."""

log = telemetry.get_logger(__name__)
limited_log = telemetry.RateLimited(log)


class EraUpdates:
    """Decides which groups to raise in the archive. No I/O; times are in monotonic seconds."""

    def __init__(self) -> None:
        self._raised: dict[int, int] = {}
        """The era that the archive is known to have reached. All these dictionaries are by group."""
        self._busy: dict[int, int] = {}
        """The era of each attempt that is in flight."""
        self._failures: dict[int, int] = {}
        self._retry_at: dict[int, float] = {}
        self._check_at: dict[int, float] = {}
        self._commits: dict[int, int] = {}
        """Each group's commit index at the last attempt."""

    def due(self, rows: Iterable[GroupPosition], now: float) -> list[tuple[int, int]]:
        """Returns (group, era) of all groups to raise now; then `raised` or `failed` must be called for each.

        Replicas that are not "normal" are skipped, because their era may never begin.
        """
        due = []
        for row in rows:
            if row.status != NORMAL or row.group in self._busy:
                continue
            if now < self._retry_at.get(row.group, now):
                continue
            if self._is_raised(row) and not self._needs_check(row, now):
                continue
            self._busy[row.group] = row.era
            self._commits[row.group] = row.commit
            self._retry_at.pop(row.group, None)
            self._check_at.pop(row.group, None)
            due.append((row.group, row.era))
        return due

    def _is_raised(self, row: GroupPosition) -> bool:
        """A group's initial era needs no raise."""
        comes_from_split = 0 < split_base_op(row.group) <= row.base
        initial_era = SPLIT_ERA if comes_from_split else FIRST_ERA
        return row.era <= self._raised.get(row.group, initial_era)

    def _needs_check(self, row: GroupPosition, now: float) -> bool:
        """See CHECK_S."""
        has_changed = row.commit != self._commits.get(row.group)
        return has_changed and now >= self._check_at.get(row.group, inf)

    def raised(self, group: int, now: float) -> bool:
        """Record that the archive is in the requested era or a later one. Returns whether that is news."""
        era = self._busy.pop(group)
        is_new = era != self._raised.get(group)
        self._raised[group] = era
        self._check_at[group] = now + CHECK_S
        self._failures.pop(group, None)
        return is_new

    def failed(self, group: int, now: float) -> None:
        """Schedule a retry, because PostgreSQL was unreachable."""
        del self._busy[group]
        count = self._failures[group] = self._failures.get(group, 0) + 1
        self._retry_at[group] = now + RETRY_S.delay(count)

    def forget(self) -> None:
        """Forget which eras were raised."""
        self._raised.clear()

    def next_due(self, after: float = -inf) -> float | None:
        """When to call `due` again if nothing happens before; only times later than `after`."""
        times = [*self._retry_at.values(), *self._check_at.values()]
        return min([at for at in times if at > after], default=None)

    def check_invariants(self) -> None:
        assert not self._busy.keys() & self._retry_at.keys(), "being raised and waiting for a retry"
        assert self._retry_at.keys() <= self._failures.keys()
        assert not self._busy.keys() & self._check_at.keys(), "being raised and waiting for a check"
        assert all(era >= self._raised.get(group, FIRST_ERA + 1) for group, era in self._busy.items())


class _ArchiveState(Struct):
    """What was read about a group."""

    at: float
    archived: ArchivedGroup | None = None
    error: str = ""
    is_reading: bool = False


class ArchiveEras:
    """Runs EraUpdates with a thread that accesses PostgreSQL.

    `access` is called when it is needed, because an embedded server starts after the gossip processes.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, access: Callable[[], ArchiveAccess]) -> None:
        self._loop = loop
        self._access = access
        self._takeover: tuple[Any, Future[None]] | None = None
        """The arguments and the work of the `take_over` whose result has not been returned yet."""
        self._world: Future[ArchivedWorld] | None = None
        self._updates = EraUpdates()
        self._rows: list[GroupPosition] = []
        self._states: dict[int, _ArchiveState] = {}
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="eras")
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False

    def update(self, rows: list[GroupPosition]) -> None:
        """The current positions of this node's replicas."""
        self._rows = rows
        for group, era in self._updates.due(rows, self._loop.time()):
            self._run(partial(self._raise, group, era), self._raised, group, era)

    def start_over(self) -> None:
        """Raise all eras again, because the database was replaced."""
        self._updates.forget()
        self._states.clear()
        self._retry()

    def _retry(self) -> None:
        now = self._loop.time()
        self.update(self._rows)
        self._wait(now)

    def _wait(self, after: float = -inf) -> None:
        if self._timer is not None:
            self._timer.cancel()
        due = self._updates.next_due(after)
        self._timer = self._loop.call_at(due, self._retry) if due is not None else None

    def state(self, group: int) -> GroupArchive | Pending | ArchiveFailed:
        """Return the state of a group in the archive, or `Pending` while it is being read."""
        now = self._loop.time()
        known = self._states.setdefault(group, _ArchiveState(now - 2 * ARCHIVE_CACHE_S))
        if not known.is_reading and now - known.at > ARCHIVE_CACHE_S:
            known.is_reading = True
            known.archived = None
            known.error = ""
            self._run(lambda: archived_group(self._access(), group), self._read_done, group, 0)
        if known.is_reading:
            return Pending()
        if known.archived is None:
            return ArchiveFailed(known.error)
        owner = known.archived.owner
        is_used = bool(owner.cluster_id or owner.last_write)
        is_foreign = is_used and owner.cluster_id != self._access().cluster_id
        refusal = living(owner.cluster_id, owner.addresses) if is_foreign and owner.addresses else ""
        return GroupArchive(
            is_foreign=is_foreign,
            living=refusal,
            era=known.archived.era,
            view=known.archived.view,
            op=known.archived.op,
            owner=ArchiveOwner(owner.cluster_id, owner.last_write, list(owner.addresses)),
        )

    def world(self) -> WorldArchive | Pending | ArchiveFailed:
        """Return `Pending` until `archived_world` has been read, and then its result, once."""
        if self._world is None:
            self._world = self._thread.submit(lambda: archived_world(self._access().dsn))
        if not self._world.done():
            return Pending()
        done, self._world = self._world, None
        if error := done.exception():
            return ArchiveFailed(str(error))
        world = done.result()
        cut = convert(world.cut, list[IncompleteCalls], from_attributes=True)
        return WorldArchive(
            cut=cut, complete_at=world.complete_at, behind_s=world.behind_s, groups=world.groups
        )

    def take_over(
        self, owner: str | None, empty: list[int], back: bool = False
    ) -> ArchiveTaken | Pending | ArchiveFailed:
        """Run `ownership.take_over`. Returns `Pending` until it is done, and then its result, once."""
        request = owner, empty, back
        if self._takeover is not None:
            started_for, work = self._takeover
            if not work.done():
                return Pending()
            if started_for != request:
                self._takeover = None  # an interrupted command has left its result behind
        if self._takeover is None:
            work = self._thread.submit(lambda: take_over(self._access(), owner, empty, back=back))
            self._takeover = request, work
        _, work = self._takeover
        if not work.done():
            return Pending()
        error = work.exception()
        self._takeover = None
        self._states.clear()
        if error is None:
            log.warning("archive.taken_over", owner=owner, emptied=empty, back=back)
            return ArchiveTaken()
        return ArchiveFailed(str(error))

    def close(self) -> None:
        """Stop. Queries that are running end by their timeouts, and their results are ignored."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _raise(self, group: int, era: int) -> ArchivedGroup:
        return raise_era(self._access(), group, era)

    # --- results of the thread ---------------------------------------------------------------------

    def _run(
        self,
        job: Callable[[], ArchivedGroup],
        then: Callable[[int, int, ArchivedGroup | None, str], None],
        group: int,
        era: int,
    ) -> None:
        """Run `job` in the thread, and then call `then(group, era, result, error)` on the event loop. The
        result is None after an error. A read has no era, and passes 0."""

        def done(future: Future[ArchivedGroup]) -> None:
            if future.cancelled() or self._closed:
                return
            error = future.exception()
            if error is not None and not isinstance(error, StorageError):
                log.error("eras.broken", **telemetry.describe(error))
            archived = None if error is not None else future.result()
            with contextlib.suppress(RuntimeError):  # the loop has ended meanwhile
                self._loop.call_soon_threadsafe(self._return, then, group, era, archived, str(error or ""))

        self._thread.submit(job).add_done_callback(done)

    def _return(
        self,
        then: Callable[[int, int, ArchivedGroup | None, str], None],
        group: int,
        era: int,
        archived: ArchivedGroup | None,
        error: str,
    ) -> None:
        if not self._closed:
            then(group, era, archived, error)

    def _read_done(self, group: int, era: int, archived: ArchivedGroup | None, error: str) -> None:
        self._states[group] = _ArchiveState(self._loop.time(), archived, error)

    def _raised(self, group: int, era: int, archived: ArchivedGroup | None, error: str) -> None:
        if archived is not None:
            if self._updates.raised(group, self._loop.time()):
                log.info("archive.era_raised", group=group, era=archived.era, archived=archived.op)
        else:
            limited_log.warning("archive.era_not_raised", group=group, era=era, reason=error)
            self._updates.failed(group, self._loop.time())
        self._wait()
