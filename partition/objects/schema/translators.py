"""Compiles `FormerForms` into *translators*: functions that bring a plain value into its type's current form.

A translator never changes its argument, and passes on what it does not recognize, for the type's check to
refuse. It raises ValueError if a migration fails.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, Flag
from math import inf
from typing import Any, Final, TypeAlias

from connserver.protocol.annotations import ListOf, MapOf, OneOf, Primitive, Record, TupleOf, Type
from connserver.protocol.objects import copied
from connserver.protocol.plain_values import plain_member, plain_set, to_plain
from partition.objects.schema.field_constraints import violations_of
from partition.objects.schema.fields import compile_type
from partition.objects.schema.former_forms import FormerForms, Step, enum_of, stored_values
from partition.objects.schema.invisible import Reading

Translate: TypeAlias = Callable[[Any], Any]

DROPPED: Final = object()
"""The translation of a dropped enum member. It leaves its list or map, and a field gets its default."""

_NULL: Final = Primitive("null")


class Translators:
    """Compiles the types of one plugin.

    What comes `from_client` is only renamed: a conversion is not written for hostile values, and a request
    for a dropped enum member must not become one for the default.
    """

    def __init__(self, forms: FormerForms, *, from_client: bool = False) -> None:
        self.forms = forms
        self._from_client = from_client

    def routes(self, record: Record) -> dict[str, list[Step]]:
        """Return those of `FormerForms.routes` that apply."""
        routes = self.forms.routes(record)
        if not self._from_client:
            return routes
        return {name: route for name, route in routes.items() if not any(step.convert for step in route)}

    def members(self, cls: type[Enum]) -> dict[Any, str]:
        """Return those of `FormerForms.members` that apply."""
        members = self.forms.members(cls)
        if not self._from_client:
            return members
        return {old: name for old, name in members.items() if name}

    def of(self, type_: Type) -> Translate | None:
        """Return the translator of a type, or None if no migration applies to it."""
        if (cls := enum_of(type_)) is not None:
            return self._enum(cls)
        match type_:
            case ListOf(item) | TupleOf((item,), repeats=True) if inner := self.of(item):
                return _list(inner, plain_set if type_.cls in (set, frozenset) else list)
            case TupleOf(items, repeats=False) if any(inners := [*map(self.of, items)]):
                return _tuple(inners)
            case OneOf(options) if any(inners := [*map(self.of, options)]):
                return _union(options, inners)
            case MapOf():
                return self._map(type_)
            case Record():
                return self._record(type_)
        return None

    def _enum(self, cls: type[Enum], *, as_key: bool = False) -> Translate | None:
        current = stored_values(cls)
        values: dict[Any, Any] = {
            old: plain_member(cls[name]) if name else DROPPED
            for old, name in self.members(cls).items()
            if old not in current
        }
        if not values:
            return None
        if issubclass(cls, Flag):
            flags = _flags({old: new for old, new in values.items() if type(old) is int})
            return (lambda key: str(flags(int(key)))) if as_key else flags
        if as_key:
            values = {str(old): new if new is DROPPED else str(new) for old, new in values.items()}
        return lambda value: values.get(value, value) if type(value) in (str, int, float) else value

    def _map(self, type_: MapOf) -> Translate | None:
        cls = type_.key and enum_of(type_.key)
        of_key = self._enum(cls, as_key=True) if cls else None
        of_item = self.of(type_.item)

        def translate(value: Any) -> Any:
            if type(value) is not dict:
                return value
            entries: dict[str, Any] = {}
            for key, item in value.items():
                if of_key:
                    key = of_key(key)
                if of_item:
                    item = of_item(item)
                if key in entries:  # a migration has merged two members of the enum
                    if type_.cls is not Counter or {type(item), type(entries[key])} != {int}:
                        raise ValueError(f"two keys become {key!r}; only a Counter adds their values up")
                    entries[key] += item
                elif key is not DROPPED and item is not DROPPED:
                    entries[key] = item
            return entries

        return translate if of_key or of_item else None

    def _record(self, record: Record) -> Translate | None:
        types = {member.name: member.type for member in record.members}
        restored = self.forms.restored(record)
        inners = {name: self.of(type_) for name, type_ in types.items()}
        # By stored key: the member's current name, or "" if it is dropped, and the translator of its value.
        moves: dict[str, tuple[str, Translate | None]] = {
            name: (name, inner) for name, inner in inners.items() if inner
        }
        for stored, route in self.routes(record).items():
            name = route[-1].new
            inner = inners.get(name)
            conversions = [step for step in route if step.convert]
            if name and conversions:
                inner = _conversion(conversions, types[name], inner)
            moves[stored] = name, inner

        def translate(value: Any) -> Any:
            if type(value) is not dict:
                return value
            members = value.copy()
            for stored, (name, inner) in moves.items():
                if stored not in value:
                    continue
                if name != stored and name in members:
                    continue  # the new name has a value too, which a rename must not overwrite
                item = inner(value[stored]) if inner else value[stored]
                if not name or item is DROPPED:
                    del members[stored]
                    continue
                if name != stored:
                    del members[stored]
                members[name] = item
            for name, fallback in restored.items():
                members.setdefault(name, copied(fallback))
            if members.keys() == value.keys():
                return members
            # In the order in which a dataclass is stored, so that merely reading it is no change.
            return {name: members[name] for name in types if name in members} | members

        return translate if moves or restored else None


def _flags(moved: dict[int, Any]) -> Translate:
    def translate(bits: Any) -> Any:
        if type(bits) is not int:
            return bits
        for old, new in moved.items():
            if bits & old:
                bits &= ~old
                if new is not DROPPED:
                    bits |= new
        return bits

    return translate


def _list(inner: Translate, collect: Translate) -> Translate:
    def translate(value: Any) -> Any:
        if type(value) is not list:
            return value
        return collect(item for item in map(inner, value) if item is not DROPPED)

    return translate


def _tuple(inners: list[Translate | None]) -> Translate:
    def translate(value: Any) -> Any:
        if type(value) is not list or len(value) != len(inners):
            return value
        items = [inner(item) if inner else item for inner, item in zip(inners, value, strict=True)]
        return value if DROPPED in items else items

    return translate


def _union(options: tuple[Type, ...], inners: list[Translate | None]) -> Translate:
    """A value belongs to the option that leaves the fewest members invisible, if possible as it is."""
    is_optional = _NULL in options
    if is_optional and len(options) == 2:
        only = next(filter(None, inners))
        return lambda value: None if (result := only(value)) is DROPPED else result
    if_dropped = None if is_optional else DROPPED
    measures = [*map(misfit_of, options)]

    def translate(value: Any) -> Any:
        best = value
        best_rank = (inf, False)  # the invisible members, and whether the value is changed
        for inner, misfit in zip(inners, measures, strict=True):
            with suppress(ValueError):
                result = inner(value) if inner else value
                if result is DROPPED:
                    result = if_dropped
                    rank = (0.0, True)
                else:
                    rank = (misfit(result), result != value)
                if rank < best_rank:
                    best, best_rank = result, rank
        return best

    return translate


def _conversion(steps: list[Step], type_: Type, inner: Translate | None) -> Translate:
    """Return a translator that finds out which of a member's conversions a value has yet to pass.

    A value has no version. If a member went from `str` to `int` to `list`, a stored value needs both steps,
    the last one, or none. An *attempt* is such a tail of the steps, and the first whose result fits is used.
    A step that renames is in every attempt, because the old key shows that it is still due.
    """
    misfit = misfit_of(type_)
    shortest_first = dict.fromkeys(
        tuple(step for at, step in enumerate(steps) if at >= first or step.old != step.new)
        for first in reversed(range(len(steps) + 1))
    )
    unconverted = [each for each in shortest_first if not each]
    converting = [each for each in shortest_first if each]

    def translate(value: Any) -> Any:
        # The last step alone would turn "5" into ["5"], which may fit too. So prefer to begin with the
        # earliest step that was evidently written for this value.
        likely = []
        if len(steps) > 1:
            likely = [each for each in reversed(converting) if _round_trips(each[0], value)]
        for attempt in (*unconverted, *likely, *converting):
            problem = "its result does not have the declared type"
            result = value
            try:
                for step in attempt:
                    assert step.convert is not None
                    result = to_plain(step.convert(copied(result)))
                result = inner(result) if inner else result
            except Exception as error:  # only its type, because its message may quote a sensitive value
                problem = f"it raises {type(error).__name__}"
            else:
                if result is DROPPED or misfit(result) < inf:
                    return result
        raise ValueError(f"the conversion of {steps[-1].new!r} fails, because {problem}")

    return translate


def _round_trips(step: Step, value: Any) -> bool:
    """Whether converting a value and converting it back gives the same value."""
    with suppress(Exception):
        if step.convert and step.back:
            return repr(to_plain(step.back(to_plain(step.convert(copied(value)))))) == repr(value)
    return False


def misfit_of(type_: Type) -> Callable[[Any], float]:
    """Return a function that counts a value's invisible members; infinity if it does not have this type."""
    compiled = compile_type(type_, takes_ids=True)
    violations = violations_of(type_)

    def misfit(value: Any) -> float:
        reading = Reading()
        try:
            read = compiled.adapted(value, reading)
            compiled.check(read)
        except ValueError, TypeError, AttributeError:
            return inf
        # Reading is lenient: it can make a list of a string or a map, and a `Ref` of an integer.
        if type(read) is list and not isinstance(value, list):
            return inf
        if isinstance(read, str) and not isinstance(value, str):
            return inf
        if violations and any(violations(read)):
            return inf
        return reading.invisible

    return misfit


def without_unknown_members(type_: Type, value: Any) -> Any:
    """Return an argument without the members that only another version of its records has.

    If a record also lacks a member, that may be a rename. The value is then returned as it is, so that its
    call is parked instead of losing it.
    """
    reading = Reading()
    with suppress(ValueError, TypeError, AttributeError):
        known = compile_type(type_, takes_ids=True).adapted(value, reading)
        if reading.parts and all(part.is_complete for part in reading.parts):
            return known
    return value
