"""Compares the declared types of two versions. Pure.

Invariant: without a difference, the new version reads every value of the old one with the same meaning. A
pair of shapes that no rule in `scalars` or `containers` recognizes as equal or wider is a difference.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping

from msgspec import Struct

from connserver.cluster.findings import Finding
from connserver.plugin.migrations import DeclaredMigration
from partition.objects.schema.kinds import Kind
from partition.versions.compatibility.containers import ShapeComparer
from partition.versions.compatibility.declarations import Declarations, Declared
from partition.versions.compatibility.differences import HARMFUL, Difference, Effect, Place
from partition.versions.compatibility.shapes import ANY, dotted


class Comparison(Struct, frozen=True):
    """The differences in the kinds and handlers that both versions declare, and what breaks clients."""

    kinds: dict[str, list[Difference]]
    handlers: dict[str, list[Difference]]
    client_breaks: list[Finding]


def compare(old: Declarations, new: Declarations) -> Comparison:
    """Find all that `new` may read otherwise than `old` has written it, and all that clients would notice."""
    kinds = {
        name: _differences(old.kinds[name], each) for name, each in new.kinds.items() if name in old.kinds
    }
    handlers = {}
    for name, handler in new.handlers.items():
        if former := old.handlers.get(name):
            handlers[name] = [*_differences(former, handler), *_retargeted(former, handler, new.kinds)]
    return Comparison(kinds, handlers, [*_broken_requests(old, new), *_broken_updates(old, new)])


def unreadable_by_old(old: Declared, new: Declared) -> list[str]:
    """Return the places where `new` can write values that `old` rejects, and that no migration covers."""
    forwards = _differences(old, new)
    places = {str(each.place) for each in forwards if each.effect is Effect.ONE_WAY}
    if old.schema != new.schema:
        return sorted(places)  # the kind's migration down is trusted with the rest
    migrations = [each for each in forwards if each.effect not in (*HARMFUL, Effect.HIDES)]
    migrated_fields = {dotted(each.place.new[:1]) for each in migrations}
    for backwards in _differences(new, old):
        is_rejected = backwards.effect in (Effect.REJECTS, Effect.UNLISTED)
        field = dotted(backwards.place.old[:1])
        if is_rejected and field not in migrated_fields:
            places.add(str(backwards.place))
    return sorted(places)


def _differences(old: Declared, new: Declared) -> list[Difference]:
    if new.schema:  # only kinds have one
        place = Place(schema=max(new.schema, old.schema + 1), is_converted=old.schema != new.schema)
        comparer = ShapeComparer(old.retired, is_kind=True)
    else:
        place = Place()
        comparer = ShapeComparer(old.retired or {}, is_kind=False)
    return list(comparer.compare(old.shape, new.shape, place))


def revealed_fields(old: Declarations, new: Declarations, kinds: Mapping[str, Kind]) -> Iterator[Finding]:
    """Yield the existing fields whose values would reach further clients. `kinds` are those of `new`."""
    for name, kind in kinds.items():
        label = f"the kind {name}"
        if label not in old.received:
            continue
        for field in old.kinds[name].shape.declared:
            before = old.received[label].restricted.get(field)
            after = new.received[label].restricted.get(_migrated_name(field, old.kinds[name].schema, kind))
            if after is not None and (before is None or any(map(_is_wider, after, before))):
                text = (
                    f"In {label}, {field} becomes visible to more clients, which get the values that it has "
                    "hidden from them. To prevent that, keep it as it was declared, and add another field."
                )
                yield Finding("revealed", "harm", text)


def _is_wider(after: frozenset[str], before: frozenset[str]) -> bool:
    return bool(before) and not (after and after <= before)


def _migrated_name(field: str, schema: int, kind: Kind) -> str:
    """Return the field of `kind` that gets the value of a field of `schema`, or "" if that is dropped."""
    up = range(schema + 1, kind.schema + 1)
    down = range(schema - 1, kind.schema - 1, -1)
    for step in (*map(kind.up.get, up), *map(kind.down.get, down)):
        if isinstance(step, DeclaredMigration):
            moves = list(step.moved.items())
            if down:
                moves.reverse()
            for source, target in moves:
                if "." not in source:  # a rename swaps two fields if both exist
                    field = {source: target, target: source}.get(field, field)
            if field in step.dropped:
                return ""
    return field


def _retargeted(old: Declared, new: Declared, kinds: Container[str]) -> Iterator[Difference]:
    """The work of a removed kind waits for its return, and the scan reports that removal instead."""
    remaining = [each for each in old.targets if each in kinds]
    if remaining and new.targets and set(remaining).isdisjoint(new.targets):
        change = f"{new.shape.name} no longer runs on the kind {remaining[0]}"
        yield Difference(Effect.MISREADS, Place(), change, "keep it, and add another handler")


def _broken_requests(old: Declarations, new: Declarations) -> Iterator[Finding]:
    """Removing a method or limiting its values shuts clients out on purpose. Any other break is a harm."""
    for name, declared in old.sent.items():
        if name not in new.sent:
            text = f"Released clients can no longer call {name}. Keep the method until they have updated."
            yield Finding("client", "note", text)
            continue
        method = new.sent[name]
        for each in _differences(declared, method):
            is_argument = not each.place.new  # as opposed to something inside one
            accepts_unknown = is_argument and method.is_open
            if each.effect in HARMFUL or (each.effect is Effect.HIDES and not accepts_unknown):
                remedy = each.remedy
                if "converted=" in remedy:  # conversions never run on what clients send
                    remedy = "accept both forms until they have updated"
                text = f"Released clients may fail to call {name}: {each.change}. To prevent that, {remedy}."
                is_limit = each.effect in (Effect.LIMITS, Effect.UNLISTED)
                yield Finding("client", "note" if is_limit else "harm", text)


def _is_untyped_reply(received: Declared) -> bool:
    result = received.shape.slots.get("result")
    return result is not None and ANY in result.shape.options


def _broken_updates(old: Declarations, new: Declarations) -> Iterator[Finding]:
    """Clients are expected to tolerate further fields and enum members, but not replaced ones.

    The server cannot know whether they have been updated, so these are notes.
    """
    for name, before in old.received.items():
        after = new.received.get(name)
        if after is None or _is_untyped_reply(before) or _is_untyped_reply(after):
            continue
        forwards = _differences(before, after)
        backwards = _differences(after, before)
        with_new_members = {str(each.place) for each in backwards if each.effect is Effect.UNLISTED}
        places = {str(each.place) for each in backwards if each.effect is Effect.REJECTS}
        places |= {
            str(each.place)
            for each in forwards
            if each.effect is Effect.MISREADS or str(each.place) in with_new_members
        }
        if places:
            text = (
                f"Released clients may misread {name}, because {', '.join(sorted(places))} changes or is "
                "removed. Update them first."
            )
            yield Finding("client", "note", text)
