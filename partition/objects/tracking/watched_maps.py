"""Large maps of live objects, which record the entries that a callback uses.

Only those entries are checked, copied and packed when the callback ends. To a plugin they are ordinary maps.
Their copies, including pickled ones, are plain: no method of `dict` creates a WatchedMap.

Invariant: an entry is recorded before it is changed or returned, because the time limit can interrupt a
callback anywhere. C functions that read a map without calling its methods, such as `orjson.dumps`, are not
detected. That is harmless unless they keep entries; see `converters`.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterable, Iterator, ValuesView
from itertools import repeat
from typing import Any, Self

from connserver.protocol.objects import IMMUTABLE_TYPES
from connserver.protocol.plain_values import ArgumentTuple, builtin_scalar

_get, _get_item = dict.get, dict.__getitem__  # looked up once, for the most frequent calls


class WatchedMap(dict[str, Any]):
    """A map of immutable values, in which only writes are recorded.

    `used` holds the keys that were written or returned, and `removed` those that were removed and perhaps
    added again. `is_exposed` says that any entry may have been returned.
    """

    __slots__ = ("is_exposed", "removed", "used")

    def __init__(self, *entries: Any, **more: Any) -> None:
        super().__init__(*entries, **more)
        self.forget()

    def forget(self) -> None:
        """Clear the records, once the entries match the baseline and only this map refers to them."""
        self.used: set[Any] = set()
        self.removed: set[Any] = set()
        self.is_exposed = False

    def __setitem__(self, name: str, value: Any) -> None:
        self.used.add(name)
        dict.__setitem__(self, name, value)

    def __delitem__(self, name: str) -> None:
        self.removed.add(name)
        dict.__delitem__(self, name)

    def __ior__(self, other: Any) -> Self:  # type: ignore[override, misc]
        self.update(other)
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)

    def setdefault(self, name: str, default: Any = None) -> Any:
        self.used.add(name)
        return dict.setdefault(self, name, default)

    def update(self, *entries: Any, **more: Any) -> None:
        new = dict(*entries, **more)
        self.used.update(new)
        dict.update(self, new)

    def pop(self, name: str, *default: Any) -> Any:
        self.removed.add(name)
        return dict.pop(self, name, *default)

    def popitem(self) -> tuple[str, Any]:
        for name in reversed(self):
            return name, self.pop(name)
        raise KeyError("popitem(): dictionary is empty")

    def clear(self) -> None:
        self.removed.update(self)
        dict.clear(self)

    fromkeys = staticmethod(dict.fromkeys)  # type: ignore[assignment]

    def plain(self) -> dict[str, Any]:
        """Return a plain dict with the same entries, without recording their use."""
        return dict(dict.items(self))


class WatchedNestedMap(WatchedMap):
    """A map of lists or maps. Reads are recorded too, because the values can change in place."""

    __slots__ = ()

    def __getitem__(self, name: str) -> Any:
        self.used.add(name)
        return _get_item(self, name)

    def __iter__(self) -> Iterator[str]:
        """Overridden, so that the interpreter reads the entries by `__getitem__` when it copies or merges."""
        return dict.__iter__(self)

    def get(self, name: str, default: Any = None) -> Any:
        self.used.add(name)
        return _get(self, name, default)

    def values(self) -> ValuesView[Any]:  # type: ignore[override]
        self.is_exposed = True
        return dict.values(self)

    def items(self) -> ItemsView[str, Any]:  # type: ignore[override]
        self.is_exposed = True
        return dict.items(self)


def watched(value: dict[str, Any], *, nested: bool) -> WatchedMap:
    """Return a watched map with the same entries. `nested` says that they can be lists or maps."""
    return (WatchedNestedMap if nested else WatchedMap)(value)


def entries_at(value: dict[Any, Any], keys: Iterable[Any]) -> list[Any]:
    """Return the values for these keys, without recording their use."""
    return list(map(_get_item, repeat(value), keys))


def normalized(value: Any) -> Any:
    """Return a copy of a value with the exact types that checks require, wherever nothing is lost by that.

    It converts watched maps, numpy scalars, members of a `StrEnum` or `IntEnum`, and a `Ref` that is a key.
    """
    if type(value) in IMMUTABLE_TYPES:
        return value
    if type(value) is dict or isinstance(value, WatchedMap):
        return {builtin_scalar(name): normalized(item) for name, item in dict.items(value)}
    return [*map(normalized, value)] if type(value) in (list, ArgumentTuple) else builtin_scalar(value)
