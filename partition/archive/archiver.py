"""The archiver of a partition group: a thread that writes committed images to PostgreSQL.

The worker's event loop never waits for PostgreSQL: its calls take a lock that is never held during a network
operation. `machine` decides what is written and when.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from math import inf

import psycopg
from msgspec.structs import replace

from connserver.cluster.messages import Cause, Image
from connserver.errors import StorageError
from connserver.limits import ARCHIVE_DIRTY_BYTES
from connserver.storage.connection import BoundedConnection, describe
from connserver.storage.ownership import ArchiveAccess, ForeignArchive
from partition.archive import rounds, sql
from partition.archive.history import HistoryExpiry
from partition.archive.machine import ArchiveMachine
from partition.archive.outcomes import (
    Action,
    ArchiveStatus,
    Check,
    Close,
    Finish,
    Open,
    Outcome,
    WentBack,
    Write,
)

LOST_S = 60.0
"""PostgreSQL ends a session whose next statement is this late, so that its lock does not block a takeover."""
CHECK_S = 2.0
"""The interval at which an idle session is checked. The session's lock shows other clusters that this one is
running, and the check also reads the current round.
"""
SETTLE_S = 5.0
"""An idle archiver stays connected this much longer, to take part in the rounds after the last change. The
archiver that completes the rounds stays twice as long.
"""


class Archiver:
    """The archiver of one group. On a backup it buffers images; on the primary it also writes them.

    `archived_op` and `round_` are the op and round of the loaded snapshot; the first operation added must be
    the next one. `on_outcome` is called in the archiver's thread. The archiver disconnects after `idle_s`
    without changes. `history_days` is the retention of the history, 0 to disable it; for
    `cluster_history_days`, see `HistoryExpiry`.
    """

    def __init__(
        self,
        access: ArchiveAccess,
        group: int,
        *,
        era: int,
        view: int,
        archived_op: int,
        on_outcome: Callable[[Outcome], None],
        archive_interval_ms: int = 200,
        dirty_bytes: int = ARCHIVE_DIRTY_BYTES,
        round_: int = 0,
        idle_s: float = inf,
        history_days: int = 0,
        cluster_history_days: Callable[[], int] = lambda: 0,
    ) -> None:
        self._access = access
        self._database = access.dsn, access.rank
        """The database of the latest connection."""
        self._group = group
        self._on_outcome = on_outcome
        self._machine = ArchiveMachine(
            era=era,
            view=view,
            archived_op=archived_op,
            interval_ms=archive_interval_ms,
            dirty_limit=dirty_bytes,
            round_=round_,
            idle_s=idle_s + (2 * SETTLE_S if group == rounds.GROUP else SETTLE_S),
            history=history_days > 0,
        )
        self._expiry = HistoryExpiry(history_days, cluster_history_days) if group == rounds.GROUP else None
        self._interval_s = archive_interval_ms / 1000
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._sleeps_until = 0.0
        """When the thread expects its next action; 0 if new images cannot make that earlier."""
        self._connection: BoundedConnection | None = None
        self._give_up_at: float | None = None
        self._thread = threading.Thread(target=self._run, name=f"archive-{group}", daemon=True)

    def start(self) -> None:
        """Start the thread; it connects to PostgreSQL after `promote`."""
        self._thread.start()

    def add(self, op: int, images: Sequence[Image], causes: list[Cause] | None = None) -> None:
        """Add the images of a committed operation. Must be called for every operation, in order.

        `causes` explains the changes, and is None if they were not recorded.
        """
        with self._lock:
            self._machine.add(op, images, time.monotonic(), causes)
            # Wake the thread only if it must act sooner than planned: a wakeup per entry would cost more than
            # the rest of this method.
            if self._sleeps_until and self._machine.active:
                wakes_at = self._machine.wakes_at()
                is_due_sooner = wakes_at is not None and wakes_at < self._sleeps_until
                if self._machine.reports or is_due_sooner:
                    self._sleeps_until = 0.0
                    self._changed.notify()

    def add_causes(self, op: int, kinds: Iterable[str], causes: list[Cause] | None) -> None:
        """Add the causes of an operation that the loaded state already reflects."""
        with self._lock:
            self._machine.add_causes(op, kinds, causes)

    def readd_all(self, op: int, images: Iterable[Image]) -> None:
        """Add the complete committed state as of the last operation, after WentBack or Overflowed."""
        with self._changed:
            self._machine.readd_all(op, images, time.monotonic())
            self._changed.notify()

    def stop_deferring(self) -> None:
        """Write deferred snapshots of transient fields soon, because a caller is waiting for them."""
        with self._changed:
            self._machine.stop_deferring(time.monotonic())
            self._changed.notify()

    def promote(self, view: int) -> None:
        """Connect and start writing, because this worker is the primary in `view`."""
        with self._changed:
            self._machine.promote(view, time.monotonic())
            self._changed.notify()

    def wake(self) -> None:
        """Connect now, even if idle, because the database was replaced."""
        with self._changed:
            if self._machine.active:
                self.promote(self._machine.view)

    def demote(self) -> None:
        """Stop writing and only buffer. A write in progress may still commit."""
        with self._changed:
            self._machine.demote()
            self._changed.notify()

    def archived_by_primary(self, op: int) -> None:
        """Drop the images up to `op`, which the primary has archived."""
        with self._changed:
            self._machine.archived_by_primary(op)

    def status(self) -> ArchiveStatus:
        """The state of the archiver."""
        with self._changed:
            return self._machine.status(time.monotonic())

    @property
    def buffered_bytes(self) -> int:
        """The approximate memory of the images that wait for PostgreSQL."""
        return self._machine.buffered_bytes

    @property
    def archived_op(self) -> int:
        """The op up to which everything is in PostgreSQL."""
        return self._machine.archived

    def stop(self, flush_timeout_s: float = 5.0) -> ArchiveStatus:
        """Flush the remaining images within the timeout, and stop the thread. Blocks."""
        deadline = time.monotonic() + flush_timeout_s
        with self._changed:
            self._machine.stop(deadline)
            self._give_up_at = deadline
            if self._connection is not None:
                self._connection.give_up_at = deadline
            self._changed.notify()
        if self._thread.is_alive():
            # Connecting may take a little longer; the process can exit without waiting for the thread.
            self._thread.join(max(0.0, deadline - time.monotonic()) + 1.0)
        return self.status()

    # --- the thread ---

    def _run(self) -> None:
        try:
            while True:
                action = self._next_action()
                if isinstance(action, Finish):
                    return
                if action is not None:
                    self._perform(action)
                self._report()
        except Exception as error:
            # A bug. The worker continues, but its status must show that nothing is archived any more.
            with self._changed:
                self._machine.failed(f"the archiver stopped: {describe(error)}", time.monotonic())
            self._report()
            raise
        finally:
            self._disconnect()

    def _report(self) -> None:
        with self._changed:
            reports, self._machine.reports = self._machine.reports, []
        for report in reports:
            with contextlib.suppress(RuntimeError):  # the worker's event loop is closed
                self._on_outcome(report)

    def _next_action(self) -> Action | None:
        """Wait for the next action; None if there are outcomes to report."""
        with self._changed:
            while not self._machine.reports:
                now = time.monotonic()
                action = self._machine.decide(now)
                if action is not None:
                    return action
                wakes_at = self._machine.wakes_at()
                wait_s = inf if wakes_at is None else max(0.0, wakes_at - now)
                # a deferred write must not keep this group from learning of new rounds
                is_check = self._connection is not None and wait_s > max(CHECK_S, self._interval_s)
                if wait_s > self._interval_s:
                    self._sleeps_until = inf if wakes_at is None else wakes_at
                timeout_s = CHECK_S if is_check else wait_s
                is_changed = self._changed.wait(None if timeout_s == inf else timeout_s)
                self._sleeps_until = 0.0
                if is_check and not is_changed:
                    return Check()
            return None

    def _perform(self, action: Action) -> None:
        try:
            is_replaced = self._database != (self._access.dsn, self._access.rank)
            if is_replaced and isinstance(action, Write | Check):
                raise StorageError("the archive is moving to another database")
            match action:
                case Open():
                    self._open()
                case Write():
                    self._write(action)
                    self._expire()
                case Check():
                    assert self._connection is not None
                    self._on_round(sql.current_round(self._connection))
                    self._expire()
                case _:
                    assert isinstance(action, Close)
                    self._disconnect()
        except ForeignArchive as error:
            self._disconnect()
            with self._changed:
                self._machine.failed(str(error), time.monotonic(), "foreign")
        except (psycopg.Error, StorageError, OSError) as error:
            self._disconnect()
            with self._changed:
                self._machine.failed(describe(error), time.monotonic())

    def _open(self) -> None:
        self._disconnect()
        self._database = self._access.dsn, self._access.rank
        bounds = replace(sql.WRITE_BOUNDS, idle_ms=round(1000 * (self._interval_s + LOST_S)))
        connection = self._access.connect(f"archive of group {self._group}", bounds)
        with self._changed:
            connection.give_up_at = self._give_up_at
            self._connection = connection
        row = sql.read_group(connection, self._group)
        present = sql.current_round(connection)
        with self._changed:
            self._machine.opened(row, time.monotonic())
            self._machine.current_round(present, time.monotonic())

    def _write(self, request: Write) -> None:
        assert self._connection is not None
        result = sql.write(self._connection, self._group, self._machine.era, request)
        present = 0
        with self._changed:
            match result:
                case sql.Written():
                    self._machine.written()
                    present = result.round
                case sql.Refused(row):
                    # The group's row is not as expected, for example because a later primary has written it.
                    self._machine.refused(row, time.monotonic())
                case WentBack(archived_op):
                    # PostgreSQL has lost writes that it had confirmed, as after a restore.
                    self._machine.went_back(archived_op)
        if present:
            self._on_round(present)

    def _expire(self) -> None:
        """Delete a batch of expired history rows."""
        if self._expiry is not None and self._connection is not None:
            self._expiry.run(self._connection, time.monotonic())

    def _on_round(self, present: int) -> None:
        """Report the cluster's round to the machine. The coordinating group first tries to advance it."""
        assert self._connection is not None
        lacks = ""
        if present and self._group == rounds.GROUP:
            progress = rounds.advance(self._connection)
            present = progress.round
            lacks = progress.lacks
        with self._changed:
            self._machine.current_round(present, time.monotonic(), lacks)

    def _disconnect(self) -> None:
        with self._changed:
            connection, self._connection = self._connection, None
        if connection is not None:
            with contextlib.suppress(psycopg.Error):
                connection.close()
