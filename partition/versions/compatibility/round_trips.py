"""Takes real values forward, back and forward again, so that a broken way back shows before it is needed.

A value need not return as it was, because a migration may drop, merge or round on purpose. The way back is at
fault only if the value that it returns also migrates to something else than the original does.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from math import inf, isclose
from typing import Any, Final

import msgpack

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol.objects import copied
from connserver.protocol.packing import reusable_packer
from connserver.protocol.plain_values import to_plain
from partition.declared.plugin_table import PluginTable
from partition.objects.exact_form import PACK_ERRORS
from partition.objects.schema.fields import FieldType, compile_type
from partition.objects.schema.former_forms import FormerForms
from partition.objects.schema.invisible import Reading
from partition.objects.schema.kinds import MISFIT_ERRORS, Kind
from partition.objects.schema.translators import Translators, misfit_of
from partition.versions.compatibility.declarations import Declared
from partition.versions.compatibility.differences import Difference
from partition.versions.compatibility.shapes import Shape, values_at
from partition.versions.compatibility.write_times import differing_fields

FIRST_TRIPS: Final = 1_000
LATER_INTERVAL: Final = 100
"""After the first values of a kind or handler, only one in this many makes the trip."""

# No sentence quotes a value or the message of an exception, which may be sensitive.
FAILS: Final = (
    "The way back of {0} raises {1} for {{}}, which would stop a rollback. Correct it; it receives plain "
    "values, such as a dict for a dataclass."
)
MISFITS: Final = (
    "After a rollback, the running version could not read {0} in {{}}. Let the way back return a value of "
    "its former type."
)
DIFFERS: Final = "A rollback would give {0} another value than it has now in {{}}. Correct the way back."
FAILS_AGAIN: Final = (
    "After a rollback, {0} could not be migrated again in {{}}. Let the migration accept what its way back "
    "returns."
)
LOSES: Final = (
    "Going back deletes part of what the newer version has stored as {0} in {{}}, because the way back "
    "cannot express it. To keep it, reload a corrected copy of the newer version instead."
)

_pack = reusable_packer()


def as_stored(value: Any) -> Any:
    """Return a copy of a value as it would be read back."""
    return msgpack.unpackb(_pack(to_plain(value)), strict_map_key=False)


class TripBudget:
    """Chooses the values that make the trip. Unless it `is_enabled`, none does."""

    def __init__(self, *, is_enabled: bool) -> None:
        self._is_enabled = is_enabled
        self._counts: Counter[object] = Counter()

    def admits(self, source: object) -> bool:
        """Count a value of a kind's schema or of a handler, and return whether it is chosen."""
        self._counts[source] += 1
        count = self._counts[source]
        return self._is_enabled and (count <= FIRST_TRIPS or count % LATER_INTERVAL == 0)


def rewritten(difference: Difference, before: Any, after: Any, write: Callable[[str, Any], Any]) -> list[Any]:
    """Return the retyped values that no migration changes, and yet are not written back as they were stored.

    Readers are lenient: they take a string for a list, or a date for a time. `write` returns what the new
    version makes of a field or an argument. Numbers may get wider, and records may gain defaults.
    """
    path = difference.place.new
    name = str(path[0])
    if type(after.get(name)) is not type(before.get(difference.place.old[0])):
        return []  # a migration has converted it, which is the common case
    unmigrated = set(map(repr, values_at(after, path)))
    stored = [each for each in values_at(before, difference.place.old) if repr(each) in unmigrated]
    if not stored:
        return []
    try:
        written = values_at({name: as_stored(write(name, copied(after[name])))}, path)
    except MISFIT_ERRORS:
        return []  # it is rejected, which has a finding of its own
    forms = set(map(_form, written))
    return [each for each in stored if _form(each) not in forms]


def _form(value: Any) -> object:
    if isinstance(value, str):
        return value
    return float if isinstance(value, int) else type(value)


def missing_migration(old: PluginTable, new: PluginTable, name: str) -> str:
    """Return the missing down migration that prevents a rollback of this reload, or ""."""
    for kind in old.kinds.by_name.values():
        newer = new.kinds.by_name.get(kind.name)
        if kind.plugin != name or newer is None:
            continue
        for to in range(newer.schema - 1, kind.schema - 1, -1):
            if to not in newer.down and to not in kind.down:
                return f"@plugin.migrate({kind.name!r}, to={to}, down=True) is missing"
    return ""


def trip_of_object(
    kind: Kind, old: Declared, forms: FormerForms, image: Image, before: dict[str, Any]
) -> Iterator[str]:
    """Describe what goes wrong in the kind's new steps. `before` has the fields in the running schema."""
    if kind.schema <= old.schema or any(to not in kind.down for to in range(old.schema, kind.schema)):
        return  # a missing step down has a warning of its own
    owner = kind.cls.__name__
    defaults = msgpack.unpackb(old.defaults, strict_map_key=False) if old.defaults else {}
    before = defaults | before

    def image_of(fields: dict[str, Any]) -> Image:
        return Image(image.oid, kind.name, old.schema, _pack(fields))

    try:
        loaded = kind.load(image_of(before))
        forward = msgpack.unpackb(kind.pack(loaded), strict_map_key=False)
    except (PluginLoadError, *PACK_ERRORS):
        return  # only with those defaults, so not for this object as it is
    try:
        back = defaults | _migrated_back(kind, old, image.oid, forward, defaults)
    except (PluginLoadError, *PACK_ERRORS) as error:
        if _missing_key(error) not in old.transients:  # the running version would supply its default
            yield FAILS.format(owner, type(error.__cause__ or error).__name__)
        return
    changed = {}
    for name, slot in old.shape.declared.items():
        if name not in before or name in (*old.transients, *kind.transients):
            continue
        if name not in back or _misfits(slot.shape, before[name], back[name], forms):
            yield MISFITS.format(f"{owner}.{name}")
            return
        successors = [name] if name in forward else forward.keys() - before.keys()
        is_computed = all(back[name] != forward[each] for each in successors)
        if not _returns(before[name], back[name], may_round=is_computed):
            changed[name] = back[name]
    try:
        kind.load(image_of({name: back[name] for name in before if name in back}))
    except PluginLoadError:
        yield FAILS_AGAIN.format(owner)
        return

    def matters(values: dict[str, Any]) -> bool:
        return bool(differing_fields(kind, image_of(before), loaded.__dict__, image_of(before | values)))

    if changed and matters(changed):
        names = [name for name, value in changed.items() if matters({name: value})]
        yield from (DIFFERS.format(f"{owner}.{name}") for name in names or changed)


def _migrated_back(
    kind: Kind, old: Declared, oid: int, fields: dict[str, Any], defaults: dict[str, Any]
) -> Any:
    """Run the steps down as the running version would, which supplies the `defaults` that they ask for."""
    try:
        return as_stored(kind.migrate(copied(fields), oid, kind.migrations(kind.schema, old.schema), {}))
    except PluginLoadError as error:
        name = _missing_key(error)
        if name in fields or name not in defaults:
            raise
    return _migrated_back(kind, old, oid, fields | {name: defaults[name]}, defaults)


def _missing_key(error: Exception) -> str:
    cause = error.__cause__
    return str(cause.args[0]) if isinstance(cause, KeyError) and cause.args else ""


class ConversionTrip:
    """The new conversions of one member of a type, or of one argument."""

    def __init__(self, difference: Difference, forms: FormerForms) -> None:
        assert difference.converted is not None
        self._old = difference.converted
        self._place = difference.place
        self._forms = forms
        route, type_ = forms.converting_routes[self._place.owner, self._old.name]
        steps = [step for step in route if step.convert]
        undone = [step for step in steps if step.undone]
        self.is_undone = bool(undone)
        # After a rollback, the old slot also lists the conversion that now returns.
        self._steps = undone or steps[len(self._old.conversions) :] or steps[-1:]
        self._misfit = misfit_of(type_)
        self._translate = Translators(forms).of(type_)
        self._type = compile_type(type_, takes_ids=True)

    @cached_property
    def _newer_type(self) -> FieldType:
        migration = self._steps[0].undone
        assert migration is not None
        types = dict(self._forms.undone[migration.name])[migration]
        return compile_type(types[self._steps[0].old], takes_ids=True)

    def losses(self, before: Any) -> set[str]:
        """Describe what undoing the conversions deletes. Unlike a kind's step, they keep no remainder."""
        if self.is_undone and any(map(self._is_lost, values_at(before, self._place.old))):
            return {LOSES.format(f"{self._place.owner}.{self._old.name}")}
        return set()

    def _is_lost(self, value: Any) -> bool:
        if self._old.name == self._place.member and self._misfit(value) < inf:
            return False  # in place, a rollback converts only what lacks the former type
        if not self._old.shape.resembles(value):
            return False  # the newer version has not written it
        try:
            back = _through((step.convert for step in self._steps), value)
            again = _through((step.back for step in reversed(self._steps)), back)
            read = [as_stored(self._newer_type.adapted(each, Reading())) for each in (value, again)]
        except Exception:
            return True
        return not _returns(*read, may_round=False)

    def problems(self, before: Any) -> set[str]:
        """Describe what goes wrong with its values in an object or a call."""
        if not all(step.back and not step.undone for step in self._steps):
            return set()  # a conversion without a way back has a warning of its own
        return set(map(self._problem, values_at(before, self._place.old))) - {""}

    def _problem(self, value: Any) -> str:
        try:
            forward = self._forward(value)
        except Exception:
            return ""  # either it needs no conversion, or the scan reports it as unreadable
        if self._old.name == self._place.member and self._old.shape.resembles(forward):
            return ""  # in place, a rollback converts only what lacks the former type
        try:
            back = _through((step.back for step in reversed(self._steps)), forward)
        except Exception as error:
            return FAILS.format(self._place, type(error).__name__)
        if _misfits(self._old.shape, value, back, self._forms):
            return MISFITS.format(self._place)
        try:
            again = self._forward(back)
        except Exception:
            return FAILS_AGAIN.format(self._place)
        if again == forward or _returns(value, back, may_round=back != forward):
            return ""
        return DIFFERS.format(self._place)

    def _forward(self, value: Any) -> Any:
        converted = _through([*(step.convert for step in self._steps), self._translate], value)
        return as_stored(self._type.adapted(converted, Reading()))


def conversion_trips(differences: Iterable[Difference], forms: FormerForms) -> list[ConversionTrip]:
    """Return a trip for each new conversion in a kind or handler."""
    return [ConversionTrip(each, forms) for each in differences if each.converted]


def _through(functions: Iterable[Callable[[Any], Any] | None], value: Any) -> Any:
    for function in filter(None, functions):
        value = as_stored(function(copied(value)))
    return value


def _misfits(shape: Shape, original: Any, back: Any, forms: FormerForms) -> bool:
    if shape.resembles(back) or not shape.resembles(original):
        return False
    # A rollback goes on to undo the migrations of the types inside it, which takes the former classes.
    return not any(part.name in forms.migrated for part in shape.parts())


def _returns(original: Any, back: Any, *, may_round: bool) -> bool:
    """Whether a value is back as it was, apart from rounding."""
    if isinstance(original, dict) and isinstance(back, dict) and original.keys() == back.keys():
        return all(_returns(original[key], back[key], may_round=may_round) for key in original)
    if isinstance(original, list) and isinstance(back, list) and len(original) == len(back):
        return all(_returns(*pair, may_round=may_round) for pair in zip(original, back, strict=True))
    if type(original) is type(back) is int:
        return bool(abs(original - back) <= int(may_round))
    if {type(original), type(back)} <= {int, float}:
        return isclose(original, back)
    return bool(original == back)
