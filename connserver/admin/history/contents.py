"""Says what the restore of an area does to an entity and its contents. Pure.

The game's rules are unknown, so every number and every item of a list counts as contents. An *exchange* is a
change of the entity by an action that also changed something outside the restore, such as an avatar.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from connserver.admin.history.change import Change, fields_of
from connserver.admin.history.differences import format_value
from connserver.admin.history.plan import ObjectUndo
from connserver.world.entity import SERVER_FIELDS
from partition.objects.masking import MASK, Masking
from partition.undo.reversal import Fields


def describe_entity(undo: ObjectUndo, exchanges: list[Change], masking: Masking) -> list[str]:
    """Return remarks on where an entity is, what it holds, and what its reversal duplicates or destroys."""
    kind, state = undo.image.kind, undo.after or undo.before or {}

    def game_fields(fields: Fields | None) -> Fields:
        visible = masking.apply(kind, fields or {})
        return {name: value for name, value in visible.items() if name not in SERVER_FIELDS and value != MASK}

    where = f"({state['spawn_x']:g}, {state['spawn_y']:g})"
    held = ", ".join(f"{name} {format_value(value)}" for name, value in game_fields(state).items())
    if undo.before is not None and undo.after is not None:
        remarks = [f"spawned at {where}"]
    else:
        verb = "returns to" if undo.before is None else "was spawned at"
        remarks = [f"{verb} {where}" + (f" with {held}" if held and undo.before is None else "")]
        remarks += [f"is removed with {held}"] if held and undo.after is None else []
    taken: dict[str, float] = defaultdict(float)
    for change in exchanges:
        is_update = change.before is not None and change.after is not None
        for sign, image in ((1, change.before), (-1, change.after)):
            for label, amount in _amounts(game_fields(fields_of(image)), with_strings=is_update):
                taken[label] += sign * amount
    who = ", ".join(dict.fromkeys(change.user or "the server" for change in reversed(exchanges)))
    for sign, words in ((1, "DUPLICATES {}, taken by {}"), (-1, "DESTROYS {}, put in by {}")):
        if items := [f"{sign * amount:g} {label}" for label, amount in taken.items() if sign * amount > 0]:
            remarks.append(words.format(", ".join(items), who))
    for change in exchanges:
        if undo.before is None and change.after is None:
            remarks.append(f"{change.user or 'the server'} keeps what its removal gave")
        elif undo.after is None and change.before is None:
            remarks.append(f"{change.user or 'the server'} gets no refund for it")
    return remarks


def _amounts(fields: Fields, *, with_strings: bool, prefix: str = "") -> Iterator[tuple[str, float]]:
    for name, value in fields.items():
        if isinstance(value, dict):
            yield from _amounts(value, with_strings=with_strings, prefix=f"{prefix}{name}.")
        elif type(value) in (int, float):
            yield f"{prefix}{name}", value
        elif isinstance(value, list):
            yield from ((f"× {format_value(item)} in {prefix}{name}", 1) for item in value)
        elif isinstance(value, str) and value and with_strings:
            yield f"× {format_value(value)} in {prefix}{name}", 1


def strings_in(value: Any) -> Iterator[str | bytes]:
    """Yield the non-empty strings in a value, apart from the keys of maps."""
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from strings_in(item)
    elif isinstance(value, str | bytes) and value:
        yield value
