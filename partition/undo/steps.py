"""Splits the reversal of an object into the two phases of an undo, and checks it again when it runs. Pure.

An undo first takes from all objects and then gives to them. Giving must not fail, and players can see the
state between the phases, so only counters and plain additions to inventories wait for the second phase.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from hashlib import blake2b
from typing import Any, Final, NamedTuple

import msgpack

from partition.undo.links import Path
from partition.undo.reversal import (
    ABSENT,
    Difference,
    Fields,
    MergeRules,
    count_items,
    only_moves_items,
    other_differences,
    reversed_in,
    with_timers,
)

MAX_CONTEXT_BYTES: Final = 512
"""Larger unchanged fields are sent as digests, because an undo is a single message."""

ZONE_FIELDS: Final = ("zone", "epoch")
"""The stored fields of an entity that a handover changes."""


class Expectation(NamedTuple):
    """What the planner assumed about an object.

    `present` and `target` hold the fields that the undo changes, and `context` the others (see `context_of`).
    `new_timers` holds the arguments of the timers that were set on the object after the plan was made.
    """

    present: Fields | None
    target: Fields | None
    context: Fields
    has_timer: bool
    new_timers: Mapping[str, Any]

    def check(self, current: Fields | None, rules: MergeRules) -> None:
        """Raise Conflict unless the whole reversal can be merged with what has changed since the plan."""
        unchanged = dict(self.context)
        for name, value in (current or {}).items():
            if name in unchanged and _abridge(value) == unchanged[name]:
                unchanged[name] = value
        after, before = (
            None if part is None else {**unchanged, **part} for part in (self.present, self.target)
        )
        reversed_in(
            with_timers(current, self.new_timers), after, before, rules._replace(has_timer=self.has_timer)
        )


class Step(NamedTuple):
    """One phase of an undo on one object, which leads from the fields `after` to `before`.

    The first phase has an `expectation`, so that an undo is refused before anything is given.
    """

    after: Fields | None
    before: Fields | None
    counters: frozenset[str]
    expectation: Expectation | None

    def apply(self, current: Fields | None, sensitive: frozenset[str]) -> Fields | None:
        """Return the object's fields after the step, or raise Conflict."""
        rules = MergeRules(self.counters, sensitive)
        if self.expectation is not None:
            self.expectation.check(current, rules)
        if current is None or self.after is None or self.before is None:
            return reversed_in(current, self.after, self.before, rules)
        return reversed_in(current, {**current, **self.after}, {**current, **self.before}, rules)


def without_zone(entity: Fields) -> dict[str, Any]:
    """Return the fields of an entity that an undo compares."""
    return {name: value for name, value in entity.items() if name not in ZONE_FIELDS}


def context_of(fields: Fields, changed: Collection[str]) -> dict[str, Any]:
    """Return the fields that an undo leaves alone, with digests in place of large values."""
    return {name: _abridge(value) for name, value in fields.items() if name not in changed}


def _abridge(value: Any) -> Any:
    packed = msgpack.packb(value)
    return value if len(packed) <= MAX_CONTEXT_BYTES else blake2b(packed, digest_size=16).digest()


def intermediate_state(present: Fields | None, target: Fields | None, rules: MergeRules) -> Fields | None:
    """Return the state between the two phases."""
    if present is None or target is None:
        return None
    differences = other_differences(target, present, rules)
    only_gains = (
        not rules.has_timer and only_moves_items(differences, rules) and all(map(_is_gain, differences))
    )
    base, other = (present, target) if only_gains else (target, present)
    state: Fields = _with_lower_counters(base, other, (), rules)
    return state


def _is_gain(difference: Difference) -> bool:
    """Whether reversing the difference only adds items."""
    _, old, new = difference
    return new is ABSENT or (old is not ABSENT and not count_items(new) - count_items(old))


def _with_lower_counters(base: Any, other: Any, path: Path, rules: MergeRules) -> Any:
    if isinstance(base, dict) and isinstance(other, dict):
        return {
            name: _with_lower_counters(value, other.get(name), (*path, name), rules)
            for name, value in base.items()
        }
    return min(base, other) if rules.is_counter(path, base, other) else base
