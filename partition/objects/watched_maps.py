"""Large maps of live objects, which note the entries that a callback uses.

So only these are checked, copied and packed when it ends. To a plugin they are ordinary maps. Copies of them,
also pickled ones, are plain: no method of `dict` makes a WatchedMap.

Invariant: an entry is noted before it is changed or handed out, because the time limit can interrupt a
callback anywhere. Functions in C that read a map without calling its methods, such as `orjson.dumps`, are not
noticed; they neither change entries nor keep them.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, ValuesView
from typing import Any, Self

_get, _get_item = dict.get, dict.__getitem__  # looked up once, for the most frequent calls


class WatchedMap(dict[str, Any]):
    """A map whose values cannot change in place, so only writes are noted.

    `used`: names of entries that were written or handed out; `removed`: those that were removed, and perhaps
    added again. `is_exposed`: any entry may have been handed out.
    """

    __slots__ = ("is_exposed", "removed", "used")

    def __init__(self, *entries: Any, **more: Any) -> None:
        super().__init__(*entries, **more)
        self.forget()

    def forget(self) -> None:
        """Forget the notes: the entries match the baseline, and only this map refers to them."""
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
        """A plain map with the same entries, of which nothing is noted."""
        return dict(dict.items(self))


class WatchedNestedMap(WatchedMap):
    """A map of lists or maps: what is handed out can change in place, too."""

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
    """A watched map of the same entries. `nested`: they can be lists or maps."""
    return (WatchedNestedMap if nested else WatchedMap)(value)


def without_watched(value: Any) -> Any:
    """A copy of a value, with plain maps in place of watched ones that a plugin has put into it."""
    if isinstance(value, WatchedMap):
        value = value.plain()
    if type(value) is dict:
        return {name: without_watched(item) for name, item in value.items()}
    return [without_watched(item) for item in value] if type(value) is list else value
