"""Computes the deltas of shared fields that clients receive, and applies them.

A delta is a map with up to three members, which are applied in this order:

* `gone`: the paths of deleted entries, such as `["pawns", "ann"]`.
* `set`: new values, nested in their maps: `{"pawns": {"ann": {"x": 5}}}` changes one coordinate.
* `splice`: items of `[path, at, dropped, added]`, each replacing `dropped` items of a list from index `at`.
  A list may have several, and each index refers to the result of the splices before it.

New keys go to the end of their map, so an entry that has moved is in both `gone` and `set`.

The full state is a delta against the empty state: `{"set": state}`.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import dropwhile
from typing import Any

from connserver.protocol.list_splices import list_splices
from connserver.protocol.model import Message, Value
from connserver.protocol.records import pack_record


def difference(old: Message, new: Message, *, splice: bool = True) -> Message:
    """Return the delta from `old` to `new`; empty if they are equal. Without `splice`, lists are replaced
    whole, and the order of keys is ignored.
    """
    gone: list[Value] = []
    splices: list[Value] | None = [] if splice else None
    changed = _changed(old, new, (), gone, splices)
    change: Message = {"gone": gone} if gone else {}
    if changed:
        change["set"] = changed
    if splices:
        change["splice"] = splices
    return change


def _changed(
    old: Any, new: Any, path: tuple[str, ...], gone: list[Value], splices: list[Value] | None
) -> Message:
    """Return the new values of one map. Deletions are appended to `gone` and list edits to `splices`.

    `splices` is None if lists are replaced whole and the order of keys is ignored.
    """
    changed: Message = {}
    for name in old:
        if name not in new:
            gone.append([*path, name])
    for name, value in new.items():
        before = old.get(name, _MISSING)
        cls = type(value)
        if cls is float:  # the most frequent case comes first
            if value != before or type(before) is not float:
                changed[name] = value
        elif before is value:
            pass
        elif cls is not type(before):
            changed[name] = value
        elif cls is dict:
            # A key that has moved is deleted and set again, which puts it at the end of the map.
            if splices is not None and (moved := before.keys() & appended_keys(before, value)):
                gone += [[*path, name, key] for key in before if key in moved]
                before = {key: item for key, item in before.items() if key not in moved}
            if inner := _changed(before, value, (*path, name), gone, splices):
                changed[name] = inner
        elif cls is not list:
            if before != value:
                changed[name] = value
        elif splices is None:
            if not _same(before, value):
                changed[name] = value
        else:
            for splice in list_splices(pack_record(before), pack_record(value)):
                splices.append([[*path, name], *splice])
    return changed


def appended_keys(old: Message, new: Message) -> list[str]:
    """Return the last keys of `new`, from the first that is new or out of the order of `old`."""
    old_keys, keys = list(old), list(new)
    if keys[: len(old_keys)] == old_keys:
        return keys[len(old_keys) :]
    # `in` consumes the iterator up to its match, so each key is searched only after the one before it.
    remaining = iter(old_keys)
    return list(dropwhile(lambda key: key in remaining, keys))


_MISSING: Any = object()


def _same(left: Any, right: Any) -> bool:
    """Whether a client sees no difference; 1 and True are different, as are 1 and 1.0."""
    if left is right:
        return True
    kind = type(left)
    if kind is not type(right) or left != right:
        return False
    if kind is list:
        return all(map(_same, left, right))
    if kind is dict:
        return list(left) == list(right) and all(map(_same, left.values(), right.values()))
    return True


class MergedDelta:
    """Merges consecutive deltas into one. None of them may contain `splice`."""

    def __init__(self) -> None:
        self._gone: dict[tuple[str, ...], None] = {}  # an ordered set of paths
        self._set: Message = {}

    def add(self, change: Message) -> None:
        """Merge the next delta, without modifying it."""
        self._gone |= {tuple(map(str, path)): None for path in _lists(change.get("gone"))}
        # If a map became a scalar and then a map again, its path is added to `_gone`. Otherwise the client
        # would merge the new map into its old one.
        apply(self._set, change, self._gone)

    @property
    def difference(self) -> Message:
        """The delta that has the effect of all merged ones."""
        delta: dict[str, Value] = {"gone": [list[Value](path) for path in self._gone], "set": self._set}
        return {name: value for name, value in delta.items() if value}


def apply(state: Message, change: Message, replaced: dict[tuple[str, ...], None] | None = None) -> None:
    """Apply a delta to a client's state, ignoring changes that do not match its structure.

    `replaced` collects the paths at which a map replaces a value of another type.
    """
    for path in _lists(change.get("gone")):
        parent = _lookup(state, path[:-1])
        if path and isinstance(parent, dict):
            parent.pop(str(path[-1]), None)
    changed = change.get("set")
    if isinstance(changed, dict):
        _merge(state, changed, (), replaced)
    for splice in _lists(change.get("splice")):
        match splice:
            case [list(path), int(at), int(dropped), list(added)]:
                target = _lookup(state, path)
                if isinstance(target, list):
                    target[at : at + dropped] = added


def _merge(
    into: Message, changed: Message, path: tuple[str, ...], replaced: dict[tuple[str, ...], None] | None
) -> None:
    """Set new values."""
    for name, value in changed.items():
        if isinstance(value, dict):
            inner = into.get(name)
            if not isinstance(inner, dict):
                if replaced is not None and name in into:
                    replaced[*path, name] = None
                inner = into[name] = {}
            _merge(inner, value, (*path, name), replaced)
        else:
            into[name] = value


def _lists(values: Value) -> Iterable[list[Value]]:
    return [item for item in values if isinstance(item, list)] if isinstance(values, list) else []


def _lookup(state: Message, path: list[Value]) -> Value:
    value: Value = state
    for name in path:
        if not isinstance(value, dict):
            return None
        value = value.get(str(name))
    return value
