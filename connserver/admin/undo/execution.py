"""Sends an undo plan to the workers, and waits for the result."""

from __future__ import annotations

import time
from itertools import takewhile
from random import SystemRandom
from typing import Final
from uuid import UUID

from msgpack import packb

from connserver.admin.client import Admin
from connserver.admin.history.change import Fields, fields_of, title
from connserver.admin.history.reading import HistoryReader, open_history
from connserver.admin.polling import until
from connserver.admin.undo.payments import confirmable, has_new_payment, last_paid, staff_among, stored_stamp
from connserver.admin.undo.plan import ObjectUndo, Plan, volatile_paths
from connserver.cluster.admin_api.objects import (
    MAX_UNDO_OBJECTS,
    BeginUndo,
    ListUndos,
    ObjectReversal,
    UndoState,
)
from connserver.errors import ClusterError, StateChanged, StorageError
from connserver.protocol.records import asdict, convert, replace
from connserver.world.stored_tiles import is_chunk
from partition.interface.history import REDACTED, new_action
from partition.interface.objects import NAME, TIMER
from partition.interface.undo import (
    ZONE_FIELDS,
    Reversal,
    context_of,
    losing_items,
    other_differences,
)

UNDO_GROUP: Final = 0
"""An undo is stored in the first partition, which no split moves to another group."""
DAY_S: Final = 86_400
RESULT_TIMEOUT_S: Final = 60.0
"""An undo that takes longer continues in the cluster."""
POLL_INTERVAL_S: Final = 0.05
MAX_REQUEST_BYTES: Final = 1 << 20
"""An undo is a single message between processes."""


def execute(admin: Admin, plan: Plan) -> UUID:
    """Execute a plan, and return the id of the undo. Raises ClusterError if the cluster refuses it.

    Damage that has been done since the plan was made is added to its `remaining`. `admin` may repeat
    requests: a worker does not begin the same undo twice.
    """
    if not plan.objects:
        raise ClusterError("there is nothing to undo")
    _refuse_after_other_undo(admin, plan)
    # Entities need a consistent snapshot: one could have reached a group with the stamp of a payment that
    # another group has yet to archive.
    has_entities = any(each.entity for each in plan.objects)
    with open_history(admin, consistent=has_entities) as history:
        _check_still_valid(history, plan)
        # Visiting each entity's home first would send the whole undo back and forth between the groups.
        steps = [
            replace(step, oid=history.body_of(step.entity)) if step.entity else step
            for step in map(reversal_of, plan.objects)
        ]
        steps = [_with_payment_stamp(history, step) for step in steps]
    # An entity's timers are taken before it is removed, and given after it is restored.
    steps.sort(key=lambda step: (step.oid, step.kind != TIMER))
    reversals = _checked_reversals(steps)
    now = time.time()
    undo = UUID(int=new_action(now, SystemRandom()))
    request = BeginUndo(
        group=UNDO_GROUP,
        action=undo.bytes,
        until=now + history.days * DAY_S,
        # A restore reverses only parts of actions, which can still be undone for the players afterwards.
        actions=[] if plan.area else [changes[0].action.bytes for changes in plan.undone],
        reversals=reversals,
        operator=admin.operator.name,
    )
    try:
        admin.call(request)
        admin.release_stamp()
        _wait_for_result(admin, undo)
        plan.remaining += _recheck(admin, plan)
    except KeyboardInterrupt as interrupt:
        interrupt.add_note(
            f"Interrupted. If the undo {undo} has begun, the cluster completes it or changes nothing; repeat "
            "the command with --dry-run to see which."
        )
        raise
    return undo


def _refuse_after_other_undo(admin: Admin, plan: Plan) -> None:
    """Counters merge with any later change, so no object would notice that two operators reverse it twice."""
    for undo in list_undos(admin):
        is_new = UUID(bytes=undo.action) not in plan.known_undos
        if is_new and undo.state != "refused":
            raise StateChanged(
                "nothing was undone, because another undo has run in the meantime; start the undo again"
            )


def list_undos(admin: Admin) -> list[UndoState]:
    """Return the undos that the history still covers."""
    return [undo for group in admin.groups for undo in admin.rows(ListUndos(group=group))]


def check_size(plan: Plan) -> None:
    """Raise ClusterError if a plan is too large to be executed."""
    _checked_reversals([replace(reversal_of(each), payment_stamp=0) for each in plan.objects])


def _checked_reversals(steps: list[Reversal]) -> list[ObjectReversal]:
    reversals = convert(steps, list[ObjectReversal], from_attributes=True)
    if len(reversals) > MAX_UNDO_OBJECTS or len(packb([*map(asdict, reversals)])) > MAX_REQUEST_BYTES:
        raise ClusterError(
            f"{len(reversals)} objects are too many for one undo: undo a shorter period first, or a smaller "
            "area"
        )
    return reversals


def _recheck(admin: Admin, plan: Plan) -> list[str]:
    try:
        remaining = plan.follow_up(admin) if plan.follow_up else []
        if plan.recheck is None:
            return remaining
        with open_history(admin, consistent=True) as history:
            return remaining + plan.recheck(admin, history)
    except (ClusterError, StorageError) as error:
        return [f"More may have happened since the plan was made ({error}); run the command again."]


def _check_still_valid(history: HistoryReader, plan: Plan) -> None:
    """Refuse a plan that a payment, an erasure, staff or a player overtook while the operator read it.

    The workers check the objects again, but they cannot see the history.
    """
    changes = [change for action in plan.undone for change in action]
    touched = set[UUID]().union(*history.actions_since(changes).values())
    if history.is_any_erased([each for each in changes if each.user != REDACTED and not each.is_erased]):
        problem = "a user's data was erased from these actions"
    elif has_new_payment(history, touched, plan.payments.actions) or _was_confirmed(history, plan):
        problem = "a payment reached one of the objects"
    elif staff_among(touched) - plan.payments.staff:
        problem = "staff changed one of the objects"
    elif used := next((each for each in plan.objects if _was_used(history, each)), None):
        problem = f"a player changed {title(used.image)}"
    else:
        return
    raise StateChanged(f"nothing was undone, because {problem} in the meantime; start the undo again")


def _with_payment_stamp(history: HistoryReader, step: Reversal) -> Reversal:
    """Make the workers refuse a step if a payment reaches its object after this snapshot of the history."""
    if step.kind == TIMER:
        return step
    return replace(step, payment_stamp=stored_stamp(history, step.oid))


def _was_confirmed(history: HistoryReader, plan: Plan) -> bool:
    """Whether a payment has run since the plan, and may have confirmed a value that the plan resets."""
    paid_at = plan.payments.paid_at
    at_risk = (each.image.oid for each in plan.objects if confirmable(each.after, each.before, each.rules))
    return any(last_paid(history, oid) != paid_at[oid] for oid in at_risk if oid in paid_at)


def _was_used(history: HistoryReader, undo: ObjectUndo) -> bool:
    """Whether a player has changed one of the volatile values, which the workers overwrite unchecked."""
    if not undo.newest:
        return False
    later = takewhile(lambda change: change.key != undo.newest, history.changes(undo.image.oid))
    by_players = [change for change in later if change.user]
    if undo.after is None:
        return bool(by_players)
    return not set(undo.volatile or ()).isdisjoint(volatile_paths(undo, by_players))


def _wait_for_result(admin: Admin, undo: UUID) -> None:
    def find_finished() -> UndoState | None:
        states = admin.rows(ListUndos(group=UNDO_GROUP))
        finished = (state for state in states if (state.state == "done" or state.state == "refused"))
        return next((state for state in finished if state.action == undo.bytes), None)

    result = until(admin.clock, find_finished, RESULT_TIMEOUT_S, POLL_INTERVAL_S)
    if result is None:
        raise ClusterError(
            f"the undo {undo} is not finished yet, and continues when all groups are served: see "
            "`cs-cluster status`"
        )
    if result.state == "refused":
        raise StateChanged(
            f"nothing was undone, because {result.problem}; start the undo again, and if that repeats, "
            "leave out the actions on that object (--except at a terminal)"
        )
    if result.problem:
        raise ClusterError(f"the undo {undo} is done, but {result.problem}")


def reversal_of(undoing: ObjectUndo) -> Reversal:
    """Describe what the cluster must do with an object, with only the fields that differ."""
    image = undoing.image
    present = undoing.before
    target = undoing.after
    rules = undoing.rules
    fields = fields_of(image) or {}
    entity = undoing.entity
    name = str(fields.get("name" if image.kind == TIMER else NAME, ""))
    volatile = None if undoing.volatile is None else [list(path) for path in undoing.volatile]
    if image.kind == TIMER:
        return Reversal(
            oid=entity or image.oid,
            kind=TIMER,
            schema=1,
            name=name,
            present=_copy(present),
            common=None,
            target=_copy(target),
            entity=entity,
            volatile=volatile,
        )
    if entity and present is None and target is not None:
        # A removed entity returns. It needs the fields about its zone, which the plan has left out.
        target = {**target, **{field: fields[field] for field in ZONE_FIELDS}}
    context: dict[str, object] = {}
    if present is not None and target is not None:
        differing = {field for field in {**present, **target} if present.get(field) != target.get(field)}
        # Amounts and tiles can be adjusted whatever else changes, so they need no context.
        if is_chunk(image.kind, fields):
            needs_context = False
        else:
            needs_context = rules.has_timer or bool(
                other_differences(present, target, rules) or losing_items(present, target, rules)
            )
        if needs_context:
            context = context_of(present, differing)
        present = {key: value for key, value in present.items() if key in differing}
        target = {key: value for key, value in target.items() if key in differing}
    return Reversal(
        oid=image.oid,
        kind=image.kind,
        schema=image.schema,
        name=name,
        present=_copy(present),
        common=None,
        target=_copy(target),
        context=context,
        counters=tuple(sorted(rules.named)),
        timers=undoing.timers,
        has_timer=rules.has_timer,
        entity=entity,
        volatile=volatile,
    )


def _copy(fields: Fields | None) -> dict[str, object] | None:
    return None if fields is None else dict(fields)
