"""Builds the undos that were not transactions. An old release may have left one unfinished."""

from connserver.admin.undo.execution import reversal_of
from connserver.admin.undo.plan import ObjectUndo
from connserver.protocol.records import replace
from partition.features.undo.steps import intermediate_state
from partition.interface.objects import TIMER
from partition.interface.undo import Reversal


def two_phase_reversal(undoing: ObjectUndo) -> Reversal:
    """Return a reversal with the state between taking and giving, which a transaction ignores."""
    reversal = reversal_of(undoing)
    if reversal.kind == TIMER:
        return reversal
    common = intermediate_state(reversal.present, reversal.target, undoing.rules)
    return replace(reversal, common=None if common is None else dict(common))
