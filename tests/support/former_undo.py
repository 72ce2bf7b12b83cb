"""Builds the undos that were not transactions. Stored data can contain an unfinished one."""

from typing import Any

from connserver.admin.undo.execution import reversal_of
from connserver.admin.undo.plan import ObjectUndo
from connserver.protocol.records import replace
from partition.features.undo.links import Path
from partition.features.undo.reversal import (
    ABSENT,
    Difference,
    Fields,
    MergeRules,
    count_items,
    only_moves_items,
    other_differences,
)
from partition.interface.objects import TIMER
from partition.interface.undo import Reversal


def two_phase_reversal(undoing: ObjectUndo) -> Reversal:
    """Return a reversal with the state between taking and giving, which a transaction ignores."""
    reversal = reversal_of(undoing)
    if reversal.kind == TIMER:
        return reversal
    common = intermediate_state(reversal.present, reversal.target, undoing.rules)
    return replace(reversal, common=None if common is None else dict(common))


def intermediate_state(present: Fields | None, target: Fields | None, rules: MergeRules) -> Fields | None:
    """Return the state between the two phases.

    Giving must not fail, and players can see this state, so only counters and plain additions to inventories
    wait for the second phase.
    """
    if present is None or target is None:
        return None
    differences = other_differences(target, present, rules)
    only_gains = (
        not rules.has_timer and only_moves_items(differences, rules) and all(map(_is_gain, differences))
    )
    base, other = (present, target) if only_gains else (target, present)
    state: Fields = _with_lower_counters(base, other, (), rules)
    return state


def _is_gain(difference: Difference) -> bool:
    """Whether reversing the difference only adds items."""
    _, old, new = difference
    return new is ABSENT or (old is not ABSENT and not count_items(new) - count_items(old))


def _with_lower_counters(base: Any, other: Any, path: Path, rules: MergeRules) -> Any:
    if isinstance(base, dict) and isinstance(other, dict):
        return {
            name: _with_lower_counters(value, other.get(name), (*path, name), rules)
            for name, value in base.items()
        }
    return min(base, other) if rules.is_counter(path, base, other) else base
