"""Reverses one change of an object that may have been changed again since. Pure.

A change is known only by the object's fields before and after it, and the game's invariants are unknown. The
rule is therefore conservative:

1. *Counters* are adjusted by the difference, but never below zero. A counter cannot be told from a timestamp,
   a maximum or an id by its values, so it is recognized by its name. A missing entry of a map counts as 0.
2. The other fields are restored if none of them has changed since. The game itself produced that state.
3. Otherwise the change must only have added and removed items of *inventories*: entries of maps, and strings
   or records in lists that grow at the end. These items are taken back or returned, unless `links` finds
   that something else in the object depends on them.

Anything else is a `Conflict`. The planner and the workers apply the same rule.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgpack

from partition.features.undo.links import Conflict, Path, States, check_links, describe_path

Fields = Mapping[str, Any]

COUNTER_NAMES: Final = frozenset({
    "amount", "bag", "balance", "bank", "cash", "coins", "credits", "crystals", "diamonds", "gems", "gold",
    "inventory", "items", "money", "quantity", "resources", "silver", "stock", "tickets", "tokens", "wallet",
})  # fmt: skip
"""A number is a counter if it, or the map that contains it, has one of these names."""

ABSENT: Final[Any] = object()
"""Stands for the value of an entry that a map does not have."""


class MergeRules(NamedTuple):
    """What is known about an object besides its values.

    `counters`: further names of counters. `sensitive`: fields that are never merged, so that no conflict
    quotes their contents. `has_timer`: the change includes a timer, which any field may rely on.
    """

    counters: frozenset[str] = frozenset()
    sensitive: frozenset[str] = frozenset()
    has_timer: bool = False

    def is_counter(self, path: Path, *values: Any) -> bool:
        """Whether these values, all found at `path`, are those of a counter."""
        return all(type(value) in (int, float) for value in values) and self.names_amounts(path)

    def names_amounts(self, path: Path) -> bool:
        """Whether the name at `path`, or that of the map around it, says that it holds amounts or items."""
        return path[0] not in self.sensitive and any(
            name in self.counters or str(name).lower() in COUNTER_NAMES for name in path[-2:]
        )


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
    if later:  # more than counters has changed since, so only rule 3 can apply
        is_mergeable = not rules.has_timer and only_moves_items(own, rules)
        if not is_mergeable:
            raise _unmergeable(own, later, rules)
    result = _merge_map(present, after, before, (), rules)
    if own and later:
        check_links(States(before, after, present), result, rules.is_counter, rules.sensitive)
    return result


def with_timers(fields: Fields | None, timers: Mapping[str, Any]) -> Fields | None:
    """Add timers that were set after a change to an object's fields, so that they count as later changes.

    `timers` maps their names to their arguments.
    """
    if fields is None or not timers:
        return fields
    return {**fields, **{f"timer {name}": arguments for name, arguments in timers.items()}}


def other_differences(old: Fields, new: Fields, rules: MergeRules) -> list[Difference]:
    """List what differs between two states, apart from counters."""
    return [
        difference for difference in _differences(old, new, (), rules) if not rules.is_counter(*difference)
    ]


def _differences(old: Fields, new: Fields, path: Path, rules: MergeRules) -> Iterator[Difference]:
    for name in {**old, **new}:
        difference = Difference((*path, name), old.get(name, ABSENT), new.get(name, ABSENT))
        if difference.old == difference.new:
            continue
        if _are(dict, difference.old, difference.new) and difference.path[0] not in rules.sensitive:
            yield from _differences(difference.old, difference.new, difference.path, rules)
        else:
            yield difference


def only_moves_items(differences: list[Difference], rules: MergeRules) -> bool:
    """Whether a change only adds items to inventories and removes items from them.

    Lists that grow or shrink in step are taken for parallel lists, not for inventories.
    """
    growths = [len(new) - len(old) for _, old, new in differences if _are(list, old, new)]
    has_parallel_lists = len(set(growths)) < len(growths)
    return not has_parallel_lists and all(_moves_items(difference, rules) for difference in differences)


def _moves_items(difference: Difference, rules: MergeRules) -> bool:
    path, old, new = difference
    if path[0] in rules.sensitive:
        return False
    if old is ABSENT or new is ABSENT:
        return len(path) > 1  # an entry of a map is an item, but a field of the object is not
    return _is_inventory(difference, rules)


def _is_inventory(difference: Difference, rules: MergeRules) -> bool:
    """Whether both sides are lists of items, and `new` is `old` with some removed and others appended."""
    path, old, new = difference
    if not _are(list, old, new) or "" in old + new:  # "" marks an empty slot
        return False
    # Lists of integers are usually positional, unless their name says that they hold item ids.
    item_types = (str, dict, int) if rules.names_amounts(path) else (str, dict)
    if not any(_are(item_type, *old, *new) for item_type in item_types):
        return False
    kept = (count_items(old) & count_items(new)).total()
    # The kept items must come first, in their former order. Each `in` consumes the iterator up to its match.
    remaining = iter(old)
    return all(item in remaining for item in new[:kept])


def _unmergeable(own: list[Difference], later: list[Difference], rules: MergeRules) -> Conflict:
    """Explain why a change cannot be merged, and name the numbers that prevent it."""
    blocking = [difference for difference in own if not _moves_items(difference, rules)]
    candidates = _integer_names(later, rules)
    if not candidates and not rules.has_timer:
        candidates = _integer_names(blocking, rules)
    later_paths = {difference.path for difference in later}
    for path, _, _ in blocking or own:
        if path in later_paths:
            names = _integer_names(blocking, rules) or candidates
            return Conflict(f"has a different {describe_path(path)} now", names)
    restored = "its timer" if rules.has_timer else describe_path((blocking or own)[0].path)
    changed = describe_path(later[0].path)
    return Conflict(f"has a different {changed} now, which may depend on {restored}", candidates)


def _integer_names(differences: list[Difference], rules: MergeRules) -> tuple[str, ...]:
    """The names of the differing values, if all of them are integers."""
    if all(_are(int, old, new) and path[0] not in rules.sensitive for path, old, new in differences):
        return tuple(dict.fromkeys(str(path[-1]) for path, _, _ in differences))
    return ()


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
    if rules.is_counter(path, present, after, before):
        result = present + (before - after)
        was_never_negative = min(present, after, before) >= 0  # otherwise the game allows debts
        if result < 0 and was_never_negative:
            raise Conflict(f"has only {present} {describe_path(path)}, not {after - before}")
        return result
    amounts = [0 if value is ABSENT else value for value in (present, after, before)]
    is_counter_in_map = len(path) > 1 and rules.is_counter(path, *amounts)
    if is_counter_in_map:
        _, amount_after, amount_before = amounts
        gives_back = amount_before > amount_after
        if present is not ABSENT or gives_back:  # nothing can be taken from a missing entry
            amount = _merge_value(*amounts, path=path, rules=rules)
            return amount or ABSENT  # a map of counters in which entries come and go has none for 0
    if _are(dict, present, after, before):
        return _merge_map(present, after, before, path, rules)
    if all(_is_inventory(Difference(path, *pair), rules) for pair in ((before, after), (after, present))):
        return _merge_inventory(present, after, before, describe_path(path))
    raise Conflict(f"has {'no' if present is ABSENT else 'a different'} {describe_path(path)} now")


def _merge_inventory(present: list[Any], after: list[Any], before: list[Any], name: str) -> list[Any]:
    """Take back the items that a change has added to a list, and return those that it has removed."""
    old, new = count_items(before), count_items(after)
    added = new - old
    if missing := added - count_items(present):
        example = msgpack.unpackb(next(iter(missing)), strict_map_key=False)
        raise Conflict(f"no longer has {example!r} in {name}")
    if len(before) == len(after) == len(present):
        raise Conflict(f"has a different {name} now, which may be a list of fixed length")
    removed = old - new
    returned = [item for item in before if _take(removed, item)]
    result = _without(present, added) + returned
    # A list that the game has always kept sorted stays sorted.
    if any(_are(sortable, *before, *after, *present) for sortable in (str, int)):
        for is_descending in (False, True):
            if all(items == sorted(items, reverse=is_descending) for items in (before, after, present)):
                return sorted(result, reverse=is_descending)
    return result


def _without(items: list[Any], removed: Counter[bytes]) -> list[Any]:
    """Remove these items from a list. Of several equal items, the last ones are removed."""
    removed = Counter(removed)
    return [item for item in reversed(items) if not _take(removed, item)][::-1]


def _take(remaining: Counter[bytes], item: Any) -> bool:
    """Count one occurrence of an item off, and return whether one was left."""
    key = msgpack.packb(item)
    remaining[key] -= 1
    return remaining[key] >= 0


def count_items(items: Iterable[Any]) -> Counter[bytes]:
    """Count how often each item occurs, by its packed form."""
    return Counter(map(msgpack.packb, items))


def _are(expected: type, *values: Any) -> bool:
    return all(type(value) is expected for value in values)
