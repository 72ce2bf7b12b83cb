"""Stores in a payment's entry what its steps have delivered, what a replay still owes, and any undo."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from connserver.errors import WireError
from connserver.protocol.records import Record, field, pack_record, record_reader, replace
from partition.features.ledger.blanking import blanked, without_players
from partition.features.ledger.entries import EXPIRING, IN_EFFECT_STATES, OPEN, Entry, Slot
from partition.features.ledger.ledger import Ledger
from partition.kernel.call_routing import CallRouter
from partition.kernel.executor import NOT_RUN
from partition.kernel.handlers.causes import is_payment
from partition.kernel.handlers.payments import FIRST_STEP, PaymentDiffers
from partition.kernel.outcomes import Outcomes
from partition.messages.callers import Caller
from partition.messages.ledger_operations import NoteFailure, NoteStep, NoteUndo
from partition.messages.operations import Refusal
from partition.messages.payments import OwedStep, Step
from partition.messages.pending_requests import PendingRequest

MAX_STEPS_BYTES: Final = 32_768
"""Further steps are not recorded, because each step rewrites the entry."""
MAX_ACTIONS: Final = 8


class _Run(Record):
    """The fields of an `Entry` that an undo searches. They decode much faster than all of it."""

    at: float = field(name="a")
    actions: tuple[bytes, ...] = field(name="A", default=())


_read_run: Final = record_reader(_Run)


class StepNotes:
    """Sends the notes of a group's steps, and receives those for its entries."""

    def __init__(self, ledger: Ledger, outcomes: Outcomes, router: CallRouter) -> None:
        self._ledger = ledger
        self._router = router
        self._store = outcomes.dispatcher.store
        outcomes.handle(NoteStep, self._send_step)
        outcomes.executor.payment_parked.connect(self._on_parked)
        outcomes.executor.retries.payment_abandoned.connect(self._on_abandoned)
        outcomes.executor.payment_differs.connect(self._on_difference)
        router.handle(NoteStep, self._on_step)
        router.handle(NoteFailure, self._on_failure)
        router.handle(NoteUndo, self._on_undo)

    def _send_step(self, note: NoteStep, caller: Caller, request: PendingRequest | None) -> None:
        self._router.send(note.slot[0], replace(note, action=caller.action))

    def _on_parked(self, step: OwedStep) -> None:
        self._ledger.waived.discard(step.slot)
        self._router.send(step.slot[0], NoteFailure(step, "parked"))

    def _on_abandoned(self, step: OwedStep) -> None:
        self._router.send(step.slot[0], NoteFailure(step, "abandoned"))

    def _on_difference(self, error: PaymentDiffers) -> None:
        """List a record whose callback has not awaited the step that records it again, as for a refund."""
        if error.payment.stage != "recorded" or error.payment.path != FIRST_STEP:
            return
        oid, entry = self._ledger.find(Slot(*error.payment.slot))
        if entry is not None and entry.state in IN_EFFECT_STATES:
            owed = tuple(step.path for step in entry.steps or ())
            self._ledger.fail(oid, replace(entry, owed=owed), Refusal.of(error) or NOT_RUN)

    def _on_step(self, note: NoteStep) -> None:
        oid, entry = self._ledger.find(Slot(*note.slot))
        if entry is None or entry.steps is None:
            return
        noted = without_players(_with_step(entry, note), {*note.erased, *entry.erased_users})
        has_only_erased_players = bool(note.erased) and not (noted.is_about_user or noted.players)
        if noted.is_anonymous or has_only_erased_players:  # the erasure has passed this entry already
            noted = blanked(noted)
        self._ledger.put(oid, noted)

    def _on_failure(self, note: NoteFailure) -> None:
        oid, entry = self._ledger.find(Slot(*note.step.slot))
        if entry is None:
            return
        parked = tuple(path for path in entry.parked if path != note.step.path)
        if note.outcome == "parked":
            entry = replace(entry, parked=(*parked, note.step.path))
        else:
            entry = replace(entry, parked=parked, remainder="dismissed")
        self._ledger.put(oid, entry)

    def _on_undo(self, note: NoteUndo) -> None:
        changed = note.undone | note.reinstated
        # An entry of release 0.9.0 has no actions. A payment's ID begins with its time in milliseconds.
        by_time = {int.from_bytes(action[:6]): action for action in changed if is_payment(action)}
        for image in (*self._store.images(OPEN), *self._store.images(EXPIRING)):
            try:
                run = _read_run(image.data or b"")
            except WireError:
                continue
            actions = run.actions or (by_time.get(int(run.at * 1000), b""),)
            entry = None if changed.isdisjoint(actions) else self._ledger.get(image.oid)
            if entry is not None and entry.is_payment and entry.state == "applied":
                entry = replace(entry, is_undone=not note.undone.isdisjoint(actions))
                # If a backup had this note in flight, the restore has taken its undo for a lost one.
                self._ledger.put(
                    image.oid, replace(entry, contradicts_undo=False, decided_at=self._ledger.now)
                )


def with_actions(entry: Entry, actions: Iterable[bytes]) -> Entry:
    """Return an entry that an undo of any of these actions finds too."""
    distinct = dict.fromkeys(filter(None, (*entry.actions, *actions)))
    return replace(entry, actions=tuple(distinct)[-MAX_ACTIONS:])


def _with_step(entry: Entry, note: NoteStep) -> Entry:
    entry = with_actions(entry, [note.action])
    assert entry.steps is not None
    steps = entry.steps
    owed = tuple(path for path in entry.owed if path != note.path)
    if note.is_waived:
        dropped = tuple(step for step in steps if step.path.startswith(note.path))
        entry = replace(entry, waived=entry.waived or dropped)
        steps = tuple(step for step in steps if not step.path.startswith(note.path))
        owed = tuple(path for path in owed if not path.startswith(note.path))
    # A replay that finds the goods in place changes less than the first run, whose record therefore stays.
    is_on_record = entry.is_repeated and any(step.path == note.path for step in steps)
    if note.deliveries and not is_on_record:
        others = (step for step in steps if step.path != note.path)
        steps = (*others, Step(note.path, note.deliveries))
    if not entry.is_webhook and note.path == FIRST_STEP:
        entry = replace(entry, is_repeated=False)  # a further `ctx.record` with its key is not the replay
    parked = tuple(path for path in entry.parked if path != note.path)
    return within_limit(replace(entry, steps=steps, owed=owed, parked=parked))


def within_limit(entry: Entry) -> Entry:
    """Return an entry without its newest step if the record is too large."""
    if entry.steps and len(pack_record(entry.steps)) > MAX_STEPS_BYTES:
        return replace(entry, steps=entry.steps[:-1], is_truncated=True)
    return entry
