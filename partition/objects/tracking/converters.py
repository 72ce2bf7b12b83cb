"""Wraps the library functions that would otherwise take values out of tracked fields unnoticed.

* `msgspec.convert` reads a dict without calling its methods, and its result shares every value that needs no
  conversion. A change to such a value would be neither stored nor rolled back.
* `dataclasses.replace` and the module `copy` make new records, which would lack their originals' invisible
  members.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Callable
from functools import cache, wraps
from gc import get_referents
from typing import Any

import msgspec

from connserver.protocol.objects import Object
from partition.objects.tracking.origins import note_copy
from partition.objects.tracking.watched_maps import WatchedNestedMap


@cache
def install() -> None:
    """Wrap the functions in this process, before any plugin imports them."""
    convert = msgspec.convert

    @wraps(convert)
    def convert_exposed(obj: Any, *arguments: Any, **options: Any) -> Any:
        _expose(obj)
        return convert(obj, *arguments, **options)

    msgspec.convert = convert_exposed
    # The public functions call these, so it does not matter whether a plugin has imported them already.
    copiers: list[tuple[dict[Any, Any], Any]] = [
        (vars(dataclasses), "_replace"),
        (vars(copy), "_reconstruct"),
        (vars(copy).get("_deepcopy_dispatch", {}), dict),
    ]
    for table, name in copiers:
        if name in table:
            table[name] = _noting_copies(table[name])


def _noting_copies(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def call(original: Any, /, *arguments: Any, **options: Any) -> Any:
        result = function(original, *arguments, **options)
        note_copy(original, result)
        return result

    return call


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
