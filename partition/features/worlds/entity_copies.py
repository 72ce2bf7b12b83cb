"""The read-only copies through which entities see each other.

Most copies are used only for their position and ID. A copy therefore keeps its entity's packed row, and
unpacks it when a handler first reads a field.
"""

from __future__ import annotations

from typing import Any

import msgpack

from connserver.errors import OR_BORROW
from connserver.protocol.references import Ref
from connserver.world import Entity
from partition.objects.schema.kinds import Kind

_new = object.__new__


def new_copy(cls: type[Entity], ref: Ref[Any], place: str, route: bytes, user: str, row: bytes) -> Entity:
    """Return an instance of a `read_only_class`."""
    copy = _new(cls)
    attributes = copy.__dict__
    attributes["entity_id"] = ref
    attributes["place"] = place
    attributes["route"] = route
    attributes["cs.packed"] = user, row
    return copy


def read_only_class(kind: Kind) -> type[Entity]:
    """Return the class of the copies of a kind of entity."""
    cls = kind.cls

    def refuse_change(self: Entity, name: str, value: object) -> None:
        raise AttributeError(
            f"this {kind.name} is another entity, so it is read-only here; change it in one of its own "
            f"methods, with self.send or ctx.call; {OR_BORROW}"
        )

    def hidden(name: str) -> property:
        def refuse_read(self: Entity) -> None:
            raise AttributeError(
                f"other entities cannot see the field {name!r} of a {kind.name}; declare it with nearby(), "
                f"or ask the entity with ctx.call; {OR_BORROW}"
            )

        return property(refuse_read)

    def describe(self: Entity) -> str:
        _unpack(self, kind)
        return cls.__repr__(self)

    slots = {"_oid": Entity.oid, "_named": "", "_draft": None}
    special = {"__setattr__": refuse_change, "__repr__": describe, "__module__": cls.__module__}
    read_only = type(cls.__name__, (cls,), {**slots, **special})
    # Not in the class body, where `resolve_markers` would take the descriptors for defaults.
    for name in kind.fields.keys() - {"entity_id", "place", "route"}:
        setattr(read_only, name, _PackedField(kind, name) if name in (*kind.public, "user") else hidden(name))
    return read_only


class _PackedField:
    """Unpacks a copy. It has no `__set__`, so later reads find the instance's attribute instead."""

    def __init__(self, kind: Kind, name: str) -> None:
        self._kind = kind
        self._name = name

    def __get__(self, copy: Entity | None, owner: type) -> Any:
        if copy is not None:
            _unpack(copy, self._kind)
            if self._name in copy.__dict__:
                return copy.__dict__[self._name]
        return getattr(self._kind.cls, self._name)


def _unpack(copy: Entity, kind: Kind) -> None:
    attributes = copy.__dict__
    if "cs.packed" not in attributes:
        return
    user, row = attributes["cs.packed"]
    if user:
        attributes["user"] = Ref(user)
    for name, value in zip(kind.public, msgpack.unpackb(row)[2:], strict=True):
        field = kind.fields[name]
        if field.type.convert is not None:
            value = field.type.convert(value)
        attributes[name] = value if field.codec is None else field.codec.decode(value)
    del attributes["cs.packed"]  # last, because the time limit may interrupt a handler at any step
