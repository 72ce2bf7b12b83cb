"""Checks the reversal of an object again when it runs, because the game has gone on since the plan. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from hashlib import blake2b
from typing import Any, Final, NamedTuple

import msgpack

from partition.features.undo.reversal import (
    Fields,
    MergeRules,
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
                unchanged[name] = value  # in place of its digest
        after = None if self.present is None else {**unchanged, **self.present}
        before = None if self.target is None else {**unchanged, **self.target}
        current = with_timers(current, self.new_timers)
        reversed_in(current, after, before, rules._replace(has_timer=self.has_timer))


class Step(NamedTuple):
    """The reversal of one object, which leads from the fields `after` to `before`.

    Only the second phase in `two_phase_undos` has no `expectation`, because it must not be refused.

    An object that keeps changing by itself has `volatile`: the paths of the values that count as unchanged
    since the plan, whatever they are. If the step removes such an object, it may also have new timers, or be
    gone already.
    """

    after: Fields | None
    before: Fields | None
    counters: frozenset[str]
    expectation: Expectation | None
    volatile: Sequence[Sequence[Any]] | None = None

    def apply(self, current: Fields | None, declared: MergeRules) -> Fields | None:
        """Return the object's fields after the step, or raise Conflict."""
        rules = declared._replace(named=self.counters)
        expectation = self.expectation
        if self.volatile is not None and self.after is not None and expectation is not None:
            if self.before is None:  # the step removes the object
                if current is None:
                    return None
                expectation = expectation._replace(new_timers={})
            if current is not None:
                current, expectation = _ignoring(self.volatile, current, self.after, expectation)
        if expectation is not None:
            expectation.check(current, rules)
        if current is None or self.after is None or self.before is None:
            return reversed_in(current, self.after, self.before, rules)
        return reversed_in(current, {**current, **self.after}, {**current, **self.before}, rules)


def _ignoring(
    paths: Sequence[Sequence[Any]], current: Fields, planned: Fields, expectation: Expectation
) -> tuple[Fields, Expectation]:
    """Make the values at some paths look unchanged since the plan, such as the growth of a crop."""
    for path in paths:
        name = path[0]
        if name in planned:  # the undo changes this field, so pretend that it still has the planned value
            current = _with_value_of(planned, current, path)
        elif name in current:  # the field stays, so pretend that the plan has seen its current value
            expectation = expectation._replace(context={**expectation.context, name: current[name]})
    return current, expectation


def _with_value_of(source: Fields, fields: Fields, path: Sequence[Any]) -> Fields:
    """Return `fields` with the value that `source` has at a path."""
    name, *rest = path
    if name not in source:
        return {key: value for key, value in fields.items() if key != name}
    if rest and isinstance(source[name], dict) and isinstance(fields.get(name), dict):
        return {**fields, name: _with_value_of(source[name], fields[name], rest)}
    return {**fields, name: source[name]}


def undone_actions(undos: Mapping[bytes, Sequence[bytes]]) -> dict[bytes, bytes]:
    """Map the actions that are undone at present to their undos. An undo that was undone does not count."""
    undone: dict[bytes, bytes] = {}
    for undo in sorted(undos, reverse=True):
        if undo not in undone:
            undone |= dict.fromkeys(undos[undo], undo)
    return undone


def without_zone(entity: Fields) -> dict[str, Any]:
    """Return the fields of an entity that an undo compares."""
    return {name: value for name, value in entity.items() if name not in ZONE_FIELDS}


def context_of(fields: Fields, changed: Collection[str]) -> dict[str, Any]:
    """Return the fields that an undo leaves alone, with digests in place of large values."""
    return {name: _abridge(value) for name, value in fields.items() if name not in changed}


def _abridge(value: Any) -> Any:
    packed = msgpack.packb(value)
    return value if len(packed) <= MAX_CONTEXT_BYTES else blake2b(packed, digest_size=16).digest()
