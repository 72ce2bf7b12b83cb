"""Reverses one change of an object that may have been changed again since. Pure.

A change is known only by the object's fields before and after it, and values do not tell an amount from a
time or an ID. Only what the game has declared, or the operator has named, is therefore merged:

1. A *counter* is adjusted by the difference. It is a number, a list or set of items, or a map of either. But
   another field that has changed since may refer to an item, so only the operator can then have it taken out.
2. The other fields are restored if none of them has changed since. The game itself produced that state.

Anything else is a `Conflict`. The planner and the workers apply the same rule.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

import msgpack

from connserver.protocol.plain_values import plain_set

Fields = Mapping[str, Any]
Path: TypeAlias = tuple[Any, ...]
"""A field name, followed by keys of nested maps."""

ABSENT: Final[Any] = object()
"""Stands for the value of an entry that a map does not have."""


class Conflict(Exception):
    """A change cannot be reversed. The message follows the object's name and says why.

    `counters` names the values that prevent the reversal, but might not if they were known to be counters.
    """

    def __init__(self, reason: str, counters: tuple[str, ...] = ()) -> None:
        super().__init__(reason)
        self.counters = counters


class MergeRules(NamedTuple):
    """What is known about an object besides its values.

    `named`, `declared`: the paths of its counters, such as `stats.kills`, from the operator and from the
    game. `sets`: those that are sets. `sensitive`: fields that are never merged, so that no conflict quotes
    their contents. `has_timer`: the change includes a timer, which any field may rely on.
    """

    named: frozenset[str] = frozenset()
    declared: frozenset[str] = frozenset()
    sets: frozenset[str] = frozenset()
    sensitive: frozenset[str] = frozenset()
    has_timer: bool = False

    def is_counter(self, path: Path) -> bool:
        """Whether the value at `path` is a counter."""
        name = _dotted(path)
        return path[0] not in self.sensitive and (name in self.named or name in self.declared)


class Difference(NamedTuple):
    """A value that differs between two states. Either side may be `ABSENT`."""

    path: Path
    old: Any
    new: Any


def reversed_in(
    present: Fields | None, after: Fields | None, before: Fields | None, rules: MergeRules
) -> Fields | None:
    """Return `present` without the change from `before` to `after`, or raise Conflict.

    None means that the object does not exist.
    """
    if present is None and after is not None:
        raise Conflict("no longer exists")
    if present is not None and after is None:
        raise Conflict("exists again")
    if present is None or after is None or present == after:
        return before
    if before is None:
        raise Conflict("was changed")
    own = other_differences(before, after, rules)
    later = other_differences(after, present, rules)
    if later and (own or rules.has_timer):
        raise _unmergeable(own, later, rules)
    result = _merge_map(present, after, before, (), rules)
    if later and (losing := losing_items(present, result, rules)):
        raise Conflict(
            f"has a different {_dotted(later[0].path)} now, which may refer to {losing[0]}", losing
        )
    return result


def losing_items(old: Fields, new: Fields, rules: MergeRules) -> tuple[str, ...]:
    """Return the unnamed counters that lose an item between two states. An amount is no item."""
    names = []
    for path, was, now in _differences(old, new, (), MergeRules(sensitive=rules.sensitive)):
        if rules.is_counter(path) and _are(list, was, now) and _count_items(was) - _count_items(now):
            names.append(_dotted(path))
        elif len(path) > 1 and rules.is_counter(path[:-1]) and now is ABSENT and not _is_number(was):
            names.append(_dotted(path[:-1]))
    return tuple(name for name in dict.fromkeys(names) if name not in rules.named)


def with_timers(fields: Fields | None, timers: Mapping[str, Any]) -> Fields | None:
    """Add timers that were set after a change to an object's fields, so that they count as later changes.

    `timers` maps their names to their arguments.
    """
    if fields is None or not timers:
        return fields
    return {**fields, **{f"timer {name}": arguments for name, arguments in timers.items()}}


def other_differences(old: Fields, new: Fields, rules: MergeRules) -> list[Difference]:
    """List what differs between two states, apart from counters."""
    return list(_differences(old, new, (), rules))


def _differences(old: Fields, new: Fields, path: Path, rules: MergeRules) -> Iterator[Difference]:
    for name in {**old, **new}:
        difference = Difference((*path, name), old.get(name, ABSENT), new.get(name, ABSENT))
        if difference.old == difference.new:
            continue
        is_map = _are(dict, difference.old, difference.new)
        if rules.is_counter(difference.path) and (is_map or _is_number_or_list(difference)):
            continue
        if is_map and difference.path[0] not in rules.sensitive:
            yield from _differences(difference.old, difference.new, difference.path, rules)
        else:
            yield difference


def _unmergeable(own: list[Difference], later: list[Difference], rules: MergeRules) -> Conflict:
    """Explain why a change cannot be merged, and name the counters with which it could."""
    candidates = possible_counters(later, rules)
    if not rules.has_timer:
        candidates = tuple(dict.fromkeys(possible_counters(own, rules) + candidates))
    later_paths = {difference.path for difference in later}
    for path, _, _ in own:
        if path in later_paths:
            return Conflict(f"has a different {_dotted(path)} now", candidates)
    restored = "its timer" if rules.has_timer else _dotted(own[0].path)
    changed = _dotted(later[0].path)
    return Conflict(f"has a different {changed} now, which may depend on {restored}", candidates)


def possible_counters(differences: list[Difference], rules: MergeRules) -> tuple[str, ...]:
    """Return the counters that would cover all of these differences, or () if there are none."""
    names = []
    for difference in differences:
        path, old, new = difference
        is_entry = len(path) > 1
        if path[0] in rules.sensitive or _dotted(path) in rules.sets:
            return ()
        # The keys of a map can be players' input, which must not end up in a suggested command.
        if _is_number_or_list(difference) and str(path[-1]).isidentifier():
            name = path
        elif is_entry and (ABSENT in (old, new) or _is_number_or_list(difference)):
            name = path[:-1]
        else:
            return ()
        if not all(str(part).isidentifier() for part in name):
            return ()
        names.append(_dotted(name))
    return tuple(dict.fromkeys(names))


def _merge_map(
    present: Fields, after: Fields, before: Fields, path: Path, rules: MergeRules
) -> dict[str, Any]:
    result = dict(present)
    for name in {**after, **before}:
        values = (state.get(name, ABSENT) for state in (present, after, before))
        result[name] = _merge_value(*values, path=(*path, name), rules=rules)
    return {name: value for name, value in result.items() if value is not ABSENT}


def _merge_value(present: Any, after: Any, before: Any, *, path: Path, rules: MergeRules) -> Any:
    if after == before:
        return present
    if present == after:
        return before
    name = _dotted(path)
    values = present, after, before
    is_in_counter = len(path) > 1 and rules.is_counter(path[:-1])
    if rules.is_counter(path) or is_in_counter:
        amounts = [0 if is_in_counter and value is ABSENT else value for value in values]
        if all(map(_is_number, amounts)):
            amount = _merge_amount(*amounts, name=name)
            # A map in which entries come and go has none for 0.
            return ABSENT if not amount and ABSENT in values else amount
    if rules.is_counter(path) and _are(list, *values):
        return _merge_items(*values, name=name, is_set=name in rules.sets)
    if _are(dict, *values) and not is_in_counter:
        return _merge_map(*values, path, rules)
    raise Conflict(f"has {'no' if present is ABSENT else 'a different'} {name} now")


def _merge_amount(present: float, after: float, before: float, *, name: str) -> float:
    result = present + (before - after)
    was_never_negative = min(present, after, before) >= 0  # otherwise the game allows debts
    if result < 0 and was_never_negative:
        raise Conflict(f"has only {present} {name}, not {after - before}")
    return result


def _merge_items(
    present: list[Any], after: list[Any], before: list[Any], *, name: str, is_set: bool
) -> list[Any]:
    """Take back the items that a change has added to a list, and append those that it has removed."""
    old, new = _count_items(before), _count_items(after)
    added = new - old
    if missing := added - _count_items(present):
        example = msgpack.unpackb(next(iter(missing)), strict_map_key=False)
        raise Conflict(f"no longer has {example!r} in {name}")
    removed = old - new
    # Of several equal items, the last ones are taken back.
    kept = [item for item in reversed(present) if not _take(added, item)][::-1]
    returned = [item for item in before if _take(removed, item)]
    if not is_set:
        return kept + returned
    if duplicates := [item for item in returned if item in kept]:
        raise Conflict(f"has {duplicates[0]!r} in {name} again")
    return plain_set(kept + returned)


def _take(remaining: Counter[bytes], item: Any) -> bool:
    """Count one occurrence of an item off, and return whether one was left."""
    key = msgpack.packb(item)
    remaining[key] -= 1
    return remaining[key] >= 0


def _count_items(items: Iterable[Any]) -> Counter[bytes]:
    """Count how often each item occurs, by its packed form."""
    return Counter(map(msgpack.packb, items))


def _dotted(path: Path) -> str:
    return ".".join(map(str, path))


def _is_number_or_list(difference: Difference) -> bool:
    _, old, new = difference
    return _are(list, old, new) or (_is_number(old) and _is_number(new))


def _is_number(value: Any) -> bool:
    return type(value) in (int, float)


def _are(expected: type, *values: Any) -> bool:
    return all(type(value) is expected for value in values)
