"""Finds, stores and expires a group's entries. The failed ones are listed as parked work."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from math import inf, nextafter
from typing import ClassVar, Final

from connserver.cluster.admin_api.objects import ParkedCall
from connserver.protocol.ids import partition_of
from connserver.protocol.records import pack_record, replace
from connserver.telemetry.lines import scrub
from partition.features.ledger.contents import checksum_of, fingerprint_of
from partition.features.ledger.entries import (
    DETAILS_RETENTION_S,
    EXPIRING,
    KINDS,
    OPEN,
    RELEASED,
    UNFINISHED_STATES,
    Entry,
    Slot,
    entries_in,
    entry_ids,
)
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.executor import MAX_REASON_CHARS, NOT_RUN, Executor
from partition.kernel.signals import Signal
from partition.kernel.stops import Stops
from partition.kernel.system_objects import SystemObjects
from partition.kernel.waiting.shown_arguments import format_arguments
from partition.kernel.waiting.work import Failure, Work
from partition.messages.ledger_operations import PlaceEntry
from partition.messages.operations import Refusal

SCAN_PAGE: Final = 512
SCAN_PAUSE_S: Final = 1.0
SCAN_INTERVAL_S: Final = 86_400.0
FIRST_SCAN_S: Final = 3_600.0
OVERDUE_S: Final = 25.0
"""When to list an entry whose replay still owes steps. That precedes the end of a replay's patience."""
LASTING_RESPONSE_BYTES: Final = 256
"""A response up to this size is kept with its key, because some providers expect a certain text."""


class Ledger:
    """The entries of a group. `pending` has the ids of those that wait to be applied, in order."""

    def __init__(self, objects: SystemObjects, executor: Executor, router: CallRouter, stops: Stops) -> None:
        self.pending: dict[int, None] = {}
        self.is_replaying = False
        """Whether a restore's entries are still being applied, here or in another group."""
        self.retried: Signal[[int, CrashGuard]] = Signal()
        """An operator wants this pending entry applied now."""
        self.ended: Signal[[int]] = Signal()
        """This entry is neither pending nor running."""
        self.placed_again: Signal[[Slot, Entry]] = Signal()
        """This request has arrived from another key or group, and its slot already has an entry."""
        self.waived: set[tuple[int, int]] = set()
        """The slots of the payments whose next step an operator has accepted, even if it differs."""
        self._overdue_at: dict[int, float] = {}
        """When to list each entry that awaits steps."""
        self._objects = objects
        self._dispatcher = executor.dispatcher
        self._store = executor.dispatcher.store
        self._retries = executor.retries
        self._router = router
        self._stops = stops
        self._last_time = 0.0
        self._latest_times: dict[int, float] = {}
        """The time of the latest entry in each partition that has got one from this primary."""
        self._last_scanned_id = 0
        self._due = inf

    @property
    def now(self) -> float:
        """The group's time, in Unix seconds."""
        return self._objects.turn.now

    def load(self) -> None:
        """Index the open entries."""
        for oid, entry in sorted(entries_in(self._store.images(OPEN)), key=lambda pair: pair[1].at):
            self._index(oid, entry)
        if self._store.count(EXPIRING):
            self._due = self.now + FIRST_SCAN_S

    def next_time(self, oid: int, former: Entry | None = None) -> float:
        """Return the time for a new entry in the partition of `oid`.

        Times ascend even within a turn. The clock of a former primary may have been ahead, so the entry also
        follows those of its partition, which has all others about its object.
        """
        time = self._last_time = max(self.now, nextafter(self._last_time, inf))
        if former is not None:
            time = max(time, nextafter(former.at, inf))
        if self._router.is_local(oid):
            partition = partition_of(oid)
            latest = self._latest_times.get(partition) or self._find_latest_time(partition)
            time = self._latest_times[partition] = max(time, nextafter(latest, inf))
        return time

    def _find_latest_time(self, partition: int) -> float:
        return max((entry.at for _, entry in self._entries_in(partition, [OPEN, EXPIRING])), default=0.0)

    def get(self, oid: int) -> Entry | None:
        """Return the entry with this id."""
        return next((entry for _, entry in entries_in([self._store.image(oid)])), None)

    def find(self, slot: Slot) -> tuple[int, Entry | None]:
        """Return the entry of a slot and its id, or else None and a free id."""
        for oid, entry in entries_in(map(self._store.image, entry_ids(slot))):
            if entry.key == slot.key:
                return oid, entry
        for oid in entry_ids(slot):
            if oid not in self._store:
                return oid, None
        # Filling a slot takes eight deliberate hash collisions, which must not overwrite anything.
        return self._objects.allocate(partition_of(slot.first)), None

    def entries_of(self, target: int, kinds: Iterable[str] = KINDS) -> list[tuple[int, Entry]]:
        """Return the entries that concern an object, with their ids."""
        entries = self._entries_in(partition_of(target), kinds)
        return [(oid, entry) for oid, entry in entries if entry.target == target]

    def _entries_in(self, partition: int, kinds: Iterable[str]) -> Iterator[tuple[int, Entry]]:
        oids = (oid for kind in kinds for oid in self._store.ids_in(kind, partition))
        return entries_in(map(self._store.image, oids))

    def open_entries_of(self, target: int) -> list[Entry]:
        """Return the entries about an object that have yet to be applied."""
        if not self._store.count(OPEN):
            return []
        return [entry for _, entry in self.entries_of(target, [OPEN])]

    def put(self, oid: int, entry: Entry) -> None:
        """Create or replace an entry."""
        self._objects.place(entry.image(oid))
        self._index(oid, entry)
        if entry.expires:
            self._due = min(self._due, self.now + SCAN_INTERVAL_S)

    def delete(self, oid: int) -> None:
        """Delete an entry, if it exists."""
        if (image := self._store.image(oid)) is not None:
            self._objects.delete(oid, image.kind)
            self._index(oid, None)

    def succeed(self, oid: int, entry: Entry) -> None:
        """Store that an entry has taken effect."""
        entry = replace(entry, state="applied", error=None, is_unproven=False, has_begun=False)
        if entry.is_payment:
            entry = replace(entry, expires=self.now + DETAILS_RETENTION_S)
        if entry.is_undone and not entry.contradicts_undo:  # an operator or the game has delivered it again
            entry = replace(entry, is_undone=False, decided_at=self.now)
        self.put(oid, entry)

    def fail(self, oid: int, entry: Entry, error: Refusal) -> None:
        """List an entry for the operator."""
        self.put(oid, failed(entry, error))

    def move(self, oid: int, entry: Entry, slot: Slot, successor: Entry, **options: bool) -> None:
        """Have a payment applied under another key, unless that has happened. Its own key stays used.

        The `options` are those of `PlaceEntry`.
        """
        self.put(oid, replace(entry, state="moved", error=None, successor=slot.key))
        successor = replace(
            successor,
            state="pending",
            error=None,
            has_begun=False,
            variants=(),
            predecessors=(entry.key, *entry.predecessors),
            predecessor_ids=(oid, *entry.predecessor_ids),
        )
        self.place(slot, successor, **options)

    def place(self, slot: Slot, entry: Entry, **options: bool) -> None:
        """Add an entry in any group; see `Recording`. The `options` are those of `PlaceEntry`."""
        packed = pack_record(replace(entry, key=slot.key))
        self._router.send(slot.first, PlaceEntry(slot.first, packed, **options))

    def set_waiver(self, oid: int, *, is_waived: bool) -> None:
        """Say whether the retry of parked work may differ from its first run, if it belongs to a payment."""
        step = self._retries.find_parked(oid).failure.payment
        if step is not None:
            slot = step.slot
        elif (entry := self.get(oid)) is not None:
            slot = entry.slot(oid)
        else:
            return
        if is_waived:
            self.waived.add(slot)
        else:
            self.waived.discard(slot)

    def _index(self, oid: int, entry: Entry | None) -> None:
        """Update `pending` and the list of parked work for an entry, which is None if it was deleted."""
        self._retries.forget(oid)
        self.pending.pop(oid, None)
        if entry is not None and entry.awaits_steps:
            self._overdue_at.setdefault(oid, self.now + OVERDUE_S)
        else:
            self._overdue_at.pop(oid, None)
        if entry is None:
            self.ended.emit(oid)
            return
        if entry.at > self._latest_times.get(partition_of(oid), inf):  # another group has dated it
            self._latest_times[partition_of(oid)] = entry.at
        if entry.state == "pending":
            self.pending[oid] = None
        if entry.shown_state not in UNFINISHED_STATES:
            self.ended.emit(oid)
        if entry.is_listed:
            self.waived.discard(entry.slot(oid))
            # Without a user and a target, neither an erasure nor a deletion takes it off the list.
            failure = Failure(
                method=entry.source, target=0, user=0, name="", error=NOT_RUN, count=1, is_parked=True
            )
            self._retries.add(_FailedEntry(oid, self), failure, 0.0 if entry.error == RELEASED else inf)

    def describe_parked(self, oid: int, entry: Entry, row: ParkedCall) -> ParkedCall:
        """Complete a failed entry's row in the list of parked work."""
        shown = entry.describe(oid)
        details = entry.details()
        arguments = format_arguments(self._dispatcher.plugins, details.method, details.arguments)
        reason = shown.problem
        if shown.delivered and (entry.is_repeated or entry.owed or entry.contradicts_undo):
            reason += f". Its first run delivered {shown.delivered}"
        if entry.keeps_player_out:
            reason += ". The player cannot log in until this is applied or removed"
        return replace(
            row,
            waiting=self._count_waiting(entry),
            needs_decision=entry.needs_decision,
            arrived_at=entry.at,
            kind=entry.type,
            method=details.method or entry.source,
            object=shown.object,
            object_name=shown.object_name,
            user=shown.user,
            reason=reason,
            incident=(entry.error and entry.error.incident) or "",
            arguments=f"key={shown.reference!r}, {arguments}".removesuffix(", "),
        )

    def _count_waiting(self, entry: Entry) -> int:
        if entry.is_waiting or entry.needs_decision or not entry.is_webhook:
            return 0
        later = (each for each in self.open_entries_of(entry.target) if each.at > entry.at)
        return sum(each.is_waiting and each.source == entry.source for each in later)

    # --- timed work ---

    def next_due(self) -> float:
        """Return when to examine the next page of expiring entries, or to list an overdue one."""
        return min(self._due, next(iter(self._overdue_at.values()), inf))

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """List the overdue entries, and expire a page of entries."""
        now = self.now
        for oid in [oid for oid, due in self._overdue_at.items() if due <= now]:
            if (overdue := self.get(oid)) is not None:
                self.put(oid, replace(overdue, remainder="overdue"))
        if now < self._due:
            return
        images = self._store.page(EXPIRING, self._last_scanned_id, SCAN_PAGE)
        for oid, entry in entries_in(images):
            # A clock that is set years ahead counts as a stop, and must not expire what a restore needs.
            if max(entry.at, entry.expires + self._stops.seconds_since(entry.at)) > now:
                continue
            if entry.is_payment:
                self.put(oid, _without_details(entry))
            else:
                self.delete(oid)
        if len(images) == SCAN_PAGE:
            self._last_scanned_id = images[-1].oid
            self._due = now + SCAN_PAUSE_S
        else:
            self._last_scanned_id = 0
            self._due = now + SCAN_INTERVAL_S if self._store.count(EXPIRING) else inf


def failed(entry: Entry, error: Refusal) -> Entry:
    """Return an entry as failed, for a reason that may quote a request."""
    error = replace(error, reason=scrub(error.reason)[:MAX_REASON_CHARS], retry_after_ms=None)
    return replace(entry, state="failed", error=error)


def _without_details(payment: Entry) -> Entry:
    if payment.is_anonymous:
        payment = replace(payment, target=0)
    if len(payment.response) > LASTING_RESPONSE_BYTES:
        payment = replace(payment, response=b"")
    payment = replace(without_request(payment), error=None, expires=0.0, actions=())
    payment = replace(payment, steps=None, is_truncated=False, waived=(), seed=0, erased_users=())
    return replace(payment, is_repeated=False, owed=(), remainder="awaited")


def without_request(payment: Entry) -> Entry:
    """Return a payment without the means to repeat it. A webhook can still be told from its duplicates."""
    return replace(payment, packed=b"", fingerprint=fingerprint_of(payment), checksum=checksum_of(payment))


class _FailedEntry(Work):
    """`key` is the entry's id."""

    KIND: ClassVar[str] = "payment"
    ledger: Ledger

    def _read(self) -> Entry:
        entry = self.ledger.get(self.key)
        assert entry is not None
        return entry

    def needs_operator(self, failure: Failure) -> bool:
        """A provider or an operator may have refunded a payment, so no deployment retries it."""
        entry = self._read()
        if entry.error == RELEASED:
            return False
        return entry.is_payment or (entry.error is not None and entry.error.error == "quarantined")

    def resume(self, guard: CrashGuard, failures: int = 0) -> None:
        entry = self._read()
        if entry.state == "applied":  # running it again would repeat steps that have taken effect
            self.ledger.put(self.key, entry)
            return
        self.ledger.put(self.key, replace(entry, state="pending"))
        self.ledger.retried.emit(self.key, guard)

    def abandon(self, error: Refusal) -> None:
        entry = replace(self._read(), remainder="dismissed", contradicts_undo=False)
        self.ledger.put(self.key, entry if entry.state == "applied" else replace(entry, state="dismissed"))

    def describe(self, row: ParkedCall) -> ParkedCall:
        return self.ledger.describe_parked(self.key, self._read(), row)
