"""Decides which committed images a group's archiver buffers, and when it writes them.

Pure: `decide(now)` returns the next action, and the thread reports its result. Times are in seconds.

Invariants:

* The last committed image of each object is buffered until it is in PostgreSQL.
* A transaction takes the rows from exactly one operation to another, so rows and `archived_op` always agree.
  It writes the images of only one round (see `partition.objects.rounds`).
* Archived rows plus buffered images equal the committed state, unless something is *missing*: the buffer is
  bounded, and PostgreSQL may have lost rows. In that case the images are dropped, and the worker must add the
  whole group again. Their causes are dropped only for lack of memory.
* While only snapshots of transient fields change, they are written every DEFER_S. The log has them sooner.
* An archiver that has been idle for `idle_s` disconnects until the group changes, so that a serverless
  database can suspend.
* An archiver that finds a newer view or era in PostgreSQL stops writing.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Iterable, Sequence
from math import inf

from msgspec.structs import replace

from connserver.cluster.messages import Cause, Image
from connserver.cluster.states import ArchiveStateName
from connserver.limits import ARCHIVE_DIRTY_BYTES, ARCHIVE_LAGGING_MS, ARCHIVE_RETRY_MS
from partition.archive.outcomes import (
    Action,
    ArchiveStatus,
    Behind,
    Close,
    Deposed,
    Down,
    Finish,
    Flushed,
    GroupRow,
    Open,
    Outcome,
    Overflowed,
    RoundBegan,
    WentBack,
    Woke,
    Write,
)
from partition.archive.pending_causes import PendingCauses
from partition.archive.pending_images import PendingImages, checked_kinds
from partition.objects.groups import GROUPS
from partition.objects.rounds import ROUND, round_in
from partition.objects.schema.kinds import TIME, TRANSIENT, TRANSIENT_PART

BEHIND_S = 60.0
"""`cs-cluster status` reports it if objects change but no round completes for this long."""
WAKE_S = 30.0
"""When a round is stuck, the other groups' idle archivers, a possible cause, are woken within this time."""
DEFER_S = 5.0
DEFERRED_KINDS = frozenset((TRANSIENT, TRANSIENT_PART, TIME))
"""Kinds that change several times a second in real-time games. They wait up to DEFER_S for another change."""


class Phase(enum.Enum):
    """The state of the connection."""

    CLOSED = "closed"
    OPENING = "opening"
    OPEN = "open"
    WRITING = "writing"
    FINISHED = "finished"


class ArchiveMachine:
    """The archiver's state machine. Not thread-safe: `Archiver` calls it under a lock."""

    def __init__(
        self,
        *,
        era: int,
        view: int,
        archived_op: int,
        interval_ms: int,
        dirty_limit: int = ARCHIVE_DIRTY_BYTES,
        round_: int = 0,
        idle_s: float = inf,
        history: bool = False,
    ) -> None:
        self.round = round_
        """The group's round after `head`."""
        self._ended: deque[tuple[int, int]] = deque()
        """(round, last op) of each earlier round that is not completely archived."""
        self._announced = 0
        """The last round that the worker was told to enter."""
        self._lacks = ""
        """See `current_round`."""
        self._lacks_since = 0.0
        self.era = era
        self.view = view
        self.head = archived_op
        self.archived = archived_op
        self.phase = Phase.CLOSED
        self.active = False
        self.reports: list[Outcome] = []
        """Outcomes for the worker; the thread takes them from here."""
        self._interval = interval_ms / 1000
        self._limit = dirty_limit
        self._deposed = False
        self._dirty = PendingImages()
        self._dirty_since: float | None = None
        self._in_flight = PendingImages()
        self._write: Write | None = None
        self._started_at = 0.0
        self._whole: Write | None = None  # the state from `readd_all`, until it is written
        self._missing_through: int | None = None  # operations up to here are neither kept nor archived
        self._missing_report: Overflowed | WentBack | None = None
        self._requested = False  # whether the worker has received `_missing_report`
        self._error = ""
        self._error_state: ArchiveStateName = "down"
        self._retry_at = 0.0
        self._failures = 0
        self._write_at = 0.0
        self._deferred_until = 0.0
        """Nothing is written before this time, because only DEFERRED_KINDS have changed."""
        self._stop_at: float | None = None
        self._history = history
        self._causes = PendingCauses(archived_op)
        self._idle_s = idle_s
        self._used_at = 0.0
        """When the group or the round last changed."""
        self._is_idle = False
        """Whether the connection was closed because nothing changed for `idle_s`."""
        self._woke_at = 0.0

    # --- from the worker ---

    def add(self, op: int, images: Sequence[Image], now: float, causes: list[Cause] | None = None) -> None:
        """Add the images of a committed operation. Must be called for every operation, in order.

        `causes` explains the changes, and is None if they were not recorded.
        """
        if op != self.head + 1:
            raise ValueError(
                f"operation {op} was added after {self.head}: every operation must be added, in order"
            )
        kinds = checked_kinds(images)
        new_round = 0
        if ROUND in kinds:
            new_round = max(round_in(image) for image in images if image.kind == ROUND)
        if new_round > self.round:
            if self.head > self.archived:
                self._ended.append((self.round, self.head))
            self.round = new_round
        self.head = op
        self._used_at = now
        # A backup can apply an operation after the primary has archived it.
        if op <= self.archived or self.phase is Phase.FINISHED:
            return
        if self._dirty_since is None:
            self._dirty_since = now
            self._write_at = max(self._write_at, now + self._interval)
        if not kinds or not kinds <= DEFERRED_KINDS:
            if self._deferred_until > now + self._interval:
                self._deferred_until = now + self._interval
        else:
            # Only the first unwritten operation starts the delay, so later ones cannot extend it.
            written = self.archived if self._write is None else self._write.op
            if op == written + 1:
                self._deferred_until = now + DEFER_S
        self._dirty.put(op, images, self.round)
        if GROUPS in kinds:
            self._write_at = self._deferred_until = now  # a new group may wait for it
        if self._history:
            self._causes.put(op, kinds, causes)
        if self.buffered_bytes > self._limit:
            self._dirty.compact()
            self._in_flight.compact()
            if self.buffered_bytes > self._limit:
                self._drop_images(Overflowed(op))
                self._limit_causes(op)

    def add_causes(self, op: int, kinds: Iterable[str], causes: list[Cause] | None) -> None:
        """Add the causes of an operation that the loaded state already reflects. Precedes `add`."""
        if self._history:
            self._causes.put(op, kinds, causes)
            self._limit_causes(op)

    def readd_all(self, op: int, images: Iterable[Image], now: float) -> None:
        """Add the complete committed state as of `op`, the last operation added or a later one.

        The images are not inspected, because there may be millions and the worker is waiting.
        """
        if op < self.head:
            raise ValueError(f"the state of operation {op} was added after operation {self.head}")
        self.head = op
        self._dirty = PendingImages()
        self._limit_causes(op)
        self._dirty_since = now
        self._ended.clear()
        self._whole = Write(op, self.view, 0, images, whole=True, round=self.round)
        self._missing_through = self._missing_report = None
        self._write_at = self._deferred_until = now

    def stop_deferring(self, now: float) -> None:
        """Cancel the delay for DEFERRED_KINDS, because a caller is waiting for these operations."""
        self._deferred_until = min(self._deferred_until, now)

    def promote(self, view: int, now: float) -> None:
        """Start writing, because this worker is the primary in `view`."""
        if view < self.view:
            raise ValueError(f"view {view} is older than {self.view}")
        self.view = view
        self.active = True
        self._announced = 0
        self._deposed = self._requested = self._is_idle = False
        self._retry_at = now
        self._failures = 0
        self._used_at = now
        self._request_state()

    def demote(self) -> None:
        """Stop writing and only buffer."""
        self.active = self._deposed = False
        self._error = ""

    def archived_by_primary(self, op: int) -> None:
        """Drop the images up to `op`, which the primary has archived."""
        if not self.active and self._write is None and op > self.archived:
            self._advance(op)

    def stop(self, deadline: float) -> None:
        """Write what is left until `deadline`, then finish."""
        self._stop_at = deadline

    # --- from and to the thread ---

    def decide(self, now: float) -> Action | None:
        """The next action; None if there is none before `wakes_at` or the next call."""
        if self.phase in (Phase.OPENING, Phase.WRITING, Phase.FINISHED):
            return None
        if self._must_finish(now):
            self.phase = Phase.FINISHED
            return Finish()
        if self.phase is Phase.CLOSED:
            return self._decide_while_closed(now)
        return self._decide_while_open(now)

    def _must_finish(self, now: float) -> bool:
        if self._stop_at is None:
            return False
        has_more_to_write = self.active and self._has_work()
        return now >= self._stop_at or not has_more_to_write

    def _decide_while_closed(self, now: float) -> Open | None:
        if not self.active or now < self._retry_at:
            return None
        if self._is_idle:
            if not self._has_work():
                return None
            self._is_idle = False
            self.reports.append(Woke())
        self.phase = Phase.OPENING
        return Open()

    def _decide_while_open(self, now: float) -> Close | Write | None:
        if not self.active:
            self.phase = Phase.CLOSED
            return Close()
        if self._has_work():
            is_due = now >= max(self._write_at, self._deferred_until)
            is_stopping = self._stop_at is not None
            if is_due or is_stopping:
                return self._begin_write(now)
            return None
        if self._lacks:
            return None  # this archiver has a round to complete
        if now - self._used_at < self._idle_s:
            return None
        self.phase = Phase.CLOSED
        self._is_idle = True
        return Close()

    def wakes_at(self) -> float | None:
        """When `decide` must be called again if nothing else happens; None: never."""
        times = [] if self._stop_at is None else [self._stop_at]
        if self.active and self.phase is Phase.CLOSED and (not self._is_idle or self._has_work()):
            times.append(self._retry_at)
        if self.active and self.phase is Phase.OPEN and self._has_work():
            times.append(max(self._write_at, self._deferred_until))
        return min(times, default=None)

    def opened(self, row: GroupRow | None, now: float) -> None:
        """The connection is open; `row` is the group's row."""
        assert self.phase is Phase.OPENING, self.phase
        self.phase = Phase.OPEN
        self._check_row(row, now)

    def current_round(self, number: int, now: float, lacks: str = "") -> None:
        """Record the cluster's round as read from PostgreSQL.

        `lacks` describes the changes that no complete round contains, or is "".
        """
        if lacks != self._lacks:
            self._lacks = lacks
            self._lacks_since = now
        may_idle = self._idle_s < inf
        stuck_s = now - max(self._lacks_since, self._woke_at)
        if lacks and may_idle and stuck_s >= min(self._idle_s, WAKE_S):
            self._woke_at = now
            self.reports.append(Woke())
        if number > max(self.round, self._announced):
            self._announced = number
            self._used_at = now
            self.reports.append(RoundBegan(number))

    def written(self) -> None:
        """The transaction committed."""
        write = self._end_write(keep=False)
        self._recovered()
        self._dirty_since = self._started_at
        self._advance(write.op)
        self.reports.append(Flushed(write.op))
        self._request_state()

    def refused(self, row: GroupRow | None, now: float) -> None:
        """The fence matched no row. `row` is the group's row, read afterwards."""
        self._end_write(keep=True)
        self._check_row(row, now)

    def went_back(self, archived_op: int) -> None:
        """PostgreSQL has regressed to `archived_op`, and nothing was written."""
        self._end_write(keep=True)
        self._go_back(archived_op)

    def failed(self, error: str, now: float, trouble: ArchiveStateName = "down") -> None:
        """Connecting or writing has failed. The connection is closed; the write may have committed."""
        if self.phase is Phase.WRITING:
            self._end_write(keep=True)
        self.phase = Phase.CLOSED
        if self.active and not self._error:
            self.reports.append(Down(error))
        self._error = error or "unknown error"
        self._error_state = trouble
        self._failures += 1
        self._retry_at = now + ARCHIVE_RETRY_MS.delay(self._failures) / 1000

    @property
    def buffered_bytes(self) -> int:
        """The approximate memory of the images that wait for PostgreSQL."""
        return self._dirty.size + self._in_flight.size + self._causes.size

    def status(self, now: float) -> ArchiveStatus:
        """The state of the archiver."""
        objects = self._dirty.count() + self._in_flight.count()
        lag = max(0, self.head - self.archived)
        state = self._state(now)
        error = self._lacks if state == "behind" else self._error
        return ArchiveStatus(state, self.archived, lag, objects, self.buffered_bytes, error)

    def check_invariants(self) -> None:
        """Assert the invariants that hold between calls."""
        self._dirty.check_invariants()
        assert all(self.archived < op <= self.head for op in self._dirty.ops())
        assert self.buffered_bytes <= self._limit, "the memory for images is limited"
        assert (self._write is not None) == (self.phase is Phase.WRITING)
        assert self._missing_through is None or self._missing_through > self.archived
        assert (self._missing_through is None) == (self._missing_report is None)
        assert not (self._deposed and self.active)
        ends = [self.archived, *(op for _, op in self._ended), self.head]
        assert not self._ended or ends == sorted(set(ends)), "each round ends with its last operation"
        assert all(number < self.round for number, _ in self._ended)

    # --- internal ---

    def _state(self, now: float) -> ArchiveStateName:
        if self.phase is Phase.FINISHED:
            return "stopped"
        if self._deposed:
            return "deposed"
        if not self.active:
            return "standby"
        if self._error:
            return self._error_state
        if self._dirty_since is not None:
            waited_s = now - max(self._dirty_since, self._deferred_until)
            if waited_s > ARCHIVE_LAGGING_MS / 1000:
                return "lagging"
        if self._lacks and now - self._lacks_since > BEHIND_S:
            return "behind"
        return "ok"

    def _has_work(self) -> bool:
        if self._whole is not None:
            return True
        if self._missing_through is not None:
            return False  # nothing can be written until the worker adds the whole group
        return self.head > self.archived

    def _begin_write(self, now: float) -> Write:
        if self._whole is not None:
            causes = self._causes.between(0, self._whole.op) if self._history else None
            write = replace(self._whole, view=self.view, causes=causes)  # the view may have changed since
        else:
            number, upto = self.round, self.head
            if self._ended:
                number, upto = self._ended[0]
                self._in_flight = self._dirty.take_upto(upto)
            else:
                self._in_flight, self._dirty = self._dirty, PendingImages()
            images = self._in_flight.latest()
            causes = self._causes.between(self.archived, upto) if self._history else None
            write = Write(upto, self.view, self.archived, images, False, number, causes)
        self._write = write
        self._started_at = now
        has_more_to_write = write.op != self.head
        self._write_at = now if has_more_to_write else now + self._interval
        self.phase = Phase.WRITING
        return write

    def _end_write(self, *, keep: bool) -> Write:
        """Finish the write in flight. `keep` requeues its images, because it may not have committed."""
        write, self._write = self._write, None
        assert write is not None and self.phase is Phase.WRITING
        self.phase = Phase.OPEN
        older, self._in_flight = self._in_flight, PendingImages()
        if keep:
            self._dirty.merge_older(older)
            self._deferred_until = 0.0
        return write

    def _check_row(self, row: GroupRow | None, now: float) -> None:
        """Compare the group's row with this archiver; only a newer view or era means that it is deposed."""
        if row is None:
            self.failed("the group's row is missing from partition_groups", now)
            return
        if row.era < self.era:
            reason = f"PostgreSQL has the group in era {row.era}, its log is in era {self.era}"
            self.failed(f"{reason}: the gossip process corrects that within half a minute", now)
            return
        self._recovered()
        if row.era > self.era or row.view > self.view:
            # If `demote` came during this write, no later call would end the state "deposed".
            self._deposed = self.active
            self.active = False
            self.reports.append(Deposed(row.view, row.era))
        elif not row.archived_op and self._whole is not None and self._whole.op < self.head:
            # A new database begins with the present state, not with a checkpoint and a day of rounds.
            self._whole = None
            self._go_back(0)
        elif row.archived_op < self.archived:
            self._go_back(row.archived_op)
        elif row.archived_op > self.archived:
            # A commit whose reply was lost, or the previous primary, has advanced the archive.
            self._advance(row.archived_op)
            if row.archived_op > self.head:
                self.reports.append(Behind(row.archived_op))
            else:
                self.reports.append(Flushed(row.archived_op))
        self._request_state()

    def _recovered(self) -> None:
        self._error = ""
        self._failures = 0

    def _go_back(self, archived_op: int) -> None:
        self.archived = archived_op
        if self._whole is None:  # else the whole group is about to be written anyway
            self._drop_images(WentBack(archived_op))

    def _advance(self, archived_op: int) -> None:
        """Record that everything up to `archived_op` is in PostgreSQL."""
        self.archived = archived_op
        self._dirty.drop_upto(archived_op)
        self._causes.drop_upto(archived_op)
        while self._ended and self._ended[0][1] <= archived_op:
            self._ended.popleft()
        if self._whole is not None and self._whole.op <= archived_op:
            self._whole = None
        if self._missing_through is not None and self._missing_through <= archived_op:
            self._missing_through = self._missing_report = None
        if self.head <= archived_op:
            self._dirty_since = None

    def _limit_causes(self, op: int) -> None:
        """Leave room for the changes during a write of the whole group, or that would have to start over."""
        if self._causes.size + self._in_flight.size > self._limit // 2:
            self._causes.drop_upto(op)

    def _drop_images(self, reason: Overflowed | WentBack) -> None:
        """Drop the buffered images, which overflowed or no longer suffice, and request the whole group."""
        self._dirty = PendingImages()
        self._ended.clear()
        self._whole = None
        self._missing_through = self.head
        if self._missing_report is None or isinstance(reason, WentBack):
            self._missing_report = reason
            self._requested = False
        self._request_state()

    def _request_state(self) -> None:
        """Request the whole group from the worker, once, and only while PostgreSQL can be reached."""
        ready = self.active and self.phase is Phase.OPEN
        if self._missing_report is not None and ready and not self._requested:
            self._requested = True
            self.reports.append(self._missing_report)
