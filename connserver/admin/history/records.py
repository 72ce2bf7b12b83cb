"""Describes changes and past states as records for operators, with sensitive fields masked."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from msgspec import UNSET, UnsetType

from connserver.admin.history.change import Change, Fields, fields_of, name_of
from connserver.admin.history.differences import differences
from connserver.admin.history.reading import HistoryReader
from connserver.admin.history.tiles import describe_tiles
from connserver.admin.times import format_time
from connserver.cluster.admin_api.base import AdminRecord, GameFields
from connserver.cluster.admin_api.objects import StoredObject
from connserver.errors import ClusterError
from connserver.protocol.ids import format_oid
from connserver.world.stored_tiles import is_chunk
from partition.interface.history import is_erased
from partition.interface.objects import NAME, TIMER, Masking


class ChangeRow(AdminRecord):
    """A change of an object. `before` and `after` are None where the object did not exist.

    For a chunk, they hold the tiles that differ.
    """

    at: str
    by: str
    """The user or operator who caused it; "" for the server."""
    is_operator: bool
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
    complete_since: str = ""
    """The time since which the history has every change, in ISO 8601."""
    skipped_kinds: list[str] | UnsetType = UNSET
    """In a user's history, the listed kinds that undo skips. Most are the bookkeeping of parts."""


class PaymentList(ChangeList, kw_only=True):
    """The changes that payments have made. `is_recorded` is false if the cluster keeps no history.

    `undone` has the IDs of the actions among them that an undo has reversed.
    """

    is_recorded: bool
    undone: tuple[str, ...] = ()


def object_at(history: HistoryReader, oid: int, at: datetime) -> StoredObject:
    """Return an object as it was at a time."""
    image = history.state(oid, at)
    if image is None:
        raise ClusterError(f"there was no object {format_oid(oid)} at {format_time(at)} UTC")
    if is_erased(image):
        raise ClusterError(
            f"the state of object {format_oid(oid)} at {format_time(at)} UTC was erased with a user's data"
        )
    stored = fields_of(image)
    _, fields, _ = describe_states(image.kind, None, stored, history.declarations.masking)
    name = name_of(image.kind, stored)
    fields = _without_name(fields)
    return StoredObject(format_oid(image.oid), image.kind, image.schema, fields or {}, name)


def change_list(changes: Iterable[Change], more: bool, start: datetime | None = None) -> ChangeList:
    """Describe a list of changes in a history that is complete since `start`."""
    since = f"{format_time(start)}Z".replace(" ", "T") if start else ""
    return ChangeList([change_row(change) for change in changes], more, since)


def change_row(change: Change) -> ChangeRow:
    """Describe a change."""
    kind = change.kind
    old = fields_of(change.before)
    new = fields_of(change.after)
    before, after, what = describe_states(kind, old, new, change.masking)
    return ChangeRow(
        at=f"{format_time(change.at)}Z".replace(" ", "T"),
        by=change.user,
        is_operator=change.is_operator,
        called=change.called,
        action=str(change.action),
        oid=format_oid(change.oid),
        kind=change.kind,
        name=name_of(kind, new or old),
        before=_without_name(before),
        after=_without_name(after),
        what="erased" if change.is_erased else what,
        erased=change.is_erased,
    )


def describe_states(
    kind: str, before: Fields | None, after: Fields | None, masking: Masking
) -> tuple[GameFields | None, GameFields | None, str]:
    """Return two states as operators see them, and their difference in one line."""
    if is_chunk(kind, after or before):
        return describe_tiles(before, after)
    old, new = (None if state is None else masking.apply(kind, state) for state in (before, after))
    return old, new, differences(before, after, kind, masking)


def _without_name(fields: GameFields | None) -> GameFields | None:
    return fields and {name: value for name, value in fields.items() if name != NAME}
