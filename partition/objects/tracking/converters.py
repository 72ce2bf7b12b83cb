"""Keeps `msgspec.convert` from handing out the entries of a watched map unnoticed.

It reads a dict without calling its methods, and its result shares every value that needs no conversion. A
change to such a value would be neither stored nor rolled back.
"""

from __future__ import annotations

from functools import cache, wraps
from gc import get_referents
from typing import Any

import msgspec

from connserver.protocol.objects import Object
from partition.objects.tracking.watched_maps import WatchedNestedMap


@cache
def install() -> None:
    """Wrap the function in this process, before any plugin imports it."""
    convert = msgspec.convert

    @wraps(convert)
    def convert_exposed(obj: Any, *arguments: Any, **options: Any) -> Any:
        _expose(obj)
        return convert(obj, *arguments, **options)

    msgspec.convert = convert_exposed


def _expose(value: Any) -> None:
    """Record that any entry of the watched maps in a value may have been returned."""
    seen: set[int] = set()
    level = [value]
    while containers := [each for each in level if _is_new_container(each, seen)]:
        for each in containers:
            if isinstance(each, WatchedNestedMap):
                each.is_exposed = True
        level = get_referents(*containers)


def _is_new_container(value: Any, seen: set[int]) -> bool:
    is_container = isinstance(value, dict | list | tuple | Object) or hasattr(value, "__dataclass_fields__")
    if not is_container or isinstance(value, type) or id(value) in seen:
        return False
    seen.add(id(value))
    return True
