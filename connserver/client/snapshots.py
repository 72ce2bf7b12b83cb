"""Copies of shared state that cost little even if it has long lists.

They rely on an invariant of deltas: the items of a list are replaced, but never changed in place.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from connserver.protocol.model import Value
from connserver.protocol.objects import copied


def snapshot(value: Value, list_type: type[list[Value]]) -> Value:
    """Copy what later deltas can change: the maps and lists of a value, but not the items of the lists."""
    if isinstance(value, dict):
        return {name: snapshot(item, list_type) for name, item in value.items()}
    return list_type(value) if isinstance(value, list) else value


def _after_copying(method: Callable[..., Any]) -> Any:
    """Wrap a method of `list` that exposes or moves any number of items."""

    def call(self: LazyCopy, *arguments: Any, **keywords: Any) -> Any:
        self._copy_items(range(len(self)))
        self._copied = None
        return method(self, *arguments, **keywords)

    return call


class LazyCopy(list[Value]):
    """A listener's deep copy of a list. Each item is copied when it is first read."""

    def __init__(self, items: Iterable[Value]) -> None:
        super().__init__(items)
        self._copied: set[int] | None = set()
        """The positions whose items are no longer shared with the state; None once that holds for all."""

    def _copy_items(self, positions: Iterable[int]) -> None:
        if self._copied is not None:
            for at in set(positions) - self._copied:
                super().__setitem__(at, copied(super().__getitem__(at)))
            self._copied.update(positions)

    def __getitem__(self, index: Any) -> Any:
        positions = range(len(self))[index]
        self._copy_items(positions if isinstance(index, slice) else [positions])
        return super().__getitem__(index)

    __radd__ = _after_copying(lambda self, other: NotImplemented)  # `list.__add__` then has the copies
    __reduce_ex__ = _after_copying(lambda self, protocol: (list, (list(self),)))


for _name in (
    *("__iter__", "__reversed__", "__setitem__", "__delitem__", "__add__", "__iadd__", "__mul__", "__rmul__"),
    *("__imul__", "append", "clear", "copy", "extend", "insert", "pop", "remove", "reverse", "sort"),
):
    setattr(LazyCopy, _name, _after_copying(getattr(list, _name)))
