"""A change in the history, and how to read the states before and after it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Protocol
from uuid import UUID

from connserver.cluster.messages import Image
from connserver.protocol.ids import format_oid
from partition.archive.former_states import is_erased
from partition.objects.kinds import NAME, TIMER
from partition.objects.masking import Masking
from partition.objects.stored_form import DamagedObject, read_fields


@dataclass(frozen=True, slots=True)
class Change:
    """A change of an object. `user` caused it ("" for the server), and `called` names the handler."""

    oid: int
    position: tuple[int, int]
    action: UUID
    depth: int
    at: datetime
    user: str
    called: str
    before: Image | None
    after: Image | None
    masking: Masking = field(default_factory=Masking, compare=False, repr=False)

    @property
    def is_erased(self) -> bool:
        """Whether the state before or after the change was erased with a user's data."""
        return is_erased(self.before) or is_erased(self.after)

    @property
    def kind(self) -> str:
        """The kind of the object."""
        image = self.after or self.before
        return image.kind if image is not None else ""


class Past(Protocol):
    """The methods of `HistoryReader` that planning an undo needs."""

    def image(self, oid: int) -> Image | None: ...
    def changes(self, oid: int) -> Iterator[Change]: ...
    def timers_of(self, oid: int) -> list[int]: ...


def title(image: Image | None) -> str:
    """Return the kind of an object and its name, or its id if it has no name."""
    if image is None:
        return ""
    fields = fields_of(image) or {}
    if image.kind == TIMER and fields:
        return f"timer {fields.get('name')}"
    return f"{image.kind or 'object'} {fields.get(NAME) or format_oid(image.oid)}"


def fields_of(image: Image | None) -> dict[str, Any] | None:
    """Return the fields of a state: None if the object did not exist, empty if damaged or erased."""
    if image is None:
        return None
    try:
        return read_fields(image)
    except DamagedObject:
        return {}
