"""The rules of `comparison` for records, unions, sequences and maps.

A rule sees only types, so a `Difference` is a suspicion. The scan then looks for values that it `affects`.
`tests/unit/partition/versions/compatibility/test_matrix.py` has examples of edits, with their outcomes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from connserver.cluster.invisible_fields import advise_on_move
from connserver.protocol.plain_values import plain_set
from partition.kernel.handlers.arguments import RESULT
from partition.versions.compatibility.declarations import GAME_CODE
from partition.versions.compatibility.differences import SILENT, Difference, Effect, Place
from partition.versions.compatibility.scalars import (
    compare_limits,
    compare_members,
    is_plain_scalar,
    is_wider,
)
from partition.versions.compatibility.shapes import ANY, EACH, Keys, Option, Shape, Slot, dotted, values_at

_SEQUENCES: Final = {"list", "set", "tuple"}
_KEEP_HANDLER: Final = (
    "keep the former handler until its work has run, and deploy a second one before its use"
)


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
        if old.name and old.name != new.name and _migrates_members(old, new):
            change = f"{old} is renamed to {new} in the update that migrates it"
            remedy = f"keep the name {old}, also in plugin.migrate, and rename it in a later update"
            yield Difference(Effect.STRANDS, place, change, remedy)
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
            # The labels are kinds: a stored ID would now stand for an object of another kind.
            if old.labels and new.labels and set(old.labels).isdisjoint(new.labels):
                yield replace(_retyped(old, new, place), effect=Effect.MISREADS, affects=bool)
        elif not is_wider(old, new):
            yield replace(_retyped(old, new, place), may_rewrite=_may_rewrite(old, new))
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
            old_path = place.old
            if old.form == "union":
                old_path = (*old_path, Option(old, option))
            candidates = [each for each in new.options if each.classes & option.classes]
            if not candidates:
                retyped = _retyped(old, new, replace(place, old=old_path))
                yield replace(retyped, may_rewrite=_may_rewrite(option, new))
                continue
            successor = max(candidates, key=partial(_likeness, option))
            for position, candidate in enumerate(candidates):
                # `here` selects the values that were written as `option` and are read as `candidate`.
                step = (Option(new, candidate),) if new.form == "union" else ()
                here = replace(place, old=old_path + step, new=place.new + step)
                if candidate is successor:
                    yield from self.compare(option, candidate, replace(here, old=old_path))
                    # From `Sword | Shield` to `Shield`, unlike from `Sword` to its new name `Blade`.
                    if any(candidate.name == each.name for each in old.options):
                        yield from _mistaken_class(option, candidate, here)
                    continue
                is_first = position < candidates.index(successor)
                if old == new or _are_distinct(option, candidate, is_first=is_first):
                    continue
                is_outranked = candidate.is_plain and not successor.is_plain  # see `Shape.option_of`
                if not is_outranked:
                    differences = self.compare(option, candidate, here)
                    yield from (each for each in differences if each.effect in SILENT)
                yield from _mistaken_class(option, candidate, here)

    def _sequences(self, old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
        retyped = _retyped(old, new, place)
        if _may_merge_items(old, new):
            change = f"{place} loses duplicates as a {new}"
            affects = partial(_has_duplicates, new.items[0])
            remedy = f"keep it a {old}. To delete the duplicates instead, {retyped.remedy}"
            yield Difference(Effect.MISREADS, place, change, remedy, affects)
        had_this_length = old.form == "tuple" and len(old.items) == len(new.items)
        if new.form == "tuple" and not had_this_length:
            yield replace(retyped, change=f"{place} now needs {len(new.items)} items")
        # A NamedTuple is stored by position, so reordering its fields swaps their values.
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
        if not lengths:
            yield from self.compare(old.items[0], new.items[0], _into(place, EACH))
            return
        for at in range(min(lengths)):
            yield from self.compare(_item_at(old, at), _item_at(new, at), _into(place, at))

    def _records(self, old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
        """Compare two records key by key. A *key* is a name in stored values, and a *member* one in the code.

        `filled` has the old slot of each new member that gets a value from it. The others are `added`.
        """
        place = replace(place, owner=new.name)
        if place.new:
            place = replace(place, schema=0)  # a nested record has type migrations, which have no number
        filled = {new.slots[name].name: slot for name, slot in old.declared.items() if name in new.slots}
        added = {name: slot for name, slot in new.declared.items() if name not in filled}
        yield from self._old_keys(old, new, added, place)
        yield from _newly_required(new, filled, place)
        yield from self._returning(old, new, place)
        if not self._is_kind:
            yield from _no_longer_given(old, new, place, has_added=bool(added))
        is_inside_argument = not self._is_kind and bool(place.old)
        if added and is_inside_argument:
            yield from self._possible_renames(new, place)

    def _old_keys(
        self, old: Shape, new: Shape, added: Mapping[str, Slot], place: Place
    ) -> Iterator[Difference]:
        """Judge what becomes of each key that the old record reads."""
        removed = old.declared.keys() - new.slots.keys()
        dropped_earlier = {key for key, slot in old.slots.items() if not slot.name}
        # The old version has converted `gold` to `cents` without a way back, and `gold` is declared again.
        one_way = {slot.name for key, slot in old.slots.items() if slot.is_one_way and key in added}
        for key, slot in old.slots.items():
            if key in dropped_earlier:
                continue
            here = replace(place, member=key)
            if key in new.slots:
                # The old version reads the key `xp` as `level`, and the new one declares both.
                is_split = slot.name in new.slots and new.slots[slot.name].name != new.slots[key].name
                if is_split:
                    yield _forgotten(slot, here)
                else:
                    yield from self._kept(slot, new.slots[key], here)
            elif key in one_way:
                remedy = "first deploy a version whose `converted` has a function for the way back"
                yield Difference(Effect.LOSES, here, f"{here} is not converted back", remedy, _holds(key))
            else:
                candidates = {name: each for name, each in added.items() if name not in dropped_earlier}
                yield from self._removed(slot, candidates, here, is_alone=len(removed) == 1)

    def _returning(self, old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
        """Compare each new key with the values that an earlier version may have left under it.

        For example, version 1 has `rank: str`, version 2 removes it, and version 3 adds `rank: int`.
        """
        for key, slot in new.slots.items():
            was_read = key in old.slots and bool(old.slots[key].name)
            if was_read or not slot.name:
                continue
            here = replace(_into(place, key), new=(*place.new, slot.name), member=key)
            if former := self._former(here):
                yield from self.compare(former, slot.shape, replace(here, member=slot.name))

    def _possible_renames(self, new: Shape, place: Place) -> Iterator[Difference]:
        """A stored call fails if a record has an unknown key and lacks one; see `without_unknown_members`."""
        for path in self._retired or ():
            parent, _, name = path.rpartition(".")
            if parent == dotted(place.old) and name not in new.slots:
                change = f"{new}.{name} was removed earlier, and a new field may be its new name"
                remedy = place.migration(f'renamed={{"{name}": "NEW NAME"}}')
                remedy += f'. To delete its values instead, write dropped=["{name}"]'
                yield Difference(Effect.REJECTS, place, change, remedy, _holds(name))

    def _former(self, place: Place) -> Shape | None:
        """Return the shape in which an earlier version may have left a member that is now declared."""
        if self._retired is None:
            return ANY
        may_have_moved = any(path.rpartition(".")[2] == place.member for path in self._retired)
        return self._retired.get(dotted(place.old), ANY if may_have_moved else None)

    def _kept(self, old: Slot, new: Slot, place: Place) -> Iterator[Difference]:
        """Compare the two slots of a key that both versions know."""
        key = place.member
        has_new_migration = old.name != new.name or old.conversions != new.conversions
        if has_new_migration and new.is_one_way:
            yield from _without_way_back(old, new, place)
        if not new.name:
            effect = Effect.MIGRATES if place.schema else Effect.DROPS  # see `KindScan.dropped_fields`
            yield Difference(effect, place, f"{place} is dropped", affects=_holds(key), removed=old.shape)
            return
        if new.name not in (key, old.name):
            change = f"{place} is renamed to {new.name}, which has a value too"
            yield Difference(Effect.COLLIDES, place, change, "choose another name", _holds(key))
        has_new_conversion = has_new_migration and bool(new.conversions)
        inner = replace(
            _into(place, key),
            new=(*place.new, new.name),
            member=new.name,
            is_converted=place.is_converted or has_new_conversion,
            has_default=bool(new.default),
        )
        has_retyped_conversion = bool(new.conversions) and old.shape != new.shape
        converted = old if has_new_conversion and key == old.name else None
        if has_new_conversion and key == new.name and _overlap(old.shape, new.shape):
            # From gold to cents under one name: nothing tells an old 5 from a new 5.
            change = f"{place} is not converted where an old value has the new type too"
            remedy = "rename it in the same call of plugin.migrate"
            yield Difference(Effect.CONVERTS, inner, change, remedy, old.shape.resembles, converted=converted)
        elif has_new_migration or has_retyped_conversion or GAME_CODE in new.conversions:
            yield Difference(Effect.MIGRATES, inner, f"{place} is migrated", converted=converted)
        yield from self._inside(old, new, inner, has_new_conversion=has_new_conversion)

    def _inside(
        self, old: Slot, new: Slot, place: Place, *, has_new_conversion: bool
    ) -> Iterator[Difference]:
        """Yield the differences between the types of two slots, except those that a conversion covers."""
        differences = list(self.compare(old.shape, new.shape, place))
        if has_new_conversion:
            # With a rename, all values are converted. In place, only those that do not fit the new type are.
            is_in_place = place.old[-1] == new.name
            if is_in_place:
                yield from (each for each in differences if each.effect is Effect.MISREADS)
                yield from _dropped_unconverted(differences, new.shape, place)
            return
        yield from differences
        if new.conversions and differences:
            # A value that no longer fits would pass a conversion that was written for an earlier type.
            yield replace(
                differences[0],
                effect=Effect.MISREADS,
                place=place,
                affects=lambda value: old.shape.resembles(value) and not new.shape.resembles(value),
                removed=None,
                converted=None,
                may_rewrite=False,
            )

    def _removed(
        self, slot: Slot, added: Mapping[str, Slot], place: Place, *, is_alone: bool
    ) -> Iterator[Difference]:
        """Judge a key that the new version lacks. It may be an undeclared rename to one of the `added`.

        `is_alone`: no other member is removed. The *receivers* are the added members that could hold its
        value.
        """
        name = place.member
        if slot.name != name:
            yield _forgotten(slot, place)
            return
        receivers = [each for each in added if _overlap(added[each].shape, slot.shape)]
        if not self._is_kind:  # an object keeps an undeclared value, but an argument is gone for good
            receivers = receivers or list(added)
        change = f"{place} is removed"
        new_name = next(iter(added)) if is_alone and len(added) == 1 else ""
        if added:
            change += f" while {', '.join(added)} {'is' if len(added) == 1 else 'are'} new"
        # A stored value that equals the default is no loss if each possible new name has that default too.
        keeps_default = all(added[each].default == slot.default for each in receivers or added)
        if not (self._is_kind or place.old or added):
            keeps_default = False  # work stores only the arguments that it was given
        yield Difference(
            Effect.LOSES if receivers else Effect.HIDES,
            place,
            change,
            self._advise_on_removal(slot, added, new_name, place),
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

    def _advise_on_removal(self, slot: Slot, added: Mapping[str, Slot], new_name: str, place: Place) -> str:
        """Only the author knows whether a member has moved, has a new name, or is no longer wanted."""
        has_new_step = self._is_kind and place.is_converted
        if self._is_kind:
            advice = ["keep it declared if the game still uses it there", advise_on_move(slot.name)]
        else:
            advice = ["keep it declared", f"To merge or split arguments, {_KEEP_HANDLER}"]
        if added:
            options = f'renamed={{"{slot.name}": "{new_name or "NEW NAME"}"}}'
            if new_name and added[new_name].shape.classes.isdisjoint(slot.shape.classes):
                options += f', converted={{"{new_name}": (FUNCTION, FUNCTION_BACK)}}'
            advice.append(f"If you renamed it, {place.migration(options)}")
            if has_new_step and not place.schema:
                advice[-1] += ", and use the new name in the kind's migrations"
        drop = f'dropped=["{slot.name}"]'
        how = f"write {drop}" if added else place.migration(drop)
        return ". ".join([*advice, f"To delete its values instead, {how}"])


def _into(place: Place, step: str | int | Keys) -> Place:
    return replace(place, old=(*place.old, step), new=(*place.new, step))


def _holds(key: str, except_default: str = "") -> Callable[[Any], bool]:
    """Return a test of whether a record has a value for a key, other than the one with this `repr`."""
    return lambda record: isinstance(record, dict) and key in record and repr(record[key]) != except_default


def _overlap(first: Shape, second: Shape) -> bool:
    """Whether a plain value other than None may fit both shapes."""
    return bool((first.classes & second.classes) - {type(None)})


def _item_at(sequence: Shape, position: int) -> Shape:
    return sequence.items[position] if sequence.form == "tuple" else sequence.items[0]


def _migrates_members(old: Shape, new: Shape) -> bool:
    """Whether a new migration renames or converts a member of a record or an enum."""
    slots = [(slot, new.slots[key]) for key, slot in old.declared.items() if key in new.slots]
    if any(now.name and (now.name, now.conversions) != (was.name, was.conversions) for was, now in slots):
        return True
    return any(map(new.former.get, old.members))


def _may_rewrite(old: Shape, new: Shape) -> bool:
    """Whether the reader of a new type builds its values, and does not merely check them."""
    if old.form == "null":
        return False
    built = [each for each in new.options if each.form != "choice" and not is_plain_scalar(each)]
    built = [each for each in built if each.name != "Decimal"]  # a wider number, although stored as a string
    if old.form == "any":  # it holds an ID as an integer
        return any(each.form not in ("reference", "id") for each in built)
    return bool(built)


def _may_merge_items(old: Shape, new: Shape) -> bool:
    if new.form != "set":
        return False
    if old.form != "set":
        return True
    # Two records in a set become equal if they differ only in a member that is removed.
    return bool(old.items[0].slots.keys() - new.items[0].slots)


def _has_duplicates(item: Shape, items: Any) -> bool:
    """Whether a stored sequence has items that are equal when they are read as `item`."""
    visible = [
        [each.get(name) for name in item.slots] if isinstance(each, dict) else each
        for each in values_at(items, (EACH,))
    ]
    return len(plain_set(visible)) < len(visible)


def _likeness(old: Shape, new: Shape) -> tuple[int, ...]:
    """The sort key by which an old option chooses its successor, with the strongest evidence first."""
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
    cuts_fractions = str(old) == "float" and str(new) == "int"
    functions = f"{new}, {old}" if is_simple and not cuts_fractions else "FUNCTION, FUNCTION_BACK"
    remedy = place.migration(f'converted={{"{place.member}": ({functions})}}')
    if dotted(place.new).endswith(EACH):
        remedy += f"; the functions get all of {place.member}, not one item"
    if cuts_fractions:
        remedy += "; `int` as the function would delete the fractions"
    return Difference(
        Effect.REJECTS,
        place,
        f"{place} changes from {old} to {new}",
        remedy,
        lambda value: not new.resembles(value),
    )


def _mistaken_class(old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
    if old.name and new.name and old.name != new.name:
        remedy = f"keep {old} before {new}, and give each a `Literal` field of its own"
        yield Difference(Effect.MISREADS, place, f"{old} in {place} is read as {new}", remedy)


def _dropped_unconverted(inside: list[Difference], new: Shape, place: Place) -> Iterator[Difference]:
    """A drop can give a value the new type, so that a conversion in place never gets to use the member."""
    if any(each.effect is Effect.LIMITS for each in inside):
        return  # the conversion is for the values that violate them
    drops = [each for each in inside if each.effect is Effect.DROPS]

    def affects(value: Any) -> bool:
        holds = (any(map(each.affects, values_at(value, each.place.old[len(place.old) :]))) for each in drops)
        return any(holds) and new.resembles(value)

    if drops:
        change = f"{drops[0].change}, and is deleted before the conversion of {place} can use it"
        remedy = f"rename {place.member} in the call of plugin.migrate that converts it"
        yield Difference(Effect.MISREADS, replace(place, is_converted=False), change, remedy, affects)


def _without_way_back(old: Slot, new: Slot, place: Place) -> Iterator[Difference]:
    if new.name:
        option = f'converted={{"{new.name}": (FUNCTION, FUNCTION_BACK)}}'
    elif old.is_required:
        option = f'dropped={{"{place.member}": VALUE}}'
    else:
        return  # the old version can do without the dropped member
    yield Difference(Effect.ONE_WAY, place, f"{place} has no way back", f"write {option}")


def _no_longer_given(old: Shape, new: Shape, place: Place, *, has_added: bool) -> Iterator[Difference]:
    """Yield the required arguments that new work lacks. A new default counts only beside a new argument."""
    for key, was in old.declared.items():
        now = new.slots.get(key, Slot("", ANY, is_one_way=True))
        is_omitted = (has_added and not now.is_required) if now.name else now.is_one_way
        if is_omitted and was.is_required and key != RESULT:
            remedy = f'{_KEEP_HANDLER}. If one value suits all work, write dropped={{"{key}": VALUE}}'
            yield Difference(Effect.STRANDS, place, f"New work can lack the required {old}.{key}", remedy)


def _newly_required(new: Shape, filled: Mapping[str, Slot], place: Place) -> Iterator[Difference]:
    """`filled` has the old slot of each new member that has one."""
    for name, slot in new.declared.items():
        was_required = name in filled and filled[name].is_required
        if slot.is_required and not was_required:
            keys = [key for key, each in new.slots.items() if each.name == name]
            yield _required(replace(place, member=name), keys)


def _required(place: Place, stored_names: list[str]) -> Difference:
    return Difference(
        Effect.REJECTS,
        place,
        f"{place} is now required",
        "give it a default",
        lambda record: isinstance(record, dict) and record.keys().isdisjoint(stored_names),
    )


def _forgotten(slot: Slot, place: Place) -> Difference:
    """The new version lacks an earlier rename, although values can still be stored under the old key."""
    return Difference(
        Effect.LOSES,
        place,
        f"{place} is no longer read as {slot.name}",
        "restore its line of plugin.migrate, keep that in all later versions, and do not reuse the old name",
        _holds(place.member),
    )
