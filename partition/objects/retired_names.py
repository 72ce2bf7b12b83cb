"""The names of deleted objects, which most kinds never use again.

An ID is the hash of a name, so a new object would get the references and calls for a deleted one of that
name. The deletion therefore leaves an empty record in its partition. The record's ID follows from that of
the object: it holds no name that an erasure would have to remove, and outlasts a rename of the kind. It is
never deleted, and has no effect while an undo has brought the object back.
"""

from __future__ import annotations

from typing import Final

from connserver.errors import ClientError
from connserver.protocol.annotations import Primitive, options_of, walk
from connserver.protocol.objects import Object
from partition.objects.record_ids import record_id
from partition.objects.schema.kinds import Kind, Kinds

RETIRED_NAME: Final = "cs.retired"


def retires_names(kind: Kind, kinds: Kinds) -> bool:
    """Whether deleting a named object of this kind uses up its name."""
    if kind.reuse_names is not None:
        return not kind.reuse_names
    return kind.name != kinds.user and not _is_claim(kind, kinds)


def _is_claim(kind: Kind, kinds: Kinds) -> bool:
    """Whether an object holds nothing but a reference to its owner, and no field refers to it."""
    if len(kind.fields) != 1:
        return False
    (owner,) = kind.fields.values()
    if Primitive("reference") not in options_of(owner.declared):
        return False
    fields = (field for other in kinds.by_class.values() for field in other.fields.values())
    types = (each for field in fields for each in walk(field.declared) if isinstance(each, Primitive))
    targets = (target for each in types for target in each.targets if target is not Object)
    return not any(target in kind.cls.__mro__ for target in targets)


def retired_name_id(oid: int) -> int:
    """Return the ID of the record that says that this named object was deleted."""
    return record_id(RETIRED_NAME, oid, oid)


def name_retired(name: str) -> ClientError:
    """Return the error for an attempt to use a retired name."""
    reason = f"the name {name!r} belonged to a deleted object, and cannot be used again; choose another name"
    return ClientError("conflict", reason, code="name_retired")
