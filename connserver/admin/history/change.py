"""A change in the history, and how to read the states before and after it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final
from uuid import UUID

from connserver.cluster.messages import Image
from connserver.protocol.ids import format_oid
from connserver.world.stored_tiles import is_chunk
from partition.interface.history import OPERATOR, is_by_staff, is_erased
from partition.interface.objects import NAME, TIMER, DamagedObject, Masking, read_fields

Fields = Mapping[str, Any]

CLEANUP_HANDLERS: Final = ("logout", "room.close")
"""The server deletes the objects of guests and rooms in these handlers. That is never undone."""


@dataclass(frozen=True, slots=True)
class Change:
    """A change of an object. `user` caused it ("" for the server), and `called` names the handler.

    `position` orders the changes of an object and its timers, and ends with the row's op and number. For an
    entity or its timer, `stored_as` is the id that the row has in the table.
    """

    oid: int
    position: tuple[int, ...]
    action: UUID
    depth: int
    at: datetime
    user: str
    called: str
    before: Image | None
    after: Image | None
    masking: Masking = field(default_factory=Masking, compare=False, repr=False)
    stored_as: int = 0
    is_operator: bool = False
    """Whether `user` names an operator. A player can have the same name."""

    @property
    def key(self) -> tuple[int, ...]:
        """The id, op and number of the row in the table."""
        return self.stored_as or self.oid, *self.position[-2:]

    @property
    def is_erased(self) -> bool:
        """Whether the state before or after the change was erased with a user's data."""
        return is_erased(self.before) or is_erased(self.after)

    @property
    def is_by_staff(self) -> bool:
        """Whether staff has made it, other than by an undo. Only its name marks an operator's older rows."""
        is_operator = self.user.partition(" ")[0] == OPERATOR.name
        return self.called != "undo" and (is_operator or is_by_staff(self.action.int))

    @property
    def kind(self) -> str:
        """The kind of the object."""
        image = self.after or self.before
        return image.kind if image is not None else ""


def title(image: Image | None) -> str:
    """Return the kind of an object and its name, or its id if it has no name."""
    if image is None:
        return ""
    fields = fields_of(image) or {}
    if image.kind == TIMER and fields:
        return f"timer {fields.get('name')}"
    return f"{image.kind or 'object'} {name_of(image.kind, fields) or format_oid(image.oid)}"


def name_of(kind: str, fields: dict[str, Any] | None) -> str:
    """Return the name of an object, or "" if it has none. A chunk is named by its map and instance."""
    return str((fields or {}).get("place" if is_chunk(kind, fields) else NAME, ""))


def fields_of(image: Image | None) -> dict[str, Any] | None:
    """Return the fields of a state: None if the object did not exist, empty if damaged or erased."""
    if image is None:
        return None
    try:
        return read_fields(image)
    except DamagedObject:
        return {}


def is_same_call(first: Fields | None, second: Fields | None) -> bool:
    """Whether two timers exist and make the same call, whenever they were set and are due."""
    return (
        first is not None and second is not None and is_same_timer({**first, "due": 0}, {**second, "due": 0})
    )


def is_same_timer(first: Fields | None, second: Fields | None) -> bool:
    """Whether two states of a timer are equal, apart from its origin and the IDs that its jobs would get."""
    if first is None or second is None:
        return first is second
    ignored = {"ancestry": 0, "origin": 0}
    return {**first, **ignored} == {**second, **ignored}


def timer_of(change: Change) -> dict[str, Any]:
    """Return the fields of the timer that was changed; empty if the object is not a timer."""
    if change.kind != TIMER or is_erased(change.before) or is_erased(change.after):
        return {}
    return fields_of(change.after or change.before) or {}
