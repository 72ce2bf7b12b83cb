"""Has a restore's entries applied one after the other, and keeps players out until the last has ended.

A restore gives every group a `Replay`, and group 0 the ids of the entries in their order. Group 0 asks the
group of each entry to apply it, and waits for its end. The others ask group 0 whether it has finished.

All these messages may be lost, so they are repeated. None is stored, so a backup that is written during a
replay has none that could confuse the next replay.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import ClassVar, Final

from connserver.cluster.messages import Image
from connserver.protocol.ids import FIRST_NAMED_LOCAL, Groups, object_id
from connserver.protocol.records import pack_record
from partition.features.ledger.entries import UNFINISHED_STATES
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.system_objects import StoredRecord
from partition.messages.ledger_operations import ApplyEntry, AskReplay, EntryStatus, ReplayEnded
lazy from partition.features.core import Core
lazy from partition.features.ledger.applying import Applying

REPLAY_LOCAL: Final = 0xE_0000
"""The local ID of the `Replay`, in each group's first partition."""
RESULT_ID: Final = object_id(0, REPLAY_LOCAL + 1)
PAGE_ENTRIES: Final = 256
ASK_INTERVAL_S: Final = 0.1
PATIENCE_ANSWERS: Final = 300
"""How often an entry may be reported as unfinished before the next one starts beside it.

It may wait for a parked call or for another service. Each such entry halves the patience, so that all of them
together keep players out for about a minute.
"""


class Replay(StoredRecord):
    """Exists while a group keeps players out. Only group 0 counts the entries that are `done`."""

    KIND: ClassVar[str] = "cs.replay"

    total: int
    done: int = 0


class ReplayResult(StoredRecord):
    """How many payments the last replay has `delivered` so far, and how many of them `uncompared`."""

    KIND: ClassVar[str] = "cs.replay.result"

    delivered: int = 0
    uncompared: int = 0


class ReplayPage(StoredRecord):
    """The ids of PAGE_ENTRIES entries."""

    KIND: ClassVar[str] = "cs.replay.page"

    entries: Sequence[int]


REPLAY_KINDS: Final = (Replay.KIND, ReplayResult.KIND, ReplayPage.KIND)


def _page_id(position: int) -> int:
    return object_id(0, FIRST_NAMED_LOCAL + position // PAGE_ENTRIES)


def replay_images(entries: Sequence[int], groups: Groups) -> Iterator[Image]:
    """Yield the objects that make a starting cluster apply these entries."""
    if not entries:
        return
    for first in groups.firsts:
        yield Image(object_id(first, REPLAY_LOCAL), Replay.KIND, 1, pack_record(Replay(len(entries))))
    for start in range(0, len(entries), PAGE_ENTRIES):
        page = ReplayPage(entries[start : start + PAGE_ENTRIES])
        yield Image(_page_id(start), ReplayPage.KIND, 1, pack_record(page))


class Replayer:
    """A group's part in a replay. `progress` is None if there is none."""

    def __init__(self, core: Core, applying: Applying) -> None:
        self.progress: Replay | None = None
        self._core = core
        self._ledger = core.ledger
        self._router = core.router
        self._applying = applying
        self._oid = object_id(core.first_partition, REPLAY_LOCAL)
        self._due = inf
        """During a replay, when to send the next question. 0 means immediately."""
        self._retry_due = 0.0
        """Outside a replay, when to try the pending entries again."""
        self._asked = 0
        """The unfinished entry of this group for whose end group 0 waits, or 0."""
        self._unfinished_answers = 0
        """In group 0, how often the current entry has been reported as unfinished."""
        self._patience = PATIENCE_ANSWERS
        core.ledger.ended.connect(self._on_entry_ended)
        core.router.handle(ApplyEntry, self._on_apply)
        core.router.handle(EntryStatus, self._on_status)
        core.router.handle(AskReplay, self._on_asked)
        core.router.handle(ReplayEnded, lambda ended: self._end())

    @property
    def result(self) -> ReplayResult:
        """The counts of the last replay, which only group 0 has."""
        return self._core.objects.get(RESULT_ID, ReplayResult) or ReplayResult()

    def load(self) -> None:
        """Begin or continue a replay."""
        self.progress = self._core.objects.get(self._oid, Replay)
        if self.progress is not None:
            self._ledger.is_replaying = True
            self._due = 0.0

    def next_due(self) -> float:
        """Return when to ask again or, outside a replay, when to try the pending entries."""
        if self.progress is None and self._ledger.pending:
            return self._retry_due
        return self._due

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Ask for the next entries, or whether the replay has ended."""
        now = self._core.turn.now
        if self.progress is None and self.next_due() <= now:
            self._retry_due = now + ASK_INTERVAL_S
            self._applying.start_pending(guard, has_time_left)
        while self._due <= now and has_time_left():
            self._due = now + ASK_INTERVAL_S
            if self._core.number != 0:
                self._router.send_volatile(0, AskReplay(self._oid))
            elif entry := self._current():
                self._router.send_volatile(entry, ApplyEntry(entry))
            else:
                self._end()

    def _end(self) -> None:
        if self.progress is None:
            return
        objects = self._core.objects
        objects.delete(self._oid, Replay.KIND)
        for page in self._core.store.ids_in(ReplayPage.KIND, 0):
            objects.delete(page, ReplayPage.KIND)
        self.progress = None
        self._ledger.is_replaying = False
        self._due = inf

    # --- in group 0 ---

    def _current(self) -> int:
        """Return the id of the entry whose turn it is, or 0."""
        progress = self.progress
        if progress is None or progress.done == progress.total:
            return 0
        page = self._core.objects.get(_page_id(progress.done), ReplayPage)
        return page.entries[progress.done % PAGE_ENTRIES] if page else 0

    def _on_status(self, status: EntryStatus) -> None:
        if self.progress is None or status.entry != self._current():
            return
        if not status.has_ended:
            self._unfinished_answers += 1
            if self._unfinished_answers <= self._patience:
                return
            self._patience //= 2
        self._unfinished_answers = 0
        if status.is_delivered:
            result = self.result
            counted = ReplayResult(result.delivered + 1, result.uncompared + status.is_uncompared)
            self._core.objects.put(RESULT_ID, counted)
        self.progress = Replay(self.progress.total, self.progress.done + 1)
        self._core.objects.put(self._oid, self.progress)
        self._due = 0.0

    def _on_asked(self, question: AskReplay) -> None:
        if self.progress is None:
            self._router.send_volatile(question.sender, ReplayEnded())

    # --- in the group of an entry ---

    def _on_apply(self, order: ApplyEntry) -> None:
        if not self._router.is_local(order.entry):  # a split has moved it
            return
        # If the entry ends within `start`, `_on_entry_ended` must not report it too.
        self._asked = 0
        self._applying.start(order.entry, self._core.ticks.crash_guard)
        status = self._status_of(order.entry)
        if not status.has_ended:
            self._asked = order.entry
        self._router.send_volatile(0, status)

    def _on_entry_ended(self, oid: int) -> None:
        if oid == self._asked:
            self._asked = 0
            self._router.send_volatile(0, self._status_of(oid))

    def _status_of(self, oid: int) -> EntryStatus:
        entry = self._ledger.get(oid)
        if entry is None:
            return EntryStatus(oid, has_ended=True)
        return EntryStatus(
            oid,
            has_ended=entry.shown_state not in UNFINISHED_STATES,
            is_delivered=entry.is_payment and entry.shown_state == "applied",
            is_uncompared=entry.is_uncompared,
        )
