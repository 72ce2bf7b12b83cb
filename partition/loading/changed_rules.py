"""Finds the code that ran by other rules in the release that stored it.

A group records the feature level of each version that it stores. A version with a lower level than one of the
`CHANGES` is refused if that change affects it, so an upgrade never alters a game unnoticed. To change a rule
that a loadable plugin can notice, add a function here. A new refusal of the loader needs none.

Invariant: the previous release accepts every advised edit, so it can be made before an upgrade.
"""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from types import FunctionType
from typing import Any, Final, NamedTuple, TypeAlias

from connserver.cluster.feature_levels import KNOWN, FeatureLevel
from connserver.cluster.findings import Finding
from connserver.errors import PluginLoadError
from connserver.plugin.context import Context
from connserver.plugin.migrations import DeclaredMigration, builtin_of
from connserver.plugin.registry import Plugin
from connserver.plugin.room_declarations import HOOKS, declaration_of
from connserver.plugin.source_lines import SourceLine, source_of, source_of_attribute
from connserver.protocol.annotations import Primitive, has_constraints, read_annotation
from connserver.protocol.introspection import parameters_of
from partition.declared.plugin_table import PluginTable
from partition.features.worlds.map_review import find_new_meanings
from partition.kernel.handlers.arguments import Signature
from partition.kernel.handlers.methods import Method, is_server_code
from partition.loading.callers import CALLER, client_entry_points
from partition.loading.object_methods import declared_object_methods
from partition.loading.undeployed_files import imported_sources
from partition.loading.watch_assembly import declares_shared
from partition.objects.retired_names import retires_names

Findings: TypeAlias = Iterator[tuple[SourceLine, str]]
"""Each affected line, with what changes there and the edit."""

ACCEPT: Final = "Plugin(…, edition=2027), or in the plugin.toml of a C++ plugin"
"""How a plugin selects the safe rules in releases 0.8.0 and 0.9.0."""
ASK_FIRST: Final = "let it ask the player and repeat the call with switch: true"
SCRIPT_SUFFIXES: Final = (".html", ".js", ".mjs")

_is_named_like_ctx = re.compile(r"_*(c|ctx|context)?\Z").match


class Change(NamedTuple):
    """A rule since `level`. With `is_acceptable`, a plugin may keep the affected code if it has `ACCEPT`."""

    level: FeatureLevel
    find: Callable[[Plugin, PluginTable], Findings]
    is_acceptable: bool = False
    was_optional: bool = True
    """Whether a plugin with `ACCEPT` has run by this rule already."""


def report_changed_rules(table: PluginTable, levels: Mapping[str, int]) -> Iterator[str]:
    """Yield a report for each plugin that needs edits, given the levels at which they were stored."""
    for plugin in table.registries:
        if edits := needed_edits(plugin, table, levels.get(plugin.name, KNOWN)):
            yield _report(plugin, edits)


def needed_edits(plugin: Plugin, table: PluginTable, level: int) -> list[str]:
    """Return a line for each place that means something else at this level than it does now."""
    findings: list[tuple[SourceLine, str]] = []
    can_accept = False
    for change in CHANGES:
        if level >= change.level or (change.was_optional and plugin.accepts_safe_rules):
            continue
        found = list(change.find(plugin, table))
        findings += found
        can_accept |= change.is_acceptable and bool(found)
    findings.sort(key=lambda finding: (finding[0].file, finding[0].line))
    if can_accept:
        findings.append(
            (plugin.source, f"once every line above suits the new rules, confirm that with {ACCEPT}")
        )
    return _describe(findings)


def client_notes(table: PluginTable, levels: Mapping[str, int]) -> Iterator[str]:
    """Yield what changes for a game's clients. No edit of a plugin answers these, so they stop nothing."""
    for name in _earlier_accounts(table, levels):
        yield (
            f"{name}.enter, {name}.finish_reset and {name}.connect will refuse most guests with "
            f"`has_progress`. If your client has a sign-in, {ASK_FIRST}, and ship it first."
        )
        yield f"{name}.export will omit the fields that the player cannot see. Return them from on_export."


def broken_sign_ins(table: PluginTable, levels: Mapping[str, int], web: Path) -> Iterator[Finding]:
    """Yield a harm if the web files sign players in, and none of them knows the refusal `has_progress`."""
    files = (file for file in sorted(web.rglob("*")) if file.suffix in SCRIPT_SUFFIXES and file.is_file())
    scripts = {file.relative_to(web.parent): file.read_bytes() for file in files}
    if any(b"has_progress" in script for script in scripts.values()):
        return
    for name in _earlier_accounts(table, levels):
        for file, script in scripts.items():
            if f"{name}.enter".encode() in script:
                text = (
                    f"{file} does not handle `has_progress`, so most players could no longer sign in on "
                    f"another device. After that refusal of {name}.enter, {ASK_FIRST}."
                )
                yield Finding("client", "harm", text)


def _earlier_accounts(table: PluginTable, levels: Mapping[str, int]) -> list[str]:
    earlier = (each for each in table.registries if levels.get(each.name, KNOWN) < FeatureLevel.SAFE_RULES)
    return sorted(name for plugin in earlier for name in plugin.accounts)


def refuse_reread_values(former: Plugin, repaired: Plugin, table: PluginTable) -> None:
    """Raise PluginLoadError if a repair keeps a conversion that has meant something else in `former`.

    `ACCEPT` does not suffice here, because no earlier release has tested it against the stored values.
    """
    if former.accepts_safe_rules:
        return
    changed = {text for _, text in _none_conversions(former, table)}
    edits = _describe(each for each in _none_conversions(repaired, table) if each[1] in changed)
    if edits:
        raise PluginLoadError(_report(repaired, edits))


def _describe(findings: Iterable[tuple[SourceLine, str]]) -> list[str]:
    return list(dict.fromkeys(f"{source.file}:{source.line}: {text}" for source, text in findings))


def _report(plugin: Plugin, edits: Iterable[str]) -> str:
    heading = f"plugin {plugin.name}: it was stored by an earlier release, and needs these edits:"
    return "\n  ".join([heading, *edits])


def _own(handlers: Iterable[Method], plugin: Plugin) -> Iterator[Method]:
    """Select the handlers whose code is in this plugin."""
    for handler in handlers:
        if handler.plugin == plugin.name and not is_server_code(handler.unbound or handler.function):
            yield handler


# --- level 8: annotations convert and constrain values ---


def _conversions(plugin: Plugin, table: PluginTable) -> Findings:
    handlers = [*client_entry_points(table), *table.all_called().values()]
    for handler in _own(handlers, plugin):
        yield from _converted_parameters(handler.signature, handler.source)
    for declared in plugin.backgrounds:
        if not is_server_code(declared.function):
            yield from _converted_parameters(table.backgrounds[declared.name].signature, declared.source)


def _converted_parameters(signature: Signature, source: SourceLine) -> Findings:
    for parameter in signature.parameters:
        label = f"{signature.function}: `{parameter.name}`"
        if parameter.codec is not None:
            edit = "annotate a plain type, such as `list` instead of `tuple`"
            yield source, f"{label} now arrives as its annotated class, not as a list or dict; {edit}"
        if has_constraints(read_annotation(parameter.annotation)):
            yield source, f"{label} now has its constraints enforced; remove them"


def _field_constraints(plugin: Plugin, table: PluginTable) -> Findings:
    for declared in plugin.kinds:
        if declared.cls.__module__.startswith("connserver."):
            continue
        for field in table.kinds.of_class(declared.cls).fields.values():
            if field.violations is not None:
                source = source_of_attribute(declared.cls, field.name) or declared.source
                yield source, f"the field `{field.name}` now has its constraints enforced; remove them"


def _object_methods(plugin: Plugin, table: PluginTable) -> Findings:
    for owner, attribute in declared_object_methods(plugin, table):
        function = vars(owner)[attribute]
        if not is_server_code(function):
            yield source_of(function), f"clients can now call {attribute}; remove its @method"


# --- level 12: the safe rules ---


def _callers(plugin: Plugin, table: PluginTable) -> Findings:
    for handler in _own(client_entry_points(table), plugin):
        signature = handler.signature
        layers = _game_layers(handler.unbound or handler.function)
        is_in_fields = signature.rest and any(CALLER in each.__code__.co_consts for each in layers)
        if is_in_fields or signature.takes(CALLER) or any(each.name == CALLER for each in signature.borrows):
            edit = "rename it if clients choose it, or else annotate it with the class of users"
            yield handler.source, f"{handler.name}: the server now fills `{CALLER}`; {edit}"


def _watched_users(plugin: Plugin, table: PluginTable) -> Findings:
    kind = table.kind_of_user()
    hook = getattr(kind.cls, "on_watch", None)
    is_hook = inspect.isfunction(hook) and declaration_of(kind.cls, "on_watch") is None
    if hook and is_hook and kind.plugin == plugin.name and declares_shared(kind):
        edit = "rename it to keep them private"
        yield source_of(hook), f"on_watch now lets other players see a user's shared fields; {edit}"


def _game_layers(function: Any) -> Iterator[FunctionType]:
    """Yield a handler and the game's decorators around it, each of which can replace its result."""
    while function is not None:
        function = getattr(function, "__func__", function)
        module = getattr(function, "__globals__", {}).get("__name__", "")
        if inspect.isfunction(function) and not module.startswith(("connserver.", "partition.")):
            yield function
        function = getattr(function, "__wrapped__", None)


def _private_rooms(plugin: Plugin, table: PluginTable) -> Findings:
    for declared in plugin.kinds:
        if declared.cls.__module__ == "connserver.parts.invitations":
            edit = "let clients call `enter`, or the room ctx.room().invite"
            yield declared.source, f"the name of a private room no longer replaces its code; {edit}"


def _repeating_timers(plugin: Plugin, table: PluginTable) -> Findings:
    for handler in _own(table.internals.values(), plugin):
        for parameter in handler.signature.borrows:
            if parameter.declared != Primitive("reference"):  # it is optional, or a collection
                change = f"a repeating timer now continues after an object in `{parameter.name}` is deleted"
                yield handler.source, f"{handler.signature.function}: {change}; let it cancel itself then"


def _webhook_keys(plugin: Plugin, table: PluginTable) -> Findings:
    for route in plugin.http_routes:
        if route.key and not route.merge and not is_server_code(route.function):
            change = "a key no longer expires after 30 days, so a renewal with the same key is parked"
            edit = "if your provider repeats keys, add the period to those of future payments only"
            yield route.source, f"{route.name}: {change}; {edit}"


def _none_conversions(plugin: Plugin, table: PluginTable) -> Findings:
    for migration in plugin.migrations:
        step = migration.function
        if not isinstance(step, DeclaredMigration):
            continue
        for path, convert in step.converted.items():
            if builtin_of(convert) is str:  # `int` and `float` failed on None
                change = f'`str` now leaves None in {path!r} as it is, where it gave "None"'
                yield migration.source, f"migrate: {change}; write `lambda value: str(value)` instead"


def _context_names(plugin: Plugin, table: PluginTable) -> Findings:
    for room in plugin.rooms:
        for name, function in inspect.getmembers(room.cls, inspect.isfunction):
            if name in HOOKS or declaration_of(room.cls, name) or is_server_code(function):
                continue
            for parameter in list(parameters_of(function).values())[1:2]:
                is_context = parameter.annotation in (Context, "Context") or _is_named_like_ctx(
                    parameter.name
                )
                if is_context and parameter.name != "ctx":
                    edit = f"rename its parameter `{parameter.name}` to `ctx`"
                    yield source_of(function), f"timers and calls can no longer run {name}; {edit}"


def _leave_handlers(plugin: Plugin, table: PluginTable) -> Findings:
    for declared in plugin._presence_handlers():
        if declared not in plugin.presences and not is_server_code(declared.function):
            edit = "add @plugin.on_expire above it to confirm that, or declare an empty on_expire handler"
            yield declared.source, f"{declared.name} now also runs when a session expires; {edit}"


def _reused_names(plugin: Plugin, table: PluginTable) -> Findings:
    deleted = set(_deleted_classes(plugin))
    for declared in plugin.kinds:
        kind = table.kinds.of_class(declared.cls)
        is_deleted = any(base.__name__ in deleted for base in kind.cls.__mro__)
        is_retired = kind.reuse_names is None and retires_names(kind, table.kinds)
        if is_deleted and is_retired and table.is_scattered(kind):
            edit = "add reuse_names=True if the game creates it again, or else reuse_names=False"
            yield declared.source, f"kind {kind.name}: a deleted object's name is now retired; {edit}"


def _deleted_classes(plugin: Plugin) -> Iterator[str]:
    """Yield the names of the classes whose objects a function receives and deletes."""
    for _, node in _nodes(plugin):
        if not isinstance(node, ast.Module | ast.ClassDef):
            continue
        for function in (each for each in node.body if isinstance(each, ast.FunctionDef)):
            source = ast.unparse(function)
            for parameter in (*function.args.args, *function.args.kwonlyargs):
                if f"objects.delete({parameter.arg})" not in source:
                    continue
                if parameter.annotation is not None:
                    yield from re.findall(r"\w+", ast.unparse(parameter.annotation))
                else:
                    yield getattr(node, "name", "Object") if parameter.arg == "self" else "Object"


def _scattered_queries(plugin: Plugin, table: PluginTable) -> Findings:
    swept = [kind for task in table.periodic_tasks.values() if not task.each for kind in task.kinds]
    kinds = (kind for kind in table.kinds.by_class.values() if kind not in swept)
    names = {kind.cls.__name__ for kind in kinds if table.is_scattered(kind)}
    for file, node in _nodes(plugin):
        match node:
            case ast.Call(ast.Attribute(ast.Attribute(attr="objects"), "where" | "query"), [first, *_]):
                if (name := ast.unparse(first)) in names:
                    change = f"a query for {name} now fails, because it would miss other partitions"
                    yield SourceLine(file=file, line=node.lineno), f"{change}; use ctx.objects.search"


def _map_spellings(plugin: Plugin, table: PluginTable) -> Findings:
    for world in table.worlds.values():
        if any(declared.cls is world.avatar.cls for declared in plugin.kinds):
            for name, tiles in world.declared.named_maps.items():
                for change in find_new_meanings(world, tiles):
                    yield world.declared.source, f"map {name}: {change}"


def _nodes(plugin: Plugin) -> Iterator[tuple[str, ast.AST]]:
    """Yield the syntax of the modules that a plugin has imported, each node with its file."""
    if plugin.package is not None:
        for _, file, text in imported_sources(plugin.package):
            yield from ((file, node) for node in ast.walk(ast.parse(text)))


CHANGES: Final = (
    Change(FeatureLevel.RETRIES, _conversions),
    Change(FeatureLevel.RETRIES, _field_constraints),
    Change(FeatureLevel.RETRIES, _object_methods),
    Change(FeatureLevel.SAFE_RULES, _callers, is_acceptable=True),
    Change(FeatureLevel.SAFE_RULES, _watched_users, is_acceptable=True),
    Change(FeatureLevel.SAFE_RULES, _private_rooms, is_acceptable=True),
    Change(FeatureLevel.SAFE_RULES, _repeating_timers, is_acceptable=True),
    Change(FeatureLevel.SAFE_RULES, _webhook_keys, is_acceptable=True),
    Change(FeatureLevel.SAFE_RULES, _none_conversions),
    Change(FeatureLevel.SAFE_RULES, _context_names, was_optional=False),
    Change(FeatureLevel.SAFE_RULES, _leave_handlers, was_optional=False),
    Change(FeatureLevel.SAFE_RULES, _reused_names, was_optional=False),
    Change(FeatureLevel.SAFE_RULES, _map_spellings, was_optional=False),
    Change(FeatureLevel.SAFE_RULES, _scattered_queries, was_optional=False),
)
