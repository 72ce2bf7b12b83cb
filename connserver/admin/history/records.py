"""Describes changes, past states and undo plans as records for operators, with sensitive fields masked."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from uuid import UUID

from connserver.admin.history.change import Change, fields_of, title
from connserver.admin.history.differences import differences
from connserver.admin.history.plan import Cause, ObjectUndo, Plan
from connserver.admin.history.reading import HistoryReader
from connserver.admin.times import format_time
from connserver.cluster.admin_api.base import AdminRecord, GameFields
from connserver.cluster.admin_api.objects import StoredObject
from connserver.cluster.messages import Image
from connserver.errors import ClusterError
from connserver.protocol.ids import format_oid
from partition.archive.former_states import is_erased
from partition.objects.kinds import NAME, TIMER
from partition.objects.masking import Masking


class ChangeRow(AdminRecord):
    """A change of an object. `before` and `after` are None where the object did not exist."""

    at: str
    by: str
    """The user or operator who caused it; "" for the server."""
    called: str
    action: str
    oid: str
    kind: str
    name: str
    before: GameFields | None
    after: GameFields | None
    what: str
    erased: bool

    @property
    def title(self) -> str:
        """The kind of the object, and its name or id."""
        fields = self.after or self.before
        if self.kind == TIMER and fields:
            return f"timer {fields.get('name')}"
        return f"{self.kind or 'object'} {self.name or self.oid}"


class ChangeList(AdminRecord):
    """Changes, oldest first, and whether there are earlier ones."""

    changes: list[ChangeRow]
    more: bool


class PaymentList(ChangeList):
    """The changes that payments have made. `is_recorded` is false if the cluster keeps no history."""

    is_recorded: bool


class PlannedChange(AdminRecord):
    """What an undo does to an object. `object` is its title."""

    oid: str
    kind: str
    name: str
    before: GameFields | None
    after: GameFields | None
    object: str
    what: str


class KeptActionRow(AdminRecord):
    """An action that an undo does not reverse, and why."""

    action: str
    called: str
    reason: str
    cause: Cause
    counters: list[str]


class PlanSummary(AdminRecord):
    """An undo plan; see `Plan`. `undo` is the id of the undo, if the plan was executed."""

    undo: str | None
    complete: bool
    undone: list[ChangeRow]
    objects: list[PlannedChange]
    skipped: list[ChangeRow]
    stays: list[KeptActionRow]


def object_at(history: HistoryReader, oid: int, at: datetime) -> StoredObject:
    """Return an object as it was at a time."""
    image = history.state(oid, at)
    if image is None:
        raise ClusterError(f"there was no object {format_oid(oid)} at {format_time(at)} UTC")
    if is_erased(image):
        raise ClusterError(
            f"the state of object {format_oid(oid)} at {format_time(at)} UTC was erased with a user's data"
        )
    name, fields = _name_and_fields(image, history.declarations.masking)
    return StoredObject(format_oid(image.oid), image.kind, image.schema, fields or {}, name)


def change_list(changes: Iterable[Change], more: bool) -> ChangeList:
    """Describe a list of changes."""
    return ChangeList([change_row(change) for change in changes], more)


def change_row(change: Change) -> ChangeRow:
    """Describe a change."""
    name_before, before = _name_and_fields(change.before, change.masking)
    name_after, after = _name_and_fields(change.after, change.masking)
    if change.is_erased:
        what = "erased"
    else:
        what = differences(fields_of(change.before), fields_of(change.after), change.kind, change.masking)
    return ChangeRow(
        at=f"{format_time(change.at)}Z".replace(" ", "T"),
        by=change.user,
        called=change.called,
        action=str(change.action),
        oid=format_oid(change.oid),
        kind=change.kind,
        name=name_after or name_before,
        before=before,
        after=after,
        what=what,
        erased=change.is_erased,
    )


def summarize(plan: Plan, undo: UUID | None = None) -> PlanSummary:
    """Describe a plan, with its oldest actions first."""
    return PlanSummary(
        undo=None if undo is None else str(undo),
        complete=not plan.stays and not plan.skipped,
        undone=[change_row(change) for action in reversed(plan.undone) for change in action],
        objects=[_planned_change(each, plan.masking) for each in plan.objects if each.before != each.after],
        skipped=[change_row(change) for change in reversed(plan.skipped)],
        stays=[
            KeptActionRow(
                str(kept.changes[0].action), kept.changes[0].called, kept.reason, kept.cause, [*kept.counters]
            )
            for kept in reversed(plan.stays)
        ],
    )


def _planned_change(undo: ObjectUndo, masking: Masking) -> PlannedChange:
    image, before, after = undo.image, undo.before, undo.after
    return PlannedChange(
        oid=format_oid(image.oid),
        kind=image.kind,
        name=(fields_of(image) or {}).get(NAME, ""),
        before=None if before is None else masking.apply(image.kind, before),
        after=None if after is None else masking.apply(image.kind, after),
        object=title(image),
        what=differences(before, after, image.kind, masking),
    )


def _name_and_fields(image: Image | None, masking: Masking) -> tuple[str, GameFields | None]:
    if image is None:
        return "", None
    fields = masking.apply(image.kind, fields_of(image) or {})
    return str(fields.pop(NAME, "")), fields
