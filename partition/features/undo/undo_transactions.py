"""Executes an undo as one transaction over its objects, with the loans of `partition.features.transactions`.

1. The `UndoTransaction` visits each object, checks its reversal, notes the resulting edits, and stores
   a loan. If an object refuses, all loans are returned without edits.
2. The last loan is the commit point.
3. It visits the objects again in reverse, and ends each loan with a write-back, which nothing can refuse.

It waits for a lent object by the same rule as a `Borrow` (wait-die). That rule does not cover two undos in
one queue, so only one runs at a time: all begin in the first group, which refuses a second one.

An `UndoPart` is one object with its timers. Each of them has a planned `Reversal` if it changes, from which
`_step_for` derives the `Step` that runs on the object. `body` is the ID under which the object is stored,
which differs from its own for an entity away from its home. None has these meanings:

* `reversal.present`: the object or timer does not exist now. With a `target`, the undo brings it back.
* `reversal.target`: the undo deletes it. A timer with both `present` and `target` is cancelled and set again.
* `reversal.volatile`: it does not change by itself. For a timer that does, this is an empty list.
* `part.reversal`: only the object's timers change.
* `part.edits`: the write-back deletes the object. With empty edits, it only ends the loan.
"""

from __future__ import annotations

from typing import Any, Final

from connserver.errors import ClientError
from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.records import replace
from connserver.protocol.routes import pack_route
from connserver.world import Entity
from connserver.world.places import area_ids, split_place
from connserver.world.speed import speed_fields
from partition.features.core import Core
from partition.features.transactions.addresses import Addresses
from partition.features.transactions.lending import Edits, owner_of
from partition.features.transactions.recall import Recall
from partition.features.undo.steps import Expectation, Step
from partition.features.undo.writes import CALLED, check_reversal, migrated, reverse
from partition.features.worlds.layout import place_of
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.handlers.effects import Outcome
from partition.messages.callers import Caller, operator
from partition.messages.operations import (
    Address,
    Loan,
    ReleaseRoom,
    Reversal,
    Undone,
    UndoPart,
    UndoTransaction,
    WriteBack,
)
from partition.objects.schema.kinds import TIMER

PARTS_PER_TURN: Final = 100
"""A larger undo continues in later turns, so that the group keeps serving its other objects."""


class UndoTransactions:
    """Advances the undos that arrive in this group."""

    def __init__(self, core: Core, zones: ZoneRegistry, recall: Recall) -> None:
        self._zones = zones
        self._recall = recall
        self._addresses = Addresses(core)
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._loans = core.loans
        self._objects = core.objects
        self._outbox = core.outbox
        self._outcomes = core.outcomes
        self._payment_stamps = core.payment_stamps
        self._rooms = core.rooms
        self._router = core.router
        self._timers = core.timers
        self._turn = core.turn
        core.router.handle(UndoTransaction, self._advance)

    def begin(self, action: bytes, record: int, reversals: list[Reversal], by: str) -> None:
        """Start the transaction of an undo whose result goes to `record`. `by` is the operator."""
        ticket = self._turn.now, self._dispatcher.random.getrandbits(62)
        if self._recall.covers(ticket):
            ticket = self._recall.renewed(ticket)
        self._router.send(
            record,
            UndoTransaction(
                action=action, record=record, ticket=ticket, parts=_parts(reversals), operator=by
            ),
        )

    def _advance(self, undo: UndoTransaction) -> None:
        if undo.is_committed:
            self._write(undo)
        else:
            self._borrow(undo)

    # --- before the commit point ---

    def _borrow(self, undo: UndoTransaction) -> None:
        """Check and borrow the objects from the index `undo.at` on, for as long as they are in this group."""
        if self._recall.covers(undo.ticket):
            self._refuse(undo, "a recovery has interrupted it")
            return
        end = undo.at + PARTS_PER_TURN
        while undo.at < len(undo.parts):
            if undo.at == end:
                self._continue_later(undo)
                return
            part = undo.parts[undo.at]
            body = part.to.stored_id
            if address := self._elsewhere(part):
                group = self._router.groups.of(address.stored_id)
                if self._router.is_local(address.stored_id) or not self._outbox.is_unreachable(group):
                    self._send(undo, address)
                else:
                    self._refuse(undo, f"group {group} is not responding")
                return
            if body in self._store.lent:
                self._wait(undo, body)
                return
            try:
                edits = self._check(undo, part)
            except ClientError as error:
                self._refuse(undo, error.reason)
                return
            room = self._lend(undo, part)
            undo.parts[undo.at] = replace(part, edits=edits, room=room)
            undo = replace(undo, at=undo.at + 1)
        self._write(replace(undo, at=undo.at - 1, is_committed=True))

    def _elsewhere(self, part: UndoPart) -> Address | None:
        """Return where to look for an object, unless it is here or does not exist."""
        if not self._router.is_local(part.to.stored_id):
            return part.to
        return None if part.to.stored_id in self._store else self._addresses.following(part.to)

    def _send(self, undo: UndoTransaction, address: Address) -> None:
        undo.parts[undo.at] = replace(undo.parts[undo.at], to=address)
        self._router.send(address.stored_id, undo)

    def _continue_later(self, undo: UndoTransaction) -> None:
        self._router.send_after_commit(undo.parts[undo.at].to.stored_id, undo)

    def _wait(self, undo: UndoTransaction, body: int) -> None:
        """Queue the undo for an object that is lent to another transaction."""
        loan = self._loans.loan_of(body)
        if loan is not None:
            is_younger = undo.ticket >= loan.ticket  # wait-die: only the older one may keep its loans
            if is_younger or self._loans.is_stalled(body):
                undo = self._release(undo)
        self._loans.wait(body, undo)

    def _check(self, undo: UndoTransaction, part: UndoPart) -> Edits:
        """Return the edits that reverse an object. Raises ClientError if it or its timers have changed."""
        body = part.to.stored_id
        for timer_reversal in part.timers:
            is_cancelled = timer_reversal.present is not None
            repeats = timer_reversal.volatile is not None  # so its due time keeps changing
            if is_cancelled and not repeats and not self._has_timer(body, timer_reversal):
                raise ClientError("refused", f"the timer {timer_reversal.name} has fired or was changed")
        reversal = part.reversal
        if reversal is None:  # only its timers change
            return {}
        try:
            if part.to.oid in self._loans.withheld:
                raise ClientError("refused", "is being erased")
            checks_payments = body in self._store and reversal.payment_stamp is not None
            if checks_payments and reversal.payment_stamp != self._payment_stamps.of(body):
                raise ClientError("refused", "has received a payment in the meantime")
            step = self._step_for(part, reversal)
            rivals = self._rivals(undo, part, reversal)
            return check_reversal(self._dispatcher, body, reversal, step, rivals)
        except ClientError as error:
            raise ClientError("refused", f"{_title(part, reversal)} {error.reason}") from None

    def _has_timer(self, body: int, reversal: Reversal) -> bool:
        """Whether an object's timer is still the one that the plan cancels."""
        timer = self._timers.find(body, reversal.name)
        fields = reversal.present or {}
        ignored = ("target", "origin")  # both change when the timer's entity enters another zone
        return timer is not None and all(
            getattr(timer, name) == value for name, value in fields.items() if name not in ignored
        )

    def _step_for(self, part: UndoPart, reversal: Reversal) -> Step:
        """Combine an object's planned reversal with the timers that it has gained since the plan."""
        timers = self._timers.of_objects({part.to.stored_id})
        new_timers = {timer.name: timer.arguments for timer in timers if timer.name not in reversal.timers}
        expectation = Expectation(
            reversal.present, reversal.target, reversal.context or {}, reversal.has_timer, new_timers
        )
        target = reversal.target
        if part.is_restored and target is not None:
            kind = self._dispatcher.plugins.kinds.by_name.get(reversal.kind)
            if kind is not None and issubclass(kind.cls, Entity):
                target = respawned(kind.cls, target, self._turn.world_time)
                expectation = expectation._replace(target=target)
        return Step(reversal.present, target, frozenset(reversal.counters), expectation, reversal.volatile)

    def _rivals(self, undo: UndoTransaction, part: UndoPart, reversal: Reversal) -> list[int]:
        """Return the other objects whose unique values the undo frees for this one."""
        kind = self._dispatcher.plugins.kinds.by_name.get(reversal.kind)
        if kind is None or not kind.unique:
            return []
        rivals = []
        for other in undo.parts:
            if other is part or other.reversal is None or other.reversal.kind != reversal.kind:
                continue
            if partition_of(other.to.stored_id) != partition_of(part.to.stored_id):
                continue  # values are unique only within a partition
            changed_fields = other.reversal.present or {}
            if any(name in changed_fields for name in kind.unique):
                rivals.append(other.to.stored_id)
        return rivals

    def _lend(self, undo: UndoTransaction, part: UndoPart) -> str:
        """Store the loan of an object, even if it has yet to be restored. Return its room, if it has one."""
        body = part.to.stored_id
        oid = part.to.oid
        entity = self._zones.read(body) if part.reversal is not None and part.reversal.entity else None
        owner = oid if entity is None else owner_of(entity)
        self._loans.begin(
            body, Loan(oid=oid, owner=owner, ticket=undo.ticket, method=CALLED, target=undo.record, user=0)
        )
        if (room := self._rooms.of_object(body)) is None:
            return ""
        room.transactions += 1  # a room that closed now could not delete its object
        self._rooms.write(room)
        return room.name

    def _release(self, undo: UndoTransaction) -> UndoTransaction:
        """Return all loans without edits."""
        for part in undo.parts[: undo.at]:
            self._router.send(part.to.stored_id, WriteBack(undo.ticket, part.to))
            self._release_room(part)
        return replace(undo, at=0, parts=[replace(part, edits={}, room="") for part in undo.parts])

    def _release_room(self, part: UndoPart) -> None:
        if part.room:
            self._router.send(part.to.oid, ReleaseRoom(part.room))

    def _refuse(self, undo: UndoTransaction, problem: str) -> None:
        self._release(undo)
        self._router.send(undo.record, Undone(undo.record, True, problem))

    # --- after the commit point ---

    def _write(self, undo: UndoTransaction) -> None:
        """Write the objects from the index `undo.at` down, for as long as they are in this group.

        A recovery asks one group after another for committed undos in flight, and could miss one that moves
        meanwhile. It would then release that undo's loans as orphans, so `note_forwarded` counts every hop.
        """
        end = undo.at - PARTS_PER_TURN
        while undo.at >= 0:
            if undo.at == end:
                self._recall.note_forwarded(undo.ticket)
                self._continue_later(undo)
                return
            part = undo.parts[undo.at]
            body = self._loans.bodies.get(part.to.oid)
            if body is None:
                address = self._address_of_loan(part)
                if address is not None:
                    self._recall.note_forwarded(undo.ticket)
                    self._send(undo, address)
                    return
            if body is not None and self._holds_loan(undo, body):
                problem = self._write_part(undo, part, body)
            else:
                problem = "a recovery has lost part of it"
            self._release_room(part)
            undo = replace(undo, at=undo.at - 1, problem=undo.problem or problem)
        self._router.send(undo.record, Undone(undo.record, False, undo.problem))

    def _address_of_loan(self, part: UndoPart) -> Address | None:
        """Return where to look for a loan that this group does not have, or None if it is lost."""
        if not self._router.is_local(part.to.stored_id):
            return part.to
        return self._addresses.following(part.to)  # an entity takes its loan along to other zones

    def _holds_loan(self, undo: UndoTransaction, body: int) -> bool:
        loan = self._loans.loan_of(body)
        return loan is not None and loan.ticket == undo.ticket

    def _write_part(self, undo: UndoTransaction, part: UndoPart, body: int) -> str:
        """Change an object and its timers, and end its loan. Return why it could not be restored, or ""."""
        caller = replace(operator(undo.operator), action=undo.action)
        write_back = WriteBack(ticket=undo.ticket, to=part.to, edits=part.edits, caller=caller, method=CALLED)
        if not part.is_restored:
            is_deleted = part.edits is None  # which cancels all its timers
            if part.timers and not is_deleted:
                self._write_timers(part, body, Outcome(), caller)
            self._router.send_first(body, write_back)
            return ""
        assert part.reversal is not None
        reversal = migrated(self._dispatcher.plugins, part.reversal)  # a reload may have followed the check
        # A write-back cannot create an object. It only ends the loan, and `reverse` then restores the object.
        self._router.send_first(body, write_back)
        still_locked = [body] if body in self._store.lent else []  # for its waiters, which run later
        with self._store.unlocked(still_locked):
            outcome = reverse(self._dispatcher, body, reversal, self._step_for(part, reversal), caller)
        self._write_timers(part, body, outcome, caller)
        if outcome.error is None:
            return ""
        return f"this could not be restored: {_title(part, reversal)} {outcome.error.reason}"

    def _write_timers(self, part: UndoPart, body: int, outcome: Outcome, caller: Caller) -> None:
        """Change an object's timers before `outcome` is applied, which can hand it over with them."""
        # Cancel first: a timer that is set can have the name of one that is cancelled.
        for reversal in part.timers:
            is_cancelled = reversal.present is not None
            if is_cancelled and (timer := self._timers.find(body, reversal.name)) is not None:
                self._timers.remove(timer)
        for reversal in part.timers:
            if reversal.target is not None and body in self._store:  # its restoration may have failed
                oid = self._objects.allocate(partition_of(body)) if reversal.entity else reversal.oid
                self._timers.reverse(oid, None, {**reversal.target, "target": body})
        self._outcomes.apply(outcome, caller)


def _parts(reversals: list[Reversal]) -> list[UndoPart]:
    """Join each object with its timers, and return them in the order of borrowing."""
    parts: dict[int, UndoPart] = {}
    for reversal in reversals:
        to = _address_of(reversal)
        part = parts.get(to.oid) or UndoPart(to)
        if reversal.kind == TIMER:
            parts[to.oid] = replace(part, timers=[*part.timers, reversal])
        else:
            parts[to.oid] = replace(part, reversal=reversal)
    return sorted(parts.values(), key=_borrowing_order)


def _borrowing_order(part: UndoPart) -> tuple[int, int]:
    """Sort by partition, which keeps each group's objects together, and then put restored objects first.

    Writing goes backward, so a deleted object returns only after the others have freed its unique values.
    """
    return partition_of(part.to.stored_id), 0 if part.is_restored else 1


def _address_of(reversal: Reversal) -> Address:
    """Return the object that must be borrowed for a reversal. For a timer, that is its target."""
    if reversal.entity:
        is_at_home = reversal.oid == reversal.entity
        return Address(reversal.entity, 0 if is_at_home else reversal.oid)
    if reversal.kind == TIMER:
        timer = reversal.present or reversal.target or {}
        return Address(timer["target"])
    return Address(reversal.oid)


def _title(part: UndoPart, reversal: Reversal) -> str:
    return f"{reversal.kind} {reversal.name or format_oid(part.to.oid)}"


def respawned(cls: type[Entity], fields: dict[str, Any], world_time: float) -> dict[str, Any]:
    """Return the fields with which a removed entity is created at home, to be handed to its zone.

    Positions have no history, so unless `fields` has one, the entity returns where it was spawned.
    """
    place = place_of(fields["zone"])
    point = (fields["spawn_x"], fields["spawn_y"])
    tiles = cls.DECLARATION.world.maps.get(split_place(place)[0])
    return {
        "place": place,
        "route": pack_route(world_time, 0, point),
        "area_ids": "" if tiles is None else area_ids(tiles, *point),
        **speed_fields(cls),
        **fields,
        "zone": "",
        "epoch": fields["epoch"] + 1,
    }
