"""Executes an `Undo`, the form of an undo that uses no loans.

No command begins one, but stored data can contain an unfinished one, which must complete. It first takes from
all objects and then gives to them. It travels as an outbox message, so a crash only delays it, and that
message holds whatever has been taken but not yet given.
"""

from __future__ import annotations

from typing import Any

from msgpack import unpackb

from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.model import Message
from connserver.protocol.packing import reusable_packer
from connserver.protocol.records import replace
from connserver.world import Entity
from partition.features.core import Core
from partition.features.transactions.addresses import Addresses
from partition.features.undo.steps import Expectation, Step
from partition.features.undo.undo_transactions import respawned
from partition.features.undo.writes import reverse
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.handlers.effects import Outcome
from partition.messages.callers import operator
from partition.messages.operations import Address, Reversal, Undo, Undone
from partition.objects.schema.kinds import TIMER

TAKE, GIVE, RETURN = range(3)
"""The phases of an `Undo`."""

_pack = reusable_packer()


class TwoPhaseUndos:
    """Executes the steps of any `Undo` on this group's objects."""

    def __init__(self, core: Core, zones: ZoneRegistry) -> None:
        self._zones = zones
        self._turn = core.turn
        self._addresses = Addresses(core)
        self._timers = core.timers
        self._objects = core.objects
        self._router = core.router
        self._outcomes = core.outcomes
        self._store = core.dispatcher.store
        core.router.handle(Undo, self._on_undo)

    def _on_undo(self, undo: Undo) -> None:
        """Execute the steps on local objects, and forward the rest."""
        while 0 <= undo.at < len(undo.reversals):
            step = undo.reversals[undo.at]
            if not self._router.is_local(step.oid):
                self._router.send(step.oid, undo)
                return
            if self._outcomes.executor.wait_if_lent(step.oid, undo):
                return
            if step.entity and step.oid not in self._store:
                is_forwarded = self._follow_entity(undo, step)
                if is_forwarded:
                    return
            removes_entity = step.entity and step.kind != TIMER and step.target is None
            if undo.phase == TAKE and removes_entity:
                # If a later step is refused, the entity must return where and as it is now.
                undo = _with_step(undo, replace(step, present=self._all_fields(step)))
            problem = self._reverse(undo, step)
            undo = self._next(undo, problem)
        self._router.send(undo.record, Undone(undo.record, undo.phase == RETURN, undo.problem))

    def _all_fields(self, step: Reversal) -> dict[str, Any]:
        """Return the stored and transient fields of an entity."""
        state = self._store.transients_of(step.oid) if self._zones.read(step.oid) else None
        transients = unpackb(_pack(state[1]), strict_map_key=False) if state else {}
        return {**(self._objects.read(step.oid, step.kind) or {}), **transients}

    def _follow_entity(self, undo: Undo, step: Reversal) -> bool:
        """Send an undo after an entity that is not here. False if it was removed."""
        body = 0 if step.oid == step.entity else step.oid
        address = self._addresses.following(Address(step.entity, body, step.epoch))
        if address is not None:
            moved = replace(step, oid=address.stored_id, epoch=address.epoch)
            self._router.send(moved.oid, _with_step(undo, moved))
        return address is not None

    @staticmethod
    def _next(undo: Undo, problem: str) -> Undo:
        """Advance by one step. TAKE goes forward through the objects, and the other phases go back."""
        if undo.phase == TAKE:
            if problem:
                return replace(undo, phase=RETURN, at=undo.at - 1, problem=problem)
            if undo.at + 1 < len(undo.reversals):
                return replace(undo, at=undo.at + 1)
            return replace(undo, phase=GIVE)
        # It is too late to refuse, so problems are only collected for the operator.
        if problem:
            problem = f"this could not be restored: {problem}"
        return replace(undo, at=undo.at - 1, problem="; ".join(filter(None, (undo.problem, problem))))

    def _reverse(self, undo: Undo, step: Reversal) -> str:
        """Execute one step. Return the reason why it is impossible, or "" on success."""
        after, before = {
            TAKE: (step.present, step.common),
            GIVE: (step.common, step.target),
            RETURN: (step.common, step.present),
        }[undo.phase]
        expectation = None
        if undo.phase == TAKE and step.context is not None:
            timers = self._timers.of_objects({step.oid})
            new_timers = {timer.name: timer.arguments for timer in timers if timer.name not in step.timers}
            expectation = Expectation(step.present, step.target, step.context, step.has_timer, new_timers)
        if after == before and expectation is None:
            return ""
        caller = replace(operator(undo.operator), action=undo.action, depth=undo.phase)
        if step.kind == TIMER:
            problem = self._reverse_timer(step, after, before)
            self._outcomes.apply(Outcome(), caller)
            return f"the timer {step.name} {problem}" if problem else ""
        kind = self._outcomes.plugins.kinds.by_name.get(step.kind)
        if kind is not None and issubclass(kind.cls, Entity):
            if not step.entity:
                return f"{step.kind} {format_oid(step.oid)} is an entity, which needs a newer `cs-cluster`"
            if after is None and before is not None:
                before = respawned(kind.cls, before, self._turn.world_time)
        # The planner of such an undo has chosen what to merge, and after TAKE it is too late to refuse.
        counters = step.counters if undo.phase == TAKE else after or ()
        change = Step(after, before, frozenset(counters), expectation)
        outcome = reverse(self._outcomes.dispatcher, step.oid, step, change, caller)
        outcome.keeps_timers = True  # they have steps of their own, and the undo may yet be taken back
        self._outcomes.apply(outcome, caller)
        if outcome.error is None:
            return ""
        return f"{step.kind} {step.name or format_oid(step.oid)} {outcome.error.reason}"

    def _reverse_timer(self, step: Reversal, after: Message | None, before: Message | None) -> str:
        if not step.entity:
            return self._timers.reverse(step.oid, after, before)
        if step.oid not in self._store:
            return "has lost its entity"
        ids = {timer.name: timer.oid for timer in self._timers.of_objects({step.oid})}
        # The entity may have another body than when the undo was planned.
        if after:
            after = {**after, "target": step.oid}
        if before:
            before = {**before, "target": step.oid}
        oid = ids.get(step.name) or self._objects.allocate(partition_of(step.oid))
        return self._timers.reverse(oid, after, before)


def _with_step(undo: Undo, step: Reversal) -> Undo:
    return replace(undo, reversals=[*undo.reversals[: undo.at], step, *undo.reversals[undo.at + 1 :]])
