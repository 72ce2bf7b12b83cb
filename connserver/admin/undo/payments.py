"""Finds payments in the history, and keeps an undo from taking what they delivered.

Leaving payments alone is not enough. A cheater who has spent the cheated gold and then buys more has enough
gold again, but it is paid for. An action is therefore undone only if it could also have been undone just
before each later payment to the same object. Unless it changed only counts, it also stays because such a
payment may have confirmed its values.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final
from uuid import UUID

from connserver.admin.history.change import Change, Fields, fields_of
from connserver.admin.history.lineage import MAX_TRACED_RUNS
from connserver.admin.history.reading import HistoryReader
from connserver.admin.times import action_start
from partition.interface.history import is_by_staff, is_payment
from partition.interface.undo import (
    Conflict,
    MergeRules,
    other_differences,
    possible_counters,
    stamp_id,
    stamp_time,
)

MAX_QUERIES: Final = 400
"""Each query follows every timer at least one run back, so this covers a year of daily deliveries."""
RUNS_PER_QUERY: Final = MAX_TRACED_RUNS // MAX_QUERIES
"""Shared by the timers that are followed. A single one is protected as far back as it is attributed."""


class MayBePaidFor(Conflict):
    """A later payment may have confirmed a change. Including payments lifts this conflict."""


@dataclass(slots=True)
class Payments:
    """The payments that matter to an undo.

    `actions`: all payments since the first change to undo, on the same objects. `changes`: what those that
    are in effect changed in these objects. `withdrawn`: for each such change, the earlier changes of its
    object that have been undone since, newest first. `paid_at`: when a payment last ran on each object.
    `staff`: the actions of staff on the objects.
    """

    actions: set[UUID] = field(default_factory=set)
    changes: list[Change] = field(default_factory=list)
    withdrawn: dict[tuple[int, UUID], list[Change]] = field(default_factory=dict)
    paid_at: dict[int, float] = field(default_factory=dict)
    staff: set[UUID] = field(default_factory=set)


def find_payments(history: HistoryReader, changes: Iterable[Change], undone: Mapping[UUID, UUID]) -> Payments:
    """Read the payments that matter to an undo of `changes`. `undone` maps actions to their undos."""
    touched = history.actions_since(changes)
    payments = Payments(payments_among(history, set[UUID]().union(*touched.values())))
    for oid, actions in touched.items():
        payments.paid_at[oid] = last_paid(history, oid)
        payments.staff |= staff_among(actions)
        in_effect = (actions & payments.actions) - undone.keys()
        if not in_effect:
            continue
        rows = history.changes_of(oid, {*in_effect, *undone})
        for payment in (row for row in rows if row.action in in_effect):
            payments.changes.append(payment)
            payments.withdrawn[oid, payment.action] = [
                row
                for row in rows
                if row.position < payment.position
                and row.action in undone
                and action_start(undone[row.action]) >= payment.at
            ]
    return payments


def stored_stamp(history: HistoryReader, body: int) -> int:
    """Return the payment stamp of the object that is stored as `body`."""
    return int((fields_of(history.stored_image(stamp_id(body))) or {}).get("stamp", 0))


def last_paid(history: HistoryReader, oid: int) -> float:
    """Return the Unix time at which a payment last ran on an object or entity, even without a change."""
    return stamp_time(stored_stamp(history, history.body_of(oid) if history.entity(oid) else oid))


def confirmable(before: Fields | None, after: Fields | None, rules: MergeRules) -> Conflict | None:
    """Return why a change must stay if a payment has followed it, or None if it changed only counts.

    A payment that sets the same value again, or adds the same item to a set, leaves no trace in the fields.
    """
    counts = rules._replace(named=rules.named - rules.sets, declared=rules.declared - rules.sets)
    differences = other_differences(before or {}, after or {}, counts)
    if not differences:
        return None
    reason = f"got a payment later, which may have confirmed {differences[0].path[0]}; see --include-payments"
    return MayBePaidFor(reason, possible_counters(differences, counts))


def staff_among(actions: Iterable[UUID]) -> set[UUID]:
    """Select the actions that have the mark of staff."""
    return {action for action in actions if is_by_staff(action.int)}


def payments_among(history: HistoryReader, actions: Collection[UUID]) -> set[UUID]:
    """Select the payments, and the runs of timers that were set by a payment or by such a run.

    These runs have the ID of a payment. The history can also have runs without one, which must be traced.
    """
    return _trace(history, actions, RUNS_PER_QUERY, known=set())


def has_new_payment(history: HistoryReader, actions: Collection[UUID], known: set[UUID]) -> bool:
    """Whether the actions include a payment that a plan does not know.

    It does not repeat the plan's long search, because a payment that arrives meanwhile stops the undo.
    """
    return bool(_trace(history, actions, 1, known) - known)


def _trace(
    history: HistoryReader, actions: Collection[UUID], runs_per_query: int, known: set[UUID]
) -> set[UUID]:
    """Follow timers back to the actions that set them, and then forward from the payments among those."""
    seen = set(actions)
    unseen = set(actions) - known
    started_by: dict[UUID, list[UUID]] = {}
    for _ in range(MAX_QUERIES):
        if not unseen:
            break
        links = history.timer_setters(unseen, steps=max(1, runs_per_query // len(unseen)))
        for run, setter in links:
            started_by.setdefault(setter, []).append(run)
        seen.update(run for run, _ in links)
        unseen = {setter for _, setter in links} - seen
        seen |= unseen
    # Ids that were written before payments had a mark are recognized by their handlers.
    payments = known | history.actions_calling(seen, history.declarations.payment_handlers)
    payments.update(action for action in seen if is_payment(action.bytes))
    pending = list(payments)
    while pending:
        runs = set(started_by.get(pending.pop(), ())) - payments
        payments |= runs
        pending += runs
    return payments.intersection(actions)
