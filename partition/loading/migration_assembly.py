"""Validates a plugin's type migrations, and gives its fields and handlers their translators."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import EnumType
from itertools import chain
from zlib import crc32

from msgspec.structs import force_setattr

from connserver.cluster.invisible_fields import advise_on_move
from connserver.plugin.imports.packages import preferring
from connserver.plugin.registry import Plugin
from connserver.plugin.type_migrations import TypeMigration
from connserver.protocol.annotations import Member, Record, Type, read_annotation
from connserver.protocol.introspection import parameters_of
from partition.declared.plugin_table import PluginTable
from partition.kernel.handlers.arguments import Signature
from partition.loading.signatures import type_hints
from partition.objects.schema.former_forms import FormerForms, stored_values
from partition.objects.schema.translators import Translators


def apply_type_migrations(plugin: Plugin, newer: Iterable[Plugin], table: PluginTable) -> None:
    """Complete a table that has all callbacks. Raises PluginLoadError if a migration does not fit."""
    forms = FormerForms()
    for migration in plugin.type_migrations:
        forms.own[migration.name].append(migration)
    for migration in plugin.type_migrations:
        if isinstance(migration.target, EnumType):
            _check_enum(migration, forms)
        else:
            _check_record(migration, forms)
    for migration, converted in _undone(plugin, newer):
        forms.undone[migration.name].append((migration, converted))
    if not forms.own and not forms.undone:
        return
    table.former_forms[plugin.name] = forms
    # In place, because the classes and other entries of the table refer to them.
    for signature, from_client in _signatures(plugin.name, table):
        force_setattr(
            signature, "translate", Translators(forms, from_client=from_client).of(signature.record)
        )
    for kind in (each for each in table.kinds.by_name.values() if each.plugin == plugin.name):
        for field in kind.fields.values():
            force_setattr(field, "translate", Translators(forms).of(field.declared))
        kind.find_translated()
    for world in table.worlds.values():
        # Rows are not translated, so groups with different forms must not accept each other's.
        types = [field.type for each in world.kinds for field in each.kind.translated]
        if types and world.avatar.kind.plugin == plugin.name:
            layout = repr([(each.name, each.members) for each in types])
            force_setattr(world, "row_format", crc32(layout.encode(), world.row_format))


def _undone(plugin: Plugin, newer: Iterable[Plugin]) -> Iterator[tuple[TypeMigration, dict[str, Type]]]:
    """Yield the migrations of other versions. Of several with the same lines, only the last is needed."""
    by_lines = {}
    for source in (each for each in newer if each.name == plugin.name):
        with preferring([source.package] if source.package else []):
            undone = [(each, _converted_types(each)) for each in source.type_migrations]
        lines = tuple((str(migration), *types.values()) for migration, types in undone)
        by_lines[lines] = undone
    return chain.from_iterable(by_lines.values())


def _converted_types(migration: TypeMigration) -> dict[str, Type]:
    members = _record_of(migration).members if migration.converted else ()
    return {member.name: member.type for member in members if member.name in migration.converted}


def _signatures(plugin: str, table: PluginTable) -> Iterator[tuple[Signature, bool]]:
    """Yield the signatures of a plugin's handlers, and whether clients call them."""
    creations = [room.create for room in table.rooms.values() if room.create]
    for method in (*table.client_handlers().values(), *creations):
        if method.plugin == plugin:
            yield method.signature, True
    yield from ((each.signature, False) for each in table.internals.values() if each.plugin == plugin)
    yield from ((each.signature, False) for each in table.backgrounds.values() if each.plugin == plugin)


def _record_of(migration: TypeMigration) -> Record:
    target = migration.target
    if not isinstance(target, type):
        hints = type_hints(target, migration.name, migration.source)
        members = (Member(name, read_annotation(hints.get(name))) for name in parameters_of(target))
        return Record(migration.name, tuple(members))
    record = read_annotation(target)
    if not isinstance(record, Record):
        migration.source.refuse(f"migrate: {migration.name} cannot be stored; correct its annotations")
    return record


def _check_record(migration: TypeMigration, forms: FormerForms) -> None:
    record = _record_of(migration)
    declared = {member.name: member.name for member in record.members}
    former = {old: route[-1].new for old, route in forms.routes(record).items()}
    _check_names(migration, declared, former)


def _check_enum(migration: TypeMigration, forms: FormerForms) -> None:
    cls = migration.target
    declared = stored_values(cls) | {name: member.name for name, member in cls.__members__.items()}
    _check_names(migration, declared, forms.members(cls))
    for old in migration.renamed.keys() - forms.members(cls).keys():
        migration.source.refuse(f"migrate: rename {old!r} to the name of a member of {migration.name}")


def _check_names(migration: TypeMigration, declared: dict[str, str], former: dict[str, str]) -> None:
    """Check that new names exist and old ones do not.

    The keys of `declared` are the names that the type has now, and an enum's stored values. The keys of
    `former` are those that migrations have replaced. Each value is a member's current name, or "" if dropped.
    """
    current_name_of = former | declared  # a later migration may have renamed this one's new name again
    for new in (*migration.renamed.values(), *migration.converted):
        if new not in current_name_of:
            remedy = "check the spelling, and in `renamed`, write the old name first"
            if "." in str(new):
                remedy = f"a name cannot be a path. {advise_on_move('OLD NAME')}"
            migration.source.refuse(f"migrate: {migration.name} has no {new!r}; {remedy}")
    for old in (*migration.renamed, *migration.dropped):
        if old not in declared:
            continue
        # An enum's member may keep its old name as an alias, or as its value: COIN = "GOLD".
        successor = current_name_of.get(migration.renamed.get(old, ""))
        if declared[old] != successor:
            what = "name" if old == declared[old] else "value"
            migration.source.refuse(
                f"migrate: {migration.name} still uses {old!r}, so old and new values could not be told "
                f"apart; remove {declared[old]}, or give it another {what}"
            )
