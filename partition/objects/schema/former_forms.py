"""Resolves the type migrations of a plugin: which current member each stored name or value stands for.

A version applies its own migrations forwards. It *undoes* those of a newer version, by applying them
backwards, after a rollback and while other groups already run that version.

For example, `Card` has renamed `xp` to `level`, and later `level` to `rank`. The *route* of a stored `xp` has
both steps. After a rollback of the second rename, the route of a stored `rank` is one step back to `level`.

Invariant: a name or value that a type declares always stands for itself, so a migration never changes a value
in the current form, and applying it twice does no harm.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator, Mapping
from enum import Enum, Flag
from typing import Any

from msgspec import Struct

from connserver.plugin.type_migrations import Convert, TypeMigration
from connserver.protocol.annotations import NO_DEFAULT, Choice, Primitive, Record, Type
from connserver.protocol.plain_values import plain_member


class Step(Struct, frozen=True):
    """Moves a member from `old` to `new`, which is "" to drop it. With equal names, it converts in place.

    `back` reverses `convert`. A step backwards names the migration that is `undone`.
    """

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
        """Whether one of those types declares a member that an undone migration drops or merges."""
        self.conversions: dict[tuple[str, str], Convert] = {}
        """The latest function that converts a member in place, by the names of its record and itself."""
        self.converting_routes: dict[tuple[str, str], tuple[list[Step], Type]] = {}
        """The routes that convert, with the types at their ends, by the record's name and the stored name."""
        self.migrated: set[str] = set()
        """The names of the resolved types to which any migration applies, including an inherited one."""

    def routes(self, record: Record) -> dict[str, list[Step]]:
        """Return, by stored name, the steps that take a value to a declared member or drop it."""
        declared = {member.name: member.type for member in record.members}
        forwards = [step for migration in _of_record(self.own, record) for step in _steps(migration)]
        steps = [*self._steps_back(record, forwards), *forwards]
        routes = {}
        for start in dict.fromkeys(step.old for step in steps):
            route = _route_from(start, steps, declared)
            if not route:
                continue
            end = route[-1].new
            if end and end not in declared:
                continue  # the member was removed later, without a migration
            routes[start] = route
            self.migrated.add(record.name)
            if end and any(step.convert for step in route):
                self.converting_routes[record.name, start] = route, declared[end]
            self.used.update(step.undone for step in route if step.undone)
            # Backwards, the latest migration comes first.
            latest = route[0] if route[0].undone else route[-1]
            if latest.convert:
                self.conversions[record.name, start] = latest.convert
        return routes

    def _steps_back(self, record: Record, own: list[Step]) -> Iterator[Step]:
        """Yield the reverse of each step that a newer version has and this one lacks, latest first."""
        types = {member.name: member.type for member in record.members}
        own_moves = {(step.old, step.new) for step in own}
        for migration, newer_types in reversed(_of_record(self.undone, record)):
            for step in reversed(_steps(migration)):
                if not step.new:
                    continue  # for a dropped member, see `restored`
                if step.convert and not step.back:
                    continue
                if step.old == step.new:
                    is_in_both = step.old in types and types[step.old] == newer_types.get(step.old)
                else:
                    is_in_both = (step.old, step.new) in own_moves
                if not is_in_both:
                    yield Step(step.new, step.old, step.back, undone=migration, back=step.convert)

    def restored(self, record: Record) -> dict[str, Any]:
        """Return the values of the members that a newer version has dropped."""
        values = {}
        for migration, _ in _of_record(self.undone, record):
            for member in record.members:
                if member.name not in migration.dropped:
                    continue
                self.restores_names = True
                value = migration.dropped[member.name]
                if value is NO_DEFAULT:
                    value = member.default
                if value is not NO_DEFAULT:
                    values[member.name] = value
                    self.used.add(migration)
        return values

    def members(self, cls: type[Enum]) -> dict[Any, str]:
        """Return the current name for each former name or value of an enum, or "" if it was dropped."""
        former = _former_members(cls, self.own.get(cls.__name__, []))
        undone = [migration for migration, _ in self.undone.get(cls.__name__, ())]
        newer_enums = dict.fromkeys(each.target for each in undone if isinstance(each.target, type(Enum)))
        for newer in newer_enums:
            migrations = [each for each in undone if each.target is newer]
            for key, name in self._members_back(cls, newer, migrations):
                if key not in former:
                    former[key] = name
                    self.used.update(migrations)
        if former:
            self.migrated.add(cls.__name__)
        return former

    def _members_back(
        self, cls: type[Enum], newer: type[Enum], migrations: list[TypeMigration]
    ) -> Iterator[tuple[Any, str]]:
        """Yield the names and values that only the `newer` enum knows, each with its member in `cls`."""
        successors = _former_members(newer, migrations)
        current = stored_values(cls)
        for value, name in current.items():
            successor = successors.get(value, successors.get(name))
            if successor not in (None, name):
                self.restores_names = True
            if not successor:
                continue  # the newer version keeps it as it is, or drops it
            if successor != name and successor in cls.__members__:
                continue  # GOLD was merged into IRON, and a stored IRON must stay one
            earlier_keys = [key for key, each in successors.items() if each == successor]
            for key in (*earlier_keys, successor, plain_member(newer[successor])):
                if key not in current and key not in cls.__members__:
                    yield key, name


def _route_from(name: str, steps: list[Step], declared: Container[str]) -> list[Step]:
    """Follow a stored name through the steps. A value never moves away from a declared name."""
    route = []
    for step in steps:
        if step.old != name:
            continue
        is_in_place = step.new == name
        if is_in_place or name not in declared:
            route.append(step)
            name = step.new
    return route


def _of_record[T](by_target: Mapping[str, list[T]], record: Record) -> list[T]:
    """A dataclass inherits the migrations of its base classes."""
    if record.cls is None:
        return list(by_target.get(record.name, ()))
    names = dict.fromkeys(base.__name__ for base in reversed(record.cls.__mro__))
    return [each for name in names for each in by_target.get(name, ())]


def _steps(migration: TypeMigration) -> list[Step]:
    """Return a migration's renames, then its conversions in place, and then its drops."""
    moves = list(migration.renamed.items())
    moves += [(name, name) for name in migration.converted if name not in migration.renamed.values()]
    steps = []
    for old, new in moves:
        if new in migration.converted:
            convert, back = migration.converted[new]
            steps.append(Step(old, new, convert, is_one_way=not back, back=back))
        else:
            steps.append(Step(old, new))
    for name, fallback in migration.dropped.items():
        steps.append(Step(name, "", is_one_way=fallback is NO_DEFAULT))
    return steps


def _former_members(cls: type[Enum], migrations: list[TypeMigration]) -> dict[Any, str]:
    former: dict[Any, str] = {}
    for migration in migrations:
        for old, new in (migration.renamed | dict.fromkeys(migration.dropped, "")).items():
            # After GOLD → COIN, the step COIN → TOKEN also makes GOLD lead to TOKEN.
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
    if isinstance(type_, Primitive) and type_.cls and issubclass(type_.cls, Flag):
        flags: type[Flag] = type_.cls
        return flags
    return None
