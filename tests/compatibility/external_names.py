"""Collects the names that operators, their scripts and stored data depend on.

Each list in `names/` has lines of the form `name: member member …`, such as a log event with its fields.
`scripts/check` fails when a recorded name or member disappears. New ones need no entry, but this command
records them, without ever removing a line:

    .venv/bin/python -m tests.compatibility.external_names

The collectors search the whole source, so the lists do not depend on where anything is declared.
"""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Any, ClassVar, NamedTuple, get_args, get_origin, get_type_hints, is_typeddict

import click

from connserver import Context, Object, Plugin, parts
from connserver.cli import group
from connserver.config.local import LocalFile
from connserver.config.schema import ClusterConfig
from connserver.runtime.metric_catalogue import METRICS
from connserver.testing import FakeMailer, FakeSignIn, FakeStore
from gossip.alerts.registry import SEVERITIES
from partition.loading.assembly import assemble
from tests.compatibility.record_descriptions import record_classes
from tests.support.source_tree import import_server, source_files, syntax_tree

FOLDER = Path(__file__).with_name("names")

EVENT = re.compile(r"[a-z_]+(\.[a-z_*]+)+")
LOGGING_CALL = re.compile(r"(?i)log|warn|note|\bwrite$")
"""Matches the callee of a log call, of a helper that makes one, or of an effect that requests one."""


class Name(NamedTuple):
    """One line of a list."""

    name: str
    members: frozenset[str] = frozenset()

    def __str__(self) -> str:
        return f"{self.name}: {' '.join(sorted(self.members))}" if self.members else self.name


@cache
def _syntax_nodes() -> list[ast.AST]:
    return [node for path in source_files().values() for node in ast.walk(syntax_tree(path))]


def _string_literals(pattern: str) -> Iterator[Name]:
    constants = {node.value for node in _syntax_nodes() if isinstance(node, ast.Constant)}
    return (Name(text) for text in constants if isinstance(text, str) and re.fullmatch(pattern, text))


@cache
def log_events() -> set[Name]:
    """Return each event with the fields that its log call spells out. `*` stands for a computed part."""
    return {
        Name(event, frozenset(_log_fields(call, function)))
        for function in _syntax_nodes()
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        for call in ast.walk(function)
        if isinstance(call, ast.Call) and _is_logging(call)
        for event in _events(call)
    }


def _is_logging(call: ast.Call) -> bool:
    callee = call.func
    if isinstance(callee, ast.Attribute) and callee.attr in ("info", "warning", "error"):
        return bool(call.args) and not ast.unparse(callee).endswith("ctx.log." + callee.attr)
    name = callee.attr if isinstance(callee, ast.Attribute) else getattr(callee, "id", "")
    return bool(LOGGING_CALL.search(name)) and not name.lower().endswith("logger")


def _events(call: ast.Call) -> Iterator[str]:
    for argument in call.args[:2]:
        for option in (argument.body, argument.orelse) if isinstance(argument, ast.IfExp) else (argument,):
            pieces = option.values if isinstance(option, ast.JoinedStr) else [option]
            text = "".join(str(piece.value) if isinstance(piece, ast.Constant) else "*" for piece in pieces)
            if EVENT.fullmatch(text):
                yield text
    match call:
        case ast.Call(ast.Attribute(attr="info" | "warning" | "error"), [ast.Name()], [_, *_]):
            yield "*"


def _log_fields(call: ast.Call, function: ast.AST) -> Iterator[str]:
    """Yield the keywords of a call, and the keys of the dicts that it passes, directly or in a variable."""
    yield from (keyword.arg for keyword in call.keywords if keyword.arg)
    values = [*call.args, *(keyword.value for keyword in call.keywords if not keyword.arg)]
    variables = {value.id for value in values if isinstance(value, ast.Name)}
    for node in ast.walk(function):
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.Dict() as value):
                values += [value] if name in variables else []
    for value in values:
        if isinstance(value, ast.Dict):
            yield from (str(key.value) for key in value.keys if isinstance(key, ast.Constant))


def metrics() -> Iterator[Name]:
    return (Name(name, frozenset(metric.labels)) for name, metric in METRICS.items())


def alerts() -> Iterator[Name]:
    return map(Name, SEVERITIES)


def system_objects() -> Iterator[Name]:
    """Yield the reserved `cs.` names, with the stored fields of the kinds that are declared as records."""
    yield from _string_literals(r"cs(\.[a-z_]+)+")
    for cls in record_classes():
        for value in vars(cls).values():
            if isinstance(value, str) and value.startswith("cs."):
                yield Name(value, frozenset(cls.__struct_encode_fields__))


def _plugin_with_every_part() -> Plugin:
    plugin, daily = Plugin("game", "1.0"), parts.Schedule("00:00", "UTC")
    provider = parts.IdentityProvider(issuer="https://id.test", audience="game", jwks="https://id.test/keys")

    def prize(ctx: Context, me: Object, won: Any = None) -> None:
        """Stand in for a game's callback."""

    @plugin.room("duel", members=(1, 4))
    class Duel(parts.Rounds):
        """Inherits the fields and methods of the part."""

    parts.Accounts(plugin, "accounts", providers=[provider, FakeSignIn("steam")], mailer=FakeMailer())
    parts.Blocks(plugin, "blocks")
    parts.Chat(plugin, "chat", channels=["all"])
    parts.Invitations(plugin, "invitations", "duel")
    parts.Leaderboard(plugin, "leaderboard")
    parts.Moderation(plugin, "moderation")
    parts.Presence(plugin, "presence")
    parts.Profiles(plugin, "profiles")
    parts.Purchases(plugin, "purchases", verify=lambda user, receipt: {}, deliver=prize)
    catalog, stores = {"gems": parts.Product()}, [FakeStore("google")]
    parts.Purchases(plugin, "shop", catalog=catalog, stores=stores, deliver=prize, on_refund=prize)
    parts.Ranked(plugin, "ranked", rematches=1).room("arena")(type("Arena", (parts.RankedMatch,), {}))
    parts.Ranking(plugin, "ranking", season=daily, prize=prize, review_s=60)
    parts.Relay(plugin, "relay")
    parts.Recurring(plugin, "recurring", daily, lambda ctx: None)
    parts.RoomList(plugin, "rooms", by="mode")
    parts.Streak(plugin, "streak", daily)
    return plugin


def part_declarations() -> Iterator[Name]:
    """Yield the kinds of all parts with their fields, and their callbacks with their parameters.

    Timers and pending calls store the name and the arguments of a callback, and a deletion in progress stores
    the names of its handlers.
    """
    table = assemble([_plugin_with_every_part()])
    for name, kind in table.kinds.by_name.items():
        hints = get_type_hints(kind.cls, localns=dict(inspect.getmembers(kind.cls, inspect.isclass)))
        paths = [path for field in kind.fields for path in _typed_dict_paths(field, hints[field])]
        yield Name(f"kind {name}", frozenset(paths))
    for label, callbacks in (("method", table.methods), ("internal", table.internals)):
        for name, callback in callbacks.items():
            yield Name(f"{label} {name}", frozenset(each.name for each in callback.signature.parameters))
    for name, background in table.backgrounds.items():
        yield Name(f"background {name}", frozenset(inspect.signature(background.function).parameters))
    yield from (Name(f"handler {handler.name}") for handler in [*table.deletions, *table.exports])


def _typed_dict_paths(path: str, hint: Any) -> Iterator[str]:
    yield path
    if is_typeddict(hint):
        for key, member in get_type_hints(hint).items():
            yield from _typed_dict_paths(f"{path}.{key}", member)
    for argument in get_args(hint):
        yield from _typed_dict_paths(path, argument)


def admin_commands() -> Iterator[Name]:
    """Yield the names of admin commands and console operations, as far as the source spells them out."""
    events = {event.name for event in log_events()}
    families = "worker|replica|object|recover|groups|upgrade|settings|node|plugin"
    for literal in _string_literals(rf"status|routes?|failover|settings|({families})(\.[a-z]+)+"):
        if literal.name not in events and not literal.name.endswith((".json", ".toml", ".py")):
            yield literal


def settings() -> Iterator[Name]:
    """Yield the keys of cluster.toml and local.toml by section, and the environment variables."""

    def sections(path: str, hint: Any) -> Iterator[Name]:
        if isinstance(hint, type) and dataclasses.is_dataclass(hint):
            hints = {
                key: each for key, each in get_type_hints(hint).items() if get_origin(each) is not ClassVar
            }
            yield from (Name(f"{path} {key}") for key in hints)
            for key, member in hints.items():
                yield from sections(f"{path} {key}", member)
        for argument in get_args(hint):
            yield from sections(path, argument)

    yield from sections("cluster.toml", ClusterConfig)
    yield from sections("local.toml", LocalFile)
    yield from _string_literals("CS_[A-Z_]+")


def command_line() -> Iterator[Name]:
    """Yield each command with its flags."""

    def commands(path: str, command: dict[str, Any]) -> Iterator[Name]:
        options = [each for each in command["params"] if each["param_type_name"] == "option"]
        flags = {flag for option in options for flag in [*option["opts"], *option["secondary_opts"]]}
        yield Name(path, frozenset(flags - {"--help", "-h"}))
        for name, subcommand in command.get("commands", {}).items():
            yield from commands(f"{path} {name}", subcommand)

    return commands("cs-cluster", click.Context(group).to_info_dict()["command"])


def attribute_sets() -> Iterator[frozenset[str]]:
    """Yield the attribute names of each struct, dataclass and named tuple, which `asdict` turns into keys."""
    for module in import_server():
        for cls in vars(module).values():
            if isinstance(cls, type) and cls.__module__ == module.__name__:
                for attribute in ("__struct_fields__", "__dataclass_fields__", "_fields"):
                    if isinstance(fields := getattr(cls, attribute, None), tuple | dict):
                        yield frozenset(fields)


COLLECTORS: dict[str, Callable[[], Iterable[Name]]] = {
    "admin_commands": admin_commands,
    "alerts": alerts,
    "command_line": command_line,
    "log_events": log_events,
    "metrics": metrics,
    "parts": part_declarations,
    "settings": settings,
    "system_objects": system_objects,
}
"""By the name of the list in `names/`."""


def recorded(list_name: str) -> list[Name]:
    """Read a list. Lines that start with `#` are comments."""
    lines = (FOLDER / f"{list_name}.txt").read_text().splitlines()
    halves = [line.partition(": ") for line in lines if line and not line.startswith("#")]
    return [Name(name, frozenset(members.split())) for name, _, members in halves]


def missing(expected: Iterable[Name], present: Iterable[Name]) -> list[str]:
    """Return the expected lines for which no present line has the same name and at least their members."""
    present = set(present)
    return [
        str(line)
        for line in expected
        if not any(other.name == line.name and other.members >= line.members for other in present)
    ]


def record(list_name: str, names: Iterable[Name]) -> None:
    """Add names to a list. A line is dropped only if another one includes it."""
    lines = {*recorded(list_name), *names}
    widest = [line for line in lines if missing([line], lines - {line})]
    (FOLDER / f"{list_name}.txt").write_text("".join(sorted(f"{line}\n" for line in widest)))


if __name__ == "__main__":
    for list_name, collect in COLLECTORS.items():
        record(list_name, collect())
