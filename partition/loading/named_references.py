"""Lets the arguments of handlers name an object as `KIND:NAME`.

Invariant: such a name is only another spelling of the ID. Nothing is looked up, and the reference does not
keep the name, with which a `ctx.call` could create the object.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import force_setattr

from connserver.plugin.rooms import RoomObject
from connserver.protocol.ids import named_id
from connserver.protocol.objects import Object
from connserver.world import Entity, Instance
from connserver.world.stored_chunk import StoredChunk
from partition.declared.plugin_table import PluginTable
from partition.objects.schema.kinds import USER


class _NameableKind(NamedTuple):
    """A kind's class, and the name from which the IDs of its named objects derive."""

    cls: type[Object]
    name_in_ids: str


def accept_names(table: PluginTable) -> None:
    """Complete a table that has all callbacks and renames."""
    resolve = partial(_resolve, _nameable_kinds(table))
    creations = [room.create for room in table.rooms.values() if room.create]
    for method in (*table.client_handlers().values(), *creations, *table.internals.values()):
        force_setattr(method.signature, "resolve", resolve)  # in place, because other entries refer to it


def _nameable_kinds(table: PluginTable) -> dict[str, _NameableKind]:
    """Return what KIND can be. A renamed kind is listed under its first and its current name."""
    kinds = {}
    for stored_name, kind in table.kinds.by_name.items():
        if issubclass(kind.cls, RoomObject | Entity | Instance | StoredChunk):
            continue  # their IDs do not derive from a kind and a name alone
        if hasattr(kind.cls, "PART"):
            continue  # the objects of parts, such as accounts and receipts, stay private
        name_in_ids = USER if stored_name == table.user_kind else stored_name
        for name in (stored_name, table.renamed_kinds.current(stored_name)):
            kinds[name] = _NameableKind(kind.cls, name_in_ids)
    return kinds


def _resolve(kinds: Mapping[str, _NameableKind], text: str, targets: tuple[Any, ...]) -> int:
    """Return the ID for a text such as "clan:wolves". `targets` are the classes in the `Ref[…]`."""
    kind_name, _, name = text.partition(":")
    kind = kinds.get(kind_name)
    classes = tuple(each for each in targets if isinstance(each, type) and issubclass(each, Object))
    accepted = classes or Object  # a bare `Ref` accepts any kind
    if not name or kind is None or not issubclass(kind.cls, accepted):
        raise ValueError(
            f"{text[:40]!r} is not an object id: use 16 hex digits, partition:local, or KIND:NAME of a kind "
            "that this argument accepts"
        )
    return named_id(kind.name_in_ids, name)
