"""Compares the declared types of two versions. Pure.

Invariant: without a difference, the new version reads every value of the old one with the same meaning. A
pair of shapes that no rule in `scalars` or `containers` recognizes as equal or wider is a difference.
"""

from __future__ import annotations

from collections.abc import Container, Iterator

from msgspec import Struct

from partition.versions.compatibility.containers import ShapeComparer
from partition.versions.compatibility.declarations import Declarations, Declared
from partition.versions.compatibility.differences import HARMFUL, Difference, Effect, Place
from partition.versions.compatibility.shapes import ANY, dotted


class Comparison(Struct, frozen=True):
    """The differences in the kinds and handlers that both versions declare, and what breaks clients."""

    kinds: dict[str, list[Difference]]
    handlers: dict[str, list[Difference]]
    client_breaks: list[str]


def compare(old: Declarations, new: Declarations) -> Comparison:
    """Find all that `new` may read otherwise than `old` has written it, and all that clients would notice."""
    return Comparison(
        {name: _differences(old.kinds[name], each) for name, each in new.kinds.items() if name in old.kinds},
        {
            name: [*_differences(old.handlers[name], each), *_retargeted(old.handlers[name], each, new.kinds)]
            for name, each in new.handlers.items()
            if name in old.handlers
        },
        [*_broken_requests(old, new), *_broken_updates(old, new)],
    )


def unreadable_by_old(old: Declared, new: Declared) -> list[str]:
    """Return the places where `new` can write values that `old` rejects, and that no migration covers."""
    forwards = _differences(old, new)
    places = {str(each.place) for each in forwards if each.effect is Effect.ONE_WAY}
    if old.schema == new.schema:
        migrated = {
            dotted(each.place.new[:1]) for each in forwards if each.effect not in (*HARMFUL, Effect.HIDES)
        }
        for each in _differences(new, old):
            if (
                each.effect in (Effect.REJECTS, Effect.UNLISTED)
                and dotted(each.place.old[:1]) not in migrated
            ):
                places.add(str(each.place))
    return sorted(places)


def _differences(old: Declared, new: Declared) -> list[Difference]:
    schema = new.schema and max(new.schema, old.schema + 1)
    place = Place(schema=schema, is_converted=old.schema != new.schema)
    retired = old.retired if old.schema else old.retired or {}
    return list(ShapeComparer(retired, is_kind=bool(schema)).compare(old.shape, new.shape, place))


def _retargeted(old: Declared, new: Declared, kinds: Container[str]) -> Iterator[Difference]:
    """The work of a removed kind waits for its return, and the scan reports that removal instead."""
    remaining = [each for each in old.targets if each in kinds]
    if remaining and new.targets and set(remaining).isdisjoint(new.targets):
        change = f"{new.shape.name} no longer runs on the kind {remaining[0]}"
        yield Difference(Effect.MISREADS, Place(), change, "keep it, and add another handler")


def _broken_requests(old: Declarations, new: Declarations) -> Iterator[str]:
    for name, declared in old.sent.items():
        if name not in new.sent:
            yield f"Released clients can no longer call {name}. Keep the method until they have updated."
            continue
        ignored = new.sent[name].is_open
        for each in _differences(declared, new.sent[name]):
            if not each.place.new and each.place.member in new.sent[name].supplied:
                yield (
                    f"Released clients may fail to call {name}: the server now fills `{each.place.member}`, "
                    "and refuses calls that send it. Release clients that omit it together with this update."
                )
            elif each.effect in HARMFUL or (each.effect is Effect.HIDES and (each.place.new or not ignored)):
                remedy = (
                    "accept both forms until they have updated"
                    if "converted=" in each.remedy
                    else each.remedy
                )
                yield f"Released clients may fail to call {name}: {each.change}. To prevent that, {remedy}."


def _broken_updates(old: Declarations, new: Declarations) -> Iterator[str]:
    """Clients are expected to tolerate further fields and enum members, but not replaced ones."""
    for name in (name for name in old.received if name in new.received):
        before, after = old.received[name], new.received[name]
        if any(
            ANY in slot.shape.options for each in (before, after) if (slot := each.shape.slots.get("result"))
        ):
            continue
        forwards, backwards = _differences(before, after), _differences(after, before)
        added = {str(each.place) for each in backwards if each.effect is Effect.UNLISTED}
        places = {str(each.place) for each in backwards if each.effect is Effect.REJECTS}
        places |= {
            str(each.place) for each in forwards if each.effect is Effect.MISREADS or str(each.place) in added
        }
        if places:
            yield (
                f"Released clients may misread {name}, because {', '.join(sorted(places))} changes or is "
                "removed. Update them first."
            )
