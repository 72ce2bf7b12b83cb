"""Describes an undo plan as records for operators, with sensitive fields masked."""

from __future__ import annotations

from uuid import UUID

from connserver.admin.history.change import fields_of, name_of, title
from connserver.admin.history.records import ChangeRow, change_row, describe_states
from connserver.admin.undo.plan import Cause, ObjectUndo, Plan
from connserver.cluster.admin_api.base import AdminRecord, GameFields
from connserver.protocol.ids import format_oid
from partition.interface.objects import Masking


class PlannedChange(AdminRecord):
    """What an undo does to an object. `object` is its title."""

    oid: str
    kind: str
    name: str
    before: GameFields | None
    after: GameFields | None
    object: str
    what: str
    remark: str
    """For an entity in a restored area: where it is, what it holds, and what is duplicated or lost."""


class KeptActionRow(AdminRecord):
    """An action that an undo does not reverse, and why."""

    action: str
    called: str
    reason: str
    cause: Cause
    counters: list[str]
    may_be_paid_for: bool


class PlanSummary(AdminRecord):
    """An undo plan; see `Plan`. `undo` is the id of the undo, if the plan was executed."""

    undo: str | None
    complete: bool
    undone: list[ChangeRow]
    objects: list[PlannedChange]
    skipped: list[ChangeRow]
    stays: list[KeptActionRow]
    remaining: list[str]
    notes: list[str]
    area: str


def summarize(plan: Plan, undo: UUID | None = None) -> PlanSummary:
    """Describe a plan, with its oldest actions first."""
    return PlanSummary(
        undo=None if undo is None else str(undo),
        complete=plan.is_complete,
        undone=[change_row(change) for action in reversed(plan.undone) for change in action],
        objects=planned_changes(plan),
        skipped=[change_row(change) for change in reversed(plan.skipped)],
        stays=[
            KeptActionRow(
                str(kept.changes[0].action),
                kept.changes[0].called,
                kept.reason,
                kept.cause,
                [*kept.counters],
                kept.may_be_paid_for,
            )
            for kept in reversed(plan.stays)
        ],
        remaining=[*plan.remaining],
        notes=plan.notes,
        area=plan.area,
    )


def planned_changes(plan: Plan) -> list[PlannedChange]:
    """Describe what a plan does to each object."""
    return [_planned_change(each, plan.masking) for each in plan.objects if each.before != each.after]


def _planned_change(undo: ObjectUndo, masking: Masking) -> PlannedChange:
    image = undo.image
    before, after, what = describe_states(image.kind, undo.before, undo.after, masking)
    return PlannedChange(
        oid=format_oid(image.oid),
        kind=image.kind,
        name=name_of(image.kind, fields_of(image)),
        before=before,
        after=after,
        object=title(image),
        what=what,
        remark=undo.remark,
    )
