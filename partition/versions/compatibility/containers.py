"""The rules of `comparison` for records, unions, sequences and maps."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from connserver.protocol.plain_values import plain_set
from partition.versions.compatibility.declarations import GAME_CODE
from partition.versions.compatibility.differences import SILENT, Difference, Effect, Place
from partition.versions.compatibility.scalars import compare_limits, compare_members, is_wider
from partition.versions.compatibility.shapes import ANY, EACH, Keys, Option, Shape, Slot, dotted, values_at

_SEQUENCES: Final = {"list", "set", "tuple"}


class ShapeComparer:
    """Compares the shapes in one kind or handler; see `Declared.retired`."""

    def __init__(self, retired: Mapping[str, Shape] | None, *, is_kind: bool) -> None:
        self._retired = retired
        self._is_kind = is_kind

    def compare(self, old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
        """Yield the differences at a place and inside it."""
        forms = {old.form, new.form}
        if "union" in forms:
            yield from self._options(old, new, place)
            return
        yield from compare_limits(old, new, place)
        if old.form != new.form and old.has_migrations:
            yield Difference(Effect.MIGRATES, place, f"{place} may lose the migrations of {old}")
        if forms <= {"choice", "flags"}:
            yield from compare_members(old, new, place, self._retired or {})
        if forms == {"record"}:
            yield from self._records(old, new, place)
        elif forms == {"map"}:
            yield from self.compare(old.items[0], new.items[0], _into(place, Keys(old.items[0])))
            yield from self.compare(old.items[1], new.items[1], _into(place, EACH))
        elif forms <= _SEQUENCES:
            yield from self._sequences(old, new, place)
        elif forms == {"reference"}:
            if old.labels and new.labels and set(old.labels).isdisjoint(new.labels):
                yield replace(_retyped(old, new, place), effect=Effect.MISREADS, affects=bool)
        elif not is_wider(old, new):
            yield from self._rejected(old, new, place)
            yield from self._reshaped(old, new, place)

    def _reshaped(self, old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
        """Find what is lost or misread even in the values that fit another form."""
        item = old.items[1] if old.form == "map" else ANY
        if (old.form, new.form) == ("record", "map"):
            for name, slot in old.slots.items():
                yield from self.compare(slot.shape, new.items[1], _into(place, name))
        elif new.form == "record" and dict in old.classes:
            yield replace(
                _retyped(old, new, place),
                effect=Effect.MISREADS,
                affects=lambda value: isinstance(value, dict) and not value.keys() <= new.slots.keys(),
            )
            for name, slot in new.slots.items():
                yield from self.compare(item, slot.shape, _into(place, name))
        elif old.form == "any" and new.form in (*_SEQUENCES, "map"):
            untyped = Shape("map", items=(ANY, ANY)) if new.form == "map" else Shape("list", items=(ANY,))
            yield from self.compare(untyped, new, place)

    def _options(self, old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
        """Compare each old option with its successor, and with other new ones that may take its values."""
        for option in old.options:
            path = place.old if old is option else (*place.old, Option(old, option))
            candidates = [each for each in new.options if each.classes & option.classes]
            if not candidates:
                yield from self._rejected(old, new, replace(place, old=path))
                continue
            successor = max(candidates, key=lambda each: _likeness(option, each))
            for at, each in enumerate(candidates):
                step = () if new is each else (Option(new, each),)
                here = replace(place, old=path + step, new=place.new + step)
                if each is successor:
                    yield from self.compare(option, each, replace(here, old=path))
                elif old == new or _are_distinct(option, each, is_first=at < candidates.index(successor)):
                    continue
                elif not (each.is_plain and not successor.is_plain):  # options with classes come first
                    yield from (found for found in self.compare(option, each, here) if found.effect in SILENT)
                is_other_class = option.name and each.name and option.name != each.name
                if is_other_class and (
                    each is not successor or any(each.name == was.name for was in old.options)
                ):
                    change = f"{option} in {place} is read as {each}"
                    remedy = f"keep {option} before {each}, and give each a `Literal` field of its own"
                    yield Difference(Effect.MISREADS, here, change, remedy)

    def _rejected(self, old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
        yield (retyped := _retyped(old, new, place))
        if not self._is_kind:
            return
        # A field's reader is lenient: it takes a string or a map for a list, and any integer for a reference.
        coerced: set[type] = set()
        if list in new.classes:
            coerced |= {dict, str, bytes}
        if old.form != "any" and any(option.form in ("reference", "id") for option in new.options):
            coerced |= {int, bool}
        coerced -= new.classes
        if coerced:
            yield replace(retyped, effect=Effect.MISREADS, affects=lambda value: type(value) in coerced)

    def _sequences(self, old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
        retyped = _retyped(old, new, place)
        if new.form == "set" and (old.form != "set" or old.items[0].slots.keys() - new.items[0].slots):
            change, affects = f"{place} loses duplicates as a {new}", partial(_has_duplicates, new.items[0])
            yield replace(retyped, effect=Effect.MISREADS, change=change, affects=affects)
        if new.form == "tuple" and (old.form, len(old.items)) != ("tuple", len(new.items)):
            yield replace(retyped, change=f"{place} now needs {len(new.items)} items")
        moves = [(at, new.labels.index(label)) for at, label in enumerate(old.labels) if label in new.labels]
        if any(at != to for at, to in moves):
            yield Difference(
                Effect.MISREADS,
                place,
                f"the fields of {new} change places",
                f"keep the order {', '.join(old.labels)}",
                lambda value: any(values_at(value, (at,)) != values_at(value, (to,)) for at, to in moves),
            )
        lengths = [len(each.items) for each in (old, new) if each.form == "tuple"]
        for at in range(min(lengths, default=1)):
            items = (each.items[at if each.form == "tuple" else 0] for each in (old, new))
            yield from self.compare(next(items), next(items), _into(place, at if lengths else EACH))

    def _records(self, old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
        place = replace(place, owner=new.name, schema=0 if place.new else place.schema)
        filled = {new.slots[name].name: slot for name, slot in old.declared.items() if name in new.slots}
        added = {name: slot for name, slot in new.declared.items() if name not in filled}
        removed = old.declared.keys() - new.slots.keys()
        one_way = {slot.name for name, slot in old.slots.items() if slot.is_one_way and name in added}
        for stored, slot in old.slots.items():
            here = replace(place, member=stored)
            if not slot.name:
                continue
            if stored not in new.slots and stored in one_way:
                remedy = "first deploy a version whose `converted` has a function for the way back"
                yield Difference(
                    Effect.LOSES, here, f"{here} is not converted back", remedy, _holds(stored, "")
                )
            elif stored not in new.slots:
                candidates = {name: each for name, each in added.items() if old.slots.get(name, each).name}
                yield from self._removed(slot, candidates, here, is_alone=len(removed) == 1)
            elif slot.name in new.slots and new.slots[slot.name].name != new.slots[stored].name:
                yield _forgotten(slot, here)
            else:
                yield from self._kept(slot, new.slots[stored], here)
        yield from self._added(old, new, filled, place)

    def _added(
        self, old: Shape, new: Shape, filled: Mapping[str, Slot], place: Place
    ) -> Iterator[Difference]:
        """`filled` has the old slot of each new member that has one."""
        for name, slot in new.declared.items():
            here = replace(place, member=name)
            if slot.is_required and not (name in filled and filled[name].is_required):
                yield _required(here, [stored for stored, each in new.slots.items() if each.name == name])
        for stored, slot in new.slots.items():
            here = replace(_into(place, stored), new=(*place.new, slot.name), member=stored)
            if slot.name and not old.slots.get(stored, Slot("", ANY)).name and (former := self._former(here)):
                yield from self.compare(former, slot.shape, replace(here, member=slot.name))
        if place.old and not self._is_kind and new.declared.keys() - filled:
            for parent, _, name in (path.rpartition(".") for path in self._retired or ()):
                if parent == dotted(place.old) and name not in new.slots:  # see `without_unknown_members`
                    change = f"{new}.{name} was removed earlier, and a new field may be its new name"
                    remedy = place.migration(f'dropped=["{name}"]')
                    yield Difference(Effect.REJECTS, place, change, remedy, _holds(name, ""))

    def _former(self, place: Place) -> Shape | None:
        """Return the shape in which an earlier version may have left a member that is now declared."""
        if self._retired is None:
            return ANY
        may_have_moved = any(path.rpartition(".")[2] == place.member for path in self._retired)
        return self._retired.get(dotted(place.old), ANY if may_have_moved else None)

    def _kept(self, old: Slot, new: Slot, place: Place) -> Iterator[Difference]:
        stored = place.member
        is_new = (old.name, old.conversions) != (new.name, new.conversions)
        if is_new and new.is_one_way and (new.name or old.is_required):
            option = (
                f'converted={{"{new.name}": (FUNCTION, FUNCTION_BACK)}}'
                if new.name
                else f'dropped={{"{stored}": VALUE}}'
            )
            yield Difference(Effect.ONE_WAY, place, f"{place} has no way back", f"write {option}")
        if not new.name:
            effect = Effect.MIGRATES if place.schema else Effect.DROPS  # see `KindScan.dropped_fields`
            yield Difference(effect, place, f"{place} is dropped", "", _holds(stored, ""), old.shape)
            return
        if new.name not in (stored, old.name):
            change = f"{place} is renamed to {new.name}, which has a value too"
            yield Difference(Effect.COLLIDES, place, change, "choose another name", _holds(stored, ""))
        converts = place.is_converted or (is_new and bool(new.conversions))
        inner = replace(
            _into(place, stored), new=(*place.new, new.name), member=new.name, is_converted=converts
        )
        overlap = old.shape.classes & new.shape.classes - {type(None)}
        if is_new and new.conversions and stored == new.name and overlap:
            change = f"{place} is not converted where an old value has the new type too"
            remedy = "rename it in the same call of plugin.migrate"
            yield Difference(Effect.CONVERTS, inner, change, remedy, old.shape.resembles)
        elif is_new or GAME_CODE in new.conversions or (new.conversions and old.shape != new.shape):
            yield Difference(Effect.MIGRATES, inner, f"{place} is migrated")
        yield from self._inside(old, new, inner, is_new=is_new)

    def _inside(self, old: Slot, new: Slot, place: Place, *, is_new: bool) -> Iterator[Difference]:
        differences = list(self.compare(old.shape, new.shape, place))
        if not new.conversions:
            yield from differences
        elif is_new and place.old[-1] == new.name:  # it converts only the values that do not fit
            yield from (each for each in differences if each.effect is Effect.MISREADS)
        elif not is_new:
            yield from differences
            for each in differences[:1]:  # the earlier conversion would take what no longer fits
                yield replace(
                    each,
                    effect=Effect.MISREADS,
                    place=place,
                    affects=lambda value: old.shape.resembles(value) and not new.shape.resembles(value),
                    removed=None,
                )

    def _removed(
        self, slot: Slot, added: Mapping[str, Slot], place: Place, *, is_alone: bool
    ) -> Iterator[Difference]:
        name = place.member
        if slot.name != name:
            yield _forgotten(slot, place)
            return
        receivers = [each for each in added if added[each].shape.classes & slot.shape.classes - {type(None)}]
        if not self._is_kind:  # an object keeps an undeclared value, but an argument is gone for good
            receivers = receivers or list(added)
        change = f"{place} is removed"
        remedy = place.migration(f'dropped=["{name}"]')
        new_name = next(iter(added)) if is_alone and len(added) == 1 else ""
        if added:
            change += f" while {', '.join(added)} {'is' if len(added) == 1 else 'are'} new"
            options = f'renamed={{"{name}": "{new_name or "NEW NAME"}"}}'
            if new_name and added[new_name].shape.classes.isdisjoint(slot.shape.classes):
                options += f', converted={{"{new_name}": (FUNCTION, FUNCTION_BACK)}}'
            remedy = place.migration(options)
            remedy += f', or dropped=["{name}"] if they are unrelated'
        keeps_default = all(added[each].default == slot.default for each in receivers or added)
        yield Difference(
            Effect.LOSES if receivers else Effect.HIDES,
            place,
            change,
            remedy,
            _holds(name, slot.default if keeps_default else ""),
            slot.shape,
            added=tuple(added),
            receivers=tuple(receivers),
            new_name=new_name,
        )
        if not place.is_converted:
            return
        for receiver in receivers:  # a kind's migration may move the value to any of them
            moved = replace(_into(place, name), new=(*place.new, receiver), member=receiver)
            yield from self.compare(slot.shape, added[receiver].shape, moved)


def _into(place: Place, step: str | int | Keys) -> Place:
    return replace(place, old=(*place.old, step), new=(*place.new, step))


def _holds(name: str, default: str) -> Callable[[Any], bool]:
    return lambda record: isinstance(record, dict) and name in record and repr(record[name]) != default


def _has_duplicates(item: Shape, items: Any) -> bool:
    visible = [
        [each.get(name) for name in item.slots] if isinstance(each, dict) else each
        for each in values_at(items, (EACH,))
    ]
    return len(plain_set(visible)) < len(visible)


def _likeness(old: Shape, new: Shape) -> tuple[int, ...]:
    common = len(old.slots.keys() & new.slots) + len(old.members.keys() & new.members)
    return (
        old == new,
        (old.form, old.name) == (new.form, new.name),
        not _are_distinct(old, new),
        old.form == new.form,
        common,
    )


def _are_distinct(old: Shape, new: Shape, *, is_first: bool = False) -> bool:
    """Whether no value of one can be taken for the other, as with records that have a `Literal` as a tag.

    If the new option `is_first`, it takes the values that were stored before a tag with a default existed.
    """
    if old.form == new.form == "choice":
        return (old.members | old.former).keys().isdisjoint(new.members)
    common = [
        name
        for name, slot in old.declared.items()
        if name in new.slots and (slot.is_required or not is_first)
    ]
    return any(_are_distinct(old.slots[name].shape, new.slots[name].shape) for name in common)


def _retyped(old: Shape, new: Shape, place: Place) -> Difference:
    is_simple = {str(old), str(new)} <= {"str", "int", "float"} and place.new[-1:] == (place.member,)
    functions = f"{new}, {old}" if is_simple else "FUNCTION, FUNCTION_BACK"
    remedy = place.migration(f'converted={{"{place.member}": ({functions})}}')
    if dotted(place.new).endswith(EACH):
        remedy += f"; the functions get all of {place.member}, not one item"
    return Difference(
        Effect.REJECTS,
        place,
        f"{place} changes from {old} to {new}",
        remedy,
        lambda value: not new.resembles(value),
    )


def _required(place: Place, stored_names: list[str]) -> Difference:
    return Difference(
        Effect.REJECTS,
        place,
        f"{place} is now required",
        "give it a default",
        lambda record: isinstance(record, dict) and record.keys().isdisjoint(stored_names),
    )


def _forgotten(slot: Slot, place: Place) -> Difference:
    return Difference(
        Effect.LOSES,
        place,
        f"{place} is no longer read as {slot.name}",
        "restore its line of plugin.migrate, keep that in all later versions, and do not reuse the old name",
        _holds(place.member, ""),
    )
