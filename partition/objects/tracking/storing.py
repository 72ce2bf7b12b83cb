"""Builds the new image of an object that a callback has created or changed.

The image of a large object is joined from the packed forms of its lists and maps, so those that have not
changed are not packed again. The bytes are the same as if the object were packed as a whole.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from difflib import get_close_matches
from typing import Any

import msgpack
from msgspec import Struct

from connserver.cluster.messages import Image
from connserver.limits import OBJECT_BYTES
from connserver.protocol.objects import Object, copied
from connserver.protocol.packing import map_header, reusable_packer
from partition.objects.schema.invisible import Invisible
from partition.objects.schema.kinds import NAME, Kind
from partition.objects.shared_change import SharedPart
from partition.objects.stored_form import DamagedObject, is_whole
from partition.objects.tracking.baselines import Attributes, Update
from partition.objects.tracking.invisible_items import InvisibleItems, pack_items
from partition.objects.tracking.moves import Placed
from partition.objects.tracking.watched_maps import normalized

JOINED_BYTES = 1_024
"""Smaller objects are packed faster than they are joined."""

_pack = reusable_packer()


class Change(Struct, eq=False):
    """An object whose stored form has changed. `parts` holds the changes for clients, if they are known."""

    image: Image
    kind: Kind
    live: Object
    parts: tuple[SharedPart, ...] | None = None


def store(
    kind: Kind,
    live: Object,
    before: Attributes,
    image: Image,
    updates: Mapping[str, Update],
    containers: Mapping[str, bytes] | None,
    watched: Container[int],
) -> Change | None:
    """Return the change of an object whose fields are checked; None if its image stays the same.

    `containers`: the stored forms of all its lists and maps, if the image is to be joined from them.
    """
    data = _pack_whole(kind, live) if containers is None else _join(kind, live, containers)
    parts = None
    if not _is_migrated(kind, image):
        if data == image.data:
            return None  # such as when the last entry of a map was removed and added again
        if kind.shared and (kind.is_always_synced or image.oid in watched):
            parts = tuple(_shared_parts(kind, live, before, updates))
    return Change(Image(image.oid, kind.name, kind.schema, data), kind, live, parts)


def _is_migrated(kind: Kind, image: Image) -> bool:
    return image.schema != kind.schema or image.kind != kind.name


def _pack_whole(kind: Kind, live: Object) -> bytes:
    data = kind.pack(live)
    if not is_whole(data):
        raise DamagedObject(Image(live._oid, kind.name, kind.schema, data))
    return data


def _join(kind: Kind, live: Object, containers: Mapping[str, bytes]) -> bytes:
    undeclared = live._invisible.fields if live._invisible else ()
    chunks = [map_header(len(kind.stored) + bool(live._named) + len(undeclared))]
    for name in kind.stored:
        chunks += _pack(name), containers.get(name) or _pack(live.__dict__[name])
    if live._named:
        chunks += _pack(NAME), _pack(live._named)
    for name in undeclared:
        chunks += _pack(name), containers[name]
    data = b"".join(chunks)
    if len(data) > OBJECT_BYTES:
        raise kind.too_large(data)
    return data


def pack_invisible(live: Object, changed: Container[str]) -> dict[str, bytes]:
    """Return the stored forms of the invisible fields, and of the unchanged ones with invisible members."""
    hidden: Invisible = live._invisible
    for name in hidden.fields.keys() - hidden.packed.keys():
        hidden.packed[name] = _pack(hidden.fields[name])
    for name in hidden.parts.keys() - hidden.packed.keys():
        if name not in changed:
            hidden.packed[name] = _pack(hidden.stored_value(name, live.__dict__[name]))
    return hidden.packed


def set_invisible(live: Object, name: str, items: InvisibleItems, stored: bytes) -> None:
    """Give a field the invisible members with which it has been stored."""
    live._invisible = (live._invisible or Invisible()).with_parts(name, items)
    if items:
        live._invisible.packed[name] = stored


def _shared_parts(
    kind: Kind, live: Object, before: Attributes, updates: Mapping[str, Update]
) -> Iterable[SharedPart]:
    for field in kind.shared:
        name = field.name
        if name in updates:
            yield from updates[name].parts
        elif not field.type.container and live.__dict__[name] is not before[name]:
            yield SharedPart(name, _pack(before[name]), _pack(live.__dict__[name]))


def store_new(kind: Kind, live: Object, placed: Placed | None = None) -> Change:
    """Check an object that a callback has created, and replace its lists and maps by copies."""
    attributes = live.__dict__
    check_fields(kind, live, kind.fields)
    for field in kind.constrained:
        field.check_constraints(kind.name, attributes[field.name], field.default)
    for name in kind.transients:
        attributes[name] = copied(attributes[name])
    for name, items in (placed or {}).items():
        kind.differs = True
        set_invisible(live, name, *pack_items(live, kind.fields[name], items, None))
    data = _pack_whole(kind, live)
    stored: dict[str, Any] = msgpack.unpackb(data) if kind.containers else {}
    for name in kind.containers:
        field = kind.fields[name]
        if live._invisible is None or name not in live._invisible.parts:
            attributes[name] = field.type.from_stored(stored[name])
        else:
            attributes[name] = field.adapted(stored[name])[0]
    return Change(Image(live._oid, kind.name, kind.schema, data), kind, live)


def check_fields(kind: Kind, live: Object, names: Iterable[str]) -> None:
    """Check these fields, and that there are no unknown ones; the ValueError names kind and field."""
    attributes = live.__dict__
    for name in names:
        if name not in attributes:
            raise ValueError(f"kind {kind.name}: the field {name!r} was deleted; give it a value instead")
        check = kind.fields[name].type.check
        try:
            check(attributes[name])
        except ValueError:
            attributes[name] = normalized(attributes[name])
            try:
                check(attributes[name])
            except ValueError as error:
                raise ValueError(f"kind {kind.name}, field {name!r}: {error}") from None
    for name in sorted(attributes.keys() - kind.fields.keys()):
        if similar := get_close_matches(name, kind.fields, n=1, cutoff=0.75):
            raise ValueError(f"kind {kind.name} has no field {name!r}; write {similar[0]}, or declare it")
        type_ = type(attributes[name]).__name__
        raise ValueError(
            f"kind {kind.name} has no field {name!r}: write it with a type in the class, {name}: {type_} = …"
            ", or use functools.cached_property for a value that is not stored"
        )
