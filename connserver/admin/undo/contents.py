"""Says what the restore of an area does to an entity and its contents. Pure.

The game's rules are unknown, so every number and every item of a list counts as contents. An *exchange* is a
change of the entity by an action that also changed something outside the restore, such as an avatar.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final

from connserver.admin.history.change import Change, Fields, fields_of
from connserver.admin.history.differences import format_value
from connserver.admin.undo.plan import ObjectUndo
from connserver.world.entity import SERVER_FIELDS
from connserver.world.floors import SPAWN_ELEVATION
from partition.interface.objects import MASK, Masking

EARLIEST_TIMESTAMP: Final = 1e9
"""A larger float is a time, such as `ctx.now`, and no amount."""


def describe_entity(undo: ObjectUndo, exchanges: list[Change], masking: Masking) -> list[str]:
    """Return remarks on where an entity is, what it holds, and what its reversal duplicates or destroys."""
    return [
        *_describe_state(undo, masking),
        *_describe_amounts(undo.image.kind, exchanges, masking),
        *_describe_refunds(undo, exchanges),
    ]


def _game_fields(kind: str, fields: Fields | None, masking: Masking) -> Fields:
    visible = masking.apply(kind, fields or {})
    return {name: value for name, value in visible.items() if name not in SERVER_FIELDS and value != MASK}


def _describe_state(undo: ObjectUndo, masking: Masking) -> Iterator[str]:
    state = undo.after or undo.before or {}
    where = f"({state['spawn_x']:g}, {state['spawn_y']:g})"
    if (elevation := state.get(SPAWN_ELEVATION)) is not None:
        where += f" at elevation {elevation:g}"
    fields = _game_fields(undo.image.kind, state, masking)
    contents = ", ".join(f"{name} {format_value(value)}" for name, value in fields.items())
    if undo.before is None:
        yield f"returns to {where} with {contents}" if contents else f"returns to {where}"
    elif undo.after is None:
        yield f"was spawned at {where}"
        if contents:
            yield f"is removed with {contents}"
    else:
        yield f"spawned at {where}"


def _describe_amounts(kind: str, exchanges: list[Change], masking: Masking) -> Iterator[str]:
    """Players keep what they took from a chest that is refilled, and lose what they put into it."""
    # By label and user. An amount that was put in is negative.
    taken: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
    for change in reversed(exchanges):
        is_update = change.before is not None and change.after is not None
        for sign, image in ((1, change.before), (-1, change.after)):
            fields = _game_fields(kind, fields_of(image), masking)
            for label, amount in _amounts(fields, with_strings=is_update):
                taken[label][_author(change)] += sign * amount
    for sign, template in ((1, "DUPLICATES {}, taken by {}"), (-1, "DESTROYS {}, put in by {}")):
        items = []
        users: list[str] = []
        for label, by_user in taken.items():
            total = sign * sum(by_user.values())
            if total > 0:
                items.append(f"{total:g} {label}")
                users += [user for user, amount in by_user.items() if sign * amount > 0]
        if items:
            yield template.format(", ".join(items), ", ".join(dict.fromkeys(users)))


def _describe_refunds(undo: ObjectUndo, exchanges: list[Change]) -> Iterator[str]:
    for change in exchanges:
        if change.called == "undo":
            continue
        if undo.before is None and change.after is None:
            yield f"{_author(change)} keeps what its removal gave"
        elif undo.after is None and change.before is None:
            yield f"{_author(change)} gets no refund for it"


def _author(change: Change) -> str:
    if change.called == "undo":
        return "an undo"
    return change.user or "the server"


def _amounts(fields: Fields, *, with_strings: bool, prefix: str = "") -> Iterator[tuple[str, float]]:
    for name, value in fields.items():
        if isinstance(value, dict):
            yield from _amounts(value, with_strings=with_strings, prefix=f"{prefix}{name}.")
        elif type(value) is int or (type(value) is float and value < EARLIEST_TIMESTAMP):
            yield f"{prefix}{name}", value
        elif isinstance(value, list):
            yield from ((f"× {format_value(item)} in {prefix}{name}", 1) for item in value)
        elif isinstance(value, str) and value and with_strings:
            yield f"× {format_value(value)} in {prefix}{name}", 1


def strings_in(value: Any) -> Iterator[str | bytes]:
    """Yield the non-empty strings in a value, apart from the keys of maps."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from strings_in(item)
    elif isinstance(value, str | bytes) and value:
        yield value
