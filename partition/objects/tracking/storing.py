"""Builds the new image of an object that a callback has created or changed.

The image of a large object is joined from the packed forms of its lists and maps, so those that have not
changed are not packed again. The bytes are the same as if the object were packed as a whole.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Mapping
from difflib import get_close_matches
from typing import Any

import msgpack
from msgspec import Struct

from connserver.cluster.messages import Image
from connserver.limits import OBJECT_BYTES
from connserver.protocol.objects import Object, copied
from connserver.protocol.packing import map_header, reusable_packer
from partition.objects.exact_form import exact_or_none
from partition.objects.schema.invisible import Invisible, Parts, stored_value
from partition.objects.schema.kinds import NAME, Kind
from partition.objects.shared_change import SharedPart
from partition.objects.stored_form import DamagedObject, is_whole
from partition.objects.tracking.baselines import Attributes, Update
from partition.objects.tracking.watched_maps import normalized, unwatched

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
    data = _pack_whole(kind, live, None) if containers is None else _join(kind, live, containers)
    parts = None
    if not _is_migrated(kind, image):
        if data == image.data:
            return None  # such as when the last entry of a map was removed and added again
        if kind.shared and (kind.is_always_synced or image.oid in watched):
            parts = tuple(_shared_parts(kind, live, before, updates))
    return Change(Image(image.oid, kind.name, kind.schema, data), kind, live, parts)


def _is_migrated(kind: Kind, image: Image) -> bool:
    return image.schema != kind.schema or image.kind != kind.name


def _pack_whole(kind: Kind, live: Object, known: Parts | None) -> bytes:
    data = kind.pack(live, known)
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


def pack_invisible(live: Object) -> dict[str, bytes]:
    """Return the stored forms of invisible fields and of those with invisible members, while unused."""
    hidden: Invisible = live._invisible
    if not hidden.packed:
        values = {
            name: stored_value(live.__dict__[name], parts, hidden.known([name]))
            for name, parts in hidden.parts.items()
        }
        hidden.packed = {name: _pack(value) for name, value in (values | hidden.fields).items()}
    return hidden.packed


def _shared_parts(
    kind: Kind, live: Object, before: Attributes, updates: Mapping[str, Update]
) -> Iterable[SharedPart]:
    for field in kind.shared:
        name = field.name
        if name in updates:
            yield from updates[name].parts
        elif not field.type.container and live.__dict__[name] is not before[name]:
            yield SharedPart(name, _pack(before[name]), _pack(live.__dict__[name]))


# --- objects without baselines: new ones, and those in a transaction that uses invisible members ---


def store_new(kind: Kind, live: Object, known: Parts | None) -> Change:
    """Check an object that a callback has created, and replace its lists and maps by copies."""
    if known:
        _unwatch(live, kind.containers)
    check_fields(kind, live, kind.fields)
    for field in kind.constrained:
        field.check_constraints(kind.name, live.__dict__[field.name], field.default)
    for name in kind.transients:
        live.__dict__[name] = copied(live.__dict__[name])
    data = _pack_whole(kind, live, known)
    _copy_containers(kind, live, kind.containers, data)
    return Change(Image(live._oid, kind.name, kind.schema, data), kind, live)


def store_whole(
    kind: Kind, live: Object, names: Collection[str], image: Image, known: Parts | None
) -> Change | None:
    """Check and copy the stored fields among `names`, and return the change, if any."""
    _unwatch(live, [name for name in names if name in kind.containers])
    check_fields(kind, live, [name for name in names if name not in kind.transients])
    constrained = [each for each in kind.constrained if each.name in names and each.name in kind.containers]
    if constrained:
        former = kind.load(image).__dict__
        for field in constrained:
            field.check_constraints(kind.name, live.__dict__[field.name], former[field.name])
    data = _pack_whole(kind, live, known)
    _copy_containers(kind, live, [name for name in names if name in kind.containers], data)
    unchanged = image.data
    if kind.translated or _is_migrated(kind, image):
        unchanged = kind.pack(kind.load(image))  # a migration alone is no reason to write the object
    if data == unchanged:
        return None
    return Change(Image(image.oid, kind.name, kind.schema, data), kind, live)


def _unwatch(live: Object, names: Iterable[str]) -> None:
    """Spare these fields the copy in `check_fields`, which would part maps from their invisible members."""
    for name in live.__dict__.keys() & names:
        if exact_or_none(live.__dict__[name]) is None:
            live.__dict__[name] = unwatched(live.__dict__[name])


def _copy_containers(kind: Kind, live: Object, names: Collection[str], data: bytes) -> None:
    """Replace these lists and maps with copies decoded from the stored form `data`."""
    stored: dict[str, Any] = msgpack.unpackb(data) if names else {}
    for name in names:
        field = kind.fields[name]
        live._baselines.pop(name, None)
        if live._invisible is None or name not in live._invisible.parts:
            live.__dict__[name] = field.type.from_stored(stored[name])
        else:
            live.__dict__[name], parts = field.adapted(stored[name])
            live._invisible = live._invisible.with_parts(name, parts)


def reload_containers(kind: Kind, live: Object, image: Image) -> None:
    """Reload all stored lists and maps from the image, with their invisible members."""
    loaded = kind.load(image)
    for name in kind.containers:
        live._baselines.pop(name, None)
        live.__dict__[name] = loaded.__dict__[name]
    live._invisible = loaded._invisible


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
