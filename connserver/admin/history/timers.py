"""Treats an object and its timers as a unit while an undo is planned."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from connserver.admin.history.reading import Change, Past, fields_of
from partition.archive.former_states import is_erased
from partition.objects.kinds import TIMER


def timer_of(change: Change) -> dict[str, Any]:
    """Return the fields of the timer that was changed; empty if the object is not a timer."""
    if change.kind != TIMER or is_erased(change.before) or is_erased(change.after):
        return {}
    return fields_of(change.after or change.before) or {}


def add_timer_targets(actions: Sequence[list[Change]], past: Past) -> None:
    """Where an action changed a timer but not its object, add an empty change of that object.

    The empty change holds the state of the object at that time, so later changes of it can be detected.
    """
    timers_by_target: dict[int, list[tuple[Change, list[Change]]]] = {}
    for rows in actions:
        by_target = {timer["target"]: row for row in rows if (timer := timer_of(row))}
        for target in by_target.keys() - {row.oid for row in rows}:
            timers_by_target.setdefault(target, []).append((by_target[target], rows))
    for target, timers in timers_by_target.items():
        state, newer = past.image(target), past.changes(target)
        change = next(newer, None)
        for timer_change, rows in sorted(timers, key=lambda pair: pair[0].position, reverse=True):
            while change is not None and change.position > timer_change.position:
                state, change = change.before, next(newer, None)
            if state is not None:
                rows.append(replace(timer_change, oid=target, before=state, after=state))
