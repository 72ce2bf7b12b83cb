"""Finds the runs of entities' timers that belong to an undo, such as the blast of a griefer's bomb."""

from __future__ import annotations

from collections.abc import Iterator, Set
from itertools import pairwise
from typing import Final
from uuid import UUID

from connserver.admin.history.change import Change
from connserver.admin.history.reading import HistoryReader
from connserver.cluster.admin_api.objects import MAX_UNDO_ACTIONS
from partition.objects.kinds import TIMER

MAX_RUN_CHAIN: Final = 100


def find_timer_runs(history: HistoryReader, changes: list[Change], ignored: Set[UUID]) -> dict[UUID, UUID]:
    """Map each run that `changes` have led to onto the action that set its timer. Causes come first."""
    actions, setters = {change.action for change in changes}, dict[UUID, UUID]()
    for _ in range(MAX_RUN_CHAIN):
        timers = {row.oid for row in changes if row.kind == TIMER and row.stored_as and row.after}
        runs = {
            run: setter
            for timer in timers
            for run, setter in _runs_of(history, timer)
            if setter in actions and run not in actions and run not in ignored
        }
        if not runs or len(actions) + len(runs) > MAX_UNDO_ACTIONS:
            break
        actions.update(runs)
        setters |= runs
        changes = history.changes_by(runs)
    return setters


def _runs_of(history: HistoryReader, timer: int) -> Iterator[tuple[UUID, UUID]]:
    is_pending, rows = history.image(timer) is not None, list(history.changes(timer))
    if is_pending and rows and not rows[0].user:
        return  # it still repeats, and a run between the plan and its execution would fail the whole undo
    for row, earlier in pairwise(rows):
        is_run = row.after is None and not (row.user or row.depth)  # a cancellation has a depth
        if is_run and row.before == earlier.after:
            yield row.action, earlier.action
