"""Resolves the type migrations of a plugin: which current member each stored name or value stands for.

A version applies its own migrations forwards. It applies those of a newer version backwards,
after a rollback and while other groups already run that version.

Invariant: a name or value that a type declares always stands for itself, so a migration never changes a value
in the current form, and applying it twice does no harm.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from enum import Enum, Flag
from typing import Any, TypeVar

from msgspec import Struct

from connserver.plugin.type_migrations import Convert, TypeMigration
from connserver.protocol.annotations import NO_DEFAULT, Choice, Primitive, Record, Type
from connserver.protocol.plain_values import plain_member

T = TypeVar("T")


class Step(Struct, frozen=True):
    """Moves a member from `old` to `new`, which is "" to drop it. With equal names, it converts in place."""

    old: str
    new: str
    convert: Convert | None = None
    is_one_way: bool = False
    undone: TypeMigration | None = None
    back: Convert | None = None


class FormerForms:
    """The migrations of one plugin, by the name of their target."""

    def __init__(self) -> None:
        self.own: defaultdict[str, list[TypeMigration]] = defaultdict(list)
        self.undone: defaultdict[str, list[tuple[TypeMigration, Mapping[str, Type]]]] = defaultdict(list)
        """Each with the types that its converted members have in the newer version."""
        self.used: set[TypeMigration] = set()
        """The undone migrations that have applied to any of the types that were resolved."""
        self.restores_names = False
        """Whether one of them declares a member that an undone migration drops or merges."""
        self.conversions: dict[tuple[str, str], Convert] = {}
        """The latest function that converts a member in place, by the names of its record and itself."""

    def routes(self, record: Record) -> dict[str, list[Step]]:
        """Return, by stored name, the steps that take a value to a declared member or drop it."""
        declared = {member.name for member in record.members}
        forwards = [step for migration in _of_record(self.own, record) for step in _steps(migration)]
        backwards = list(self._steps_back(record, forwards))
        routes = {}
        for start in dict.fromkeys(step.old for step in backwards + forwards):
            name, route = start, []
            for step in backwards + forwards:
                if step.old == name and (step.new == name or name not in declared):
                    route.append(step)
                    name = step.new
            if route and (name in declared or not name):
                routes[start] = route
                self.used.update(step.undone for step in route if step.undone)
                if convert := route[0 if route[0].undone else -1].convert:
                    self.conversions[record.name, start] = convert
        return routes

    def _steps_back(self, record: Record, own: list[Step]) -> Iterator[Step]:
        types = {member.name: member.type for member in record.members}
        shared = {(step.old, step.new) for step in own}
        for migration, newer_types in reversed(_of_record(self.undone, record)):
            for step in reversed(_steps(migration)):
                if step.old == step.new:
                    applies = step.old not in types or types[step.old] != newer_types.get(step.old)
                else:
                    applies = bool(step.new) and (step.old, step.new) not in shared
                if applies and (step.back or not step.convert):
                    yield Step(step.new, step.old, step.back, undone=migration, back=step.convert)

    def restored(self, record: Record) -> dict[str, Any]:
        """Return the values of the members that a newer version has dropped."""
        values = {}
        for migration, _ in _of_record(self.undone, record):
            for member in (each for each in record.members if each.name in migration.dropped):
                fallback, self.restores_names = migration.dropped[member.name], True
                if (value := member.default if fallback is NO_DEFAULT else fallback) is not NO_DEFAULT:
                    values[member.name] = value
                    self.used.add(migration)
        return values

    def members(self, cls: type[Enum]) -> dict[Any, str]:
        """Return the current name for each former name or value of an enum, or "" if it was dropped."""
        former = _former_members(cls, self.own.get(cls.__name__, []))
        undone = [migration for migration, _ in self.undone.get(cls.__name__, ())]
        for newer in dict.fromkeys(each.target for each in undone if isinstance(each.target, type(Enum))):
            declared = [each for each in undone if each.target is newer]
            successors = _former_members(newer, declared)
            current = stored_values(cls)
            for value, name in current.items():
                successor = successors.get(value, successors.get(name))
                self.restores_names |= successor not in (None, name)
                if successor and (successor == name or successor not in cls.__members__):
                    keys = [key for key, each in successors.items() if each == successor]
                    for key in (*keys, successor, plain_member(newer[successor])):
                        if key not in current and key not in cls.__members__ and key not in former:
                            former[key] = name
                            self.used.update(declared)
        return former


def _of_record(by_target: Mapping[str, list[T]], record: Record) -> list[T]:
    """A dataclass inherits the migrations of its base classes."""
    names = (
        dict.fromkeys(base.__name__ for base in reversed(record.cls.__mro__)) if record.cls else [record.name]
    )
    return [each for name in names for each in by_target.get(name, ())]


def _steps(migration: TypeMigration) -> list[Step]:
    converted, moves = migration.converted, [*migration.renamed.items()]
    moves += [(name, name) for name in converted if name not in migration.renamed.values()]
    return [
        Step(old, new, converted[new][0], not converted[new][1], back=converted[new][1])
        if new in converted
        else Step(old, new)
        for old, new in moves
    ] + [Step(name, "", None, fallback is NO_DEFAULT) for name, fallback in migration.dropped.items()]


def _former_members(cls: type[Enum], migrations: list[TypeMigration]) -> dict[Any, str]:
    former: dict[Any, str] = {}
    for migration in migrations:
        for old, new in (migration.renamed | dict.fromkeys(migration.dropped, "")).items():
            former = {key: new if old in (name, name.lower()) else name for key, name in former.items()}
            former[old] = new
            if isinstance(old, str) and old.lower() not in stored_values(cls):
                former[old.lower()] = new  # what `auto()` gives the members of a StrEnum
    return {key: name for key, name in former.items() if name in cls.__members__ or not name}


def stored_values(cls: type[Enum]) -> dict[Any, str]:
    """Return the names of an enum's members by their stored values."""
    return {plain_member(member): member.name for member in cls}


def enum_of(type_: Type) -> type[Enum] | None:
    """Return the class of an enum or of flags."""
    if isinstance(type_, Choice):
        return next((type(each) for each in type_.members if isinstance(each, Enum)), None)
    return type_.cls if isinstance(type_, Primitive) and type_.cls and issubclass(type_.cls, Flag) else None
