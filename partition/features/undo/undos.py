"""Starts operators' undos exactly once, and records their results. `undo_transactions` executes them."""

from __future__ import annotations

from itertools import islice
from typing import ClassVar, Final

from connserver.cluster.admin_api.objects import (
    BeginUndo,
    UndoPage,
    UndoState,
)
from connserver.cluster.feature_levels import FeatureLevel
from connserver.cluster.states import UndoStateName
from connserver.protocol.ids import format_oid, object_id
from connserver.protocol.records import convert, replace
from partition.features.core import Core
from partition.features.transactions.recall import Recall
from partition.features.undo.steps import undone_actions
from partition.features.undo.two_phase_undos import TwoPhaseUndos
from partition.features.undo.undo_transactions import UndoTransactions
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.handlers.causes import is_payment
from partition.kernel.system_objects import StoredRecord
from partition.messages.ledger_operations import NoteUndo
from partition.messages.operations import Reversal, Undone

PAGE: Final = 8
"""The number of undos in one admin response."""
UPGRADING: Final = "the ledger cannot record the undo of a payment before `cs-cluster upgrade --finish`"


class UndoRecord(StoredRecord):
    """An undo and the actions that it reverts. `state` is "running", "done" or "refused".

    The record is retained until `until` (Unix seconds), when these actions leave the history.
    """

    KIND: ClassVar[str] = "cs.undo"

    action: bytes
    until: float
    actions: list[bytes]
    state: UndoStateName
    problem: str = ""


class Undos:
    """Tracks the undos that started in this group."""

    def __init__(self, core: Core, zones: ZoneRegistry, recall: Recall) -> None:
        self._transactions = UndoTransactions(core, zones, recall)
        self._two_phase_undos = TwoPhaseUndos(core, zones)
        self._first_partition = core.first_partition
        self._objects = core.objects
        self._outcomes = core.outcomes
        self._router = core.router
        core.router.handle(Undone, self._on_undone)

    def begin(self, request: BeginUndo) -> None:
        """Start an undo. Idempotent."""
        is_busy = False
        for oid, record in list(self._objects.all(UndoRecord)):
            if record.action == request.action:
                return  # the command has repeated its request
            if record.until < self._outcomes.now:
                self._objects.delete(oid, UndoRecord.KIND)
            elif record.state == "running":
                is_busy = True
        reversals = convert(request.reversals, list[Reversal], from_attributes=True)
        record_oid = self._objects.allocate(self._first_partition)
        self._objects.put(record_oid, UndoRecord(request.action, request.until, request.actions, "running"))
        if self._undone_actions().intersection(request.actions):
            self._on_undone(Undone(record_oid, True, "another undo has reversed the same actions"))
        elif is_busy:
            self._on_undone(Undone(record_oid, True, "another undo was running"))
        elif not self._can_tell_ledger and any(map(is_payment, request.actions)):
            self._on_undone(Undone(record_oid, True, UPGRADING))
        else:
            self._transactions.begin(request.action, record_oid, reversals, request.operator)

    def describe(self, after: int) -> UndoPage:
        """Return a page of the undos that began in this group, with ids above `after`."""
        following = ((oid, undo) for oid, undo in self._objects.all(UndoRecord) if oid > after)
        undos = list(islice(following, PAGE + 1))
        rows = [
            UndoState(action=undo.action, actions=undo.actions, state=undo.state, problem=undo.problem)
            for _, undo in undos[:PAGE]
        ]
        return UndoPage(rows, next=format_oid(undos[PAGE - 1][0]) if len(undos) > PAGE else "")

    def _on_undone(self, result: Undone) -> None:
        record = self._objects.get(result.record, UndoRecord)
        if record is None:
            return
        before = self._undone_actions()
        state: UndoStateName = "refused" if result.is_refused else "done"
        self._objects.put(result.record, replace(record, state=state, problem=result.problem))
        after = self._undone_actions()
        if after != before and self._can_tell_ledger:
            for partition in self._router.groups.firsts:
                first = object_id(partition, 0)
                self._router.send(first, NoteUndo(first, after - before, before - after))

    @property
    def _can_tell_ledger(self) -> bool:
        return self._outcomes.dispatcher.level >= FeatureLevel.SAFE_RULES

    def _undone_actions(self) -> frozenset[bytes]:
        done = (undo for _, undo in self._objects.all(UndoRecord) if undo.state == "done")
        return frozenset(undone_actions({undo.action: undo.actions for undo in done}))
