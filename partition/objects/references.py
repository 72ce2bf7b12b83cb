"""Resolves a plugin's `Target`, which is an object, a `Ref` or an id, to an object id."""

from __future__ import annotations

from connserver.plugin.context import Target
from connserver.protocol.ids import parse_oid
from connserver.protocol.objects import Object
from connserver.protocol.references import Ref


def oid_of(target: Target) -> int:
    """Return the id of a target. Raises TypeError or ValueError if the value is not a valid target."""
    if isinstance(target, Object):
        return target.oid
    if isinstance(target, str):
        return int(target, 16) if isinstance(target, Ref) else parse_oid(target)
    if isinstance(target, int) and 0 <= target < 1 << 64:
        return target
    raise TypeError(f"{target!r} is not an object, Ref or object id")
