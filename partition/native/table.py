"""Turns the table that a library declares into a `Plugin`.

Kinds become classes, and methods become Python functions with a signature. Both are declared with the
decorators of `Plugin`, so they are checked like those of a Python plugin. The C host has already checked the
sizes and bounds of the table. Every error names the library's path.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from math import isfinite
from pathlib import Path
from typing import Any, Final, TypeAlias

from connserver.errors import PluginLoadError, Refused
from connserver.limits import NATIVE_TYPE_DEPTH
from connserver.plugin.registry import Plugin
from connserver.plugin.results import Result
from connserver.plugin.rooms import RoomObject
from connserver.plugin.source_lines import SourceLine
from connserver.protocol.model import is_name
from connserver.protocol.objects import Object, transient
from connserver.protocol.references import Ref
from partition.context.context import RunContext
from partition.native.bridge import pack, unpack, unpack_map

Run: TypeAlias = Callable[[Any, int, bytes], Any]
"""(context, me, arguments) → what the method returned; see `_return_value`."""

FieldRow: TypeAlias = tuple[bytes, bytes, int, bytes, bool]
"""Name, type, flags, packed default, and whether there is a default."""
KindRow: TypeAlias = tuple[bytes, int, list[FieldRow], bool]
"""Name, schema, fields and `reuse_names`."""
ArgumentRow: TypeAlias = tuple[bytes, bytes, bytes, bool]
"""Name, type, packed default, and whether there is a default."""
MethodRow: TypeAlias = tuple[bytes, int, int, bytes, list[ArgumentRow], list[bytes], float, bytes, Run]
"""Name, type, flags, the kind of `me` (empty for any), arguments, roles, Hz, packed `where`, and code."""
MigrationRow: TypeAlias = tuple[bytes, int, int, Run]
"""Kind, target schema, 1 for down or 0 for up, and code."""
RoomRow: TypeAlias = tuple[bytes, int]
"""Name and flags."""
Table: TypeAlias = tuple[bytes, bytes, list[KindRow], list[MethodRow], list[MigrationRow], list[RoomRow]]
"""A library's declarations: name, version, kinds, methods, migrations, rooms; see connserver.h."""

# These numbers must match connserver.h.
TRANSIENT, INDEX, UNIQUE = 1, 2, 4  # flags of a field
CLIENT, INTERNAL, EVERY, ON_JOIN, ON_LEAVE, ON_EXPIRE = range(1, 7)  # types of methods
CREATE, RESULT = 1, 2  # flags of an internal method
CLOSED = 1  # flag of a room
NO_ARGUMENTS: Final = pack([])
SAME_LINE: Final = b"\xe8\x00"
"""An entry of CPython's location table: one instruction, without columns, on the line of the previous one."""

TYPES: Final[dict[str, Any]] = {
    "text": str,
    "integer": int,
    "number": float,
    "boolean": bool,
    "bytes": bytes,
    "reference": Ref,
    "any": Any,
}


def make_plugin(table: Table, path: Path) -> Plugin:
    """Build the plugin that a library's table declares. Raises PluginLoadError if the table is invalid."""
    name, version, kinds, methods, migrations, rooms = table
    with _errors_with_path(path):
        plugin = Plugin(_text(name, "the plugin's name"), version=_text(version, "the plugin's version"))
        plugin.source = SourceLine(file=str(path), line=0)
        classes: dict[str, type[Object]] = {}
        for kind in kinds:
            _add_kind(plugin, kind, classes)
        for method in methods:
            _Method(plugin, method, classes, path).add()
        for migration in migrations:
            _add_migration(plugin, migration, path)
        for room in rooms:
            _add_room(plugin, room)
    return plugin


@contextmanager
def _errors_with_path(path: Path) -> Iterator[None]:
    """Prefix the errors of this module and of the `Plugin` decorators with the library's path."""
    try:
        yield
    except PluginLoadError as error:
        # the decorators name the line that called them, which is in this file
        message = str(error)
        reason = message.split(": ", 1)[1] if message.startswith(__file__) else message
        raise PluginLoadError(f"{path}: {reason}") from None
    except ValueError as error:
        raise PluginLoadError(f"{path}: {error}") from None


def _text(data: bytes, what: str) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise ValueError(f"{what} must be a UTF-8 string, not {data[:40]!r}") from None


def read_type(text: str, levels: int = NATIVE_TYPE_DEPTH) -> Any:
    """The annotation for a type like "list of integer"; ValueError if there is no such type."""
    if levels == 0:
        raise ValueError(f"the type is nested more than {NATIVE_TYPE_DEPTH} levels deep")
    for prefix, wrap in (("list of ", _list_of), ("map of ", _map_of)):
        if text.startswith(prefix):
            return wrap(read_type(text.removeprefix(prefix), levels - 1))
    if text.endswith(" or null"):
        return read_type(text.removesuffix(" or null"), levels - 1) | None
    if text not in TYPES:
        raise ValueError(
            f"unknown type {text[:80]!r}; supported: {', '.join(TYPES)}, list of …, map of …, … or null"
        )
    return TYPES[text]


def _list_of(item: Any) -> Any:
    return list[item]


def _map_of(item: Any) -> Any:
    return dict[str, item]


# --- kinds ----------------------------------------------------------------------------------------------


def _add_kind(plugin: Plugin, row: KindRow, classes: dict[str, type[Object]]) -> None:
    name = _text(row[0], "the name of a kind")
    annotations: dict[str, Any] = {}
    body: dict[str, Any] = {"__module__": __name__, "__annotations__": annotations}
    indexed, unique = [], []
    for field_name, type_name, flags, default, has_default in row[2]:
        field = _text(field_name, f"kind {name}: the name of a field")
        what = f"kind {name}, field {field!r}"
        if not field.isidentifier():
            raise ValueError(f"{what}: a field's name must have letters, digits and '_' only")
        if field in annotations:
            raise ValueError(f"{what}: two fields have this name")
        if flags & ~(TRANSIENT | INDEX | UNIQUE):
            raise ValueError(f"{what}: unknown flags in {flags:#x}")
        annotations[field] = _annotation(type_name, what)
        if has_default:
            value = _default(annotations[field], default, what)
            body[field] = transient(value) if flags & TRANSIENT else value
        elif flags & TRANSIENT:
            raise ValueError(f"{what}: a transient field needs a default")
        if flags & INDEX:
            indexed.append(field)
        if flags & UNIQUE:
            unique.append(field)
    cls = type(name or "kind", (Object,), body)
    plugin.kind(name, schema=row[1], index=indexed, unique=unique, reuse_names=row[3] or None)(cls)
    plugin.kinds[-1] = replace(plugin.kinds[-1], source=plugin.source)
    classes[name] = cls


def _annotation(type_name: bytes, what: str) -> Any:
    try:
        return read_type(_text(type_name, "the type"))
    except ValueError as error:
        raise ValueError(f"{what}: {error}") from None


def _default(annotation: Any, data: bytes, what: str) -> Any:
    try:
        value = unpack(data)
        return Ref(value) if annotation is Ref else value
    except (ValueError, TypeError) as error:
        raise ValueError(f"{what}: invalid default: {error}") from None


def _add_room(plugin: Plugin, row: RoomRow) -> None:
    name, flags = _text(row[0], "the name of a room"), row[1]
    if flags & ~CLOSED:
        raise ValueError(f"room {name}: unknown flags in {flags:#x}")
    cls = type(name or "room", (RoomObject,), {"__module__": __name__})
    plugin.room(name, open=not flags & CLOSED)(cls)
    plugin.kinds[-1] = replace(plugin.kinds[-1], source=plugin.source)
    plugin.rooms[-1] = replace(plugin.rooms[-1], source=plugin.source)


# --- methods --------------------------------------------------------------------------------------------


class _Method:
    """Adds one method of a library to its plugin."""

    def __init__(self, plugin: Plugin, row: MethodRow, classes: dict[str, type[Object]], path: Path) -> None:
        self._plugin = plugin
        self._path = path
        name, self._type, self._flags, kind, self._arguments, roles, self._hz, self._where, self._run = row
        self._name = _text(name, "the name of a method")
        self._roles = [_text(role, f"{self._name}: a role") for role in roles]
        self._kind = _text(kind, f"{self._name}: the kind of `me`")
        if self._kind and self._kind not in classes:
            raise ValueError(
                f"{self._name}: the library does not declare the kind {self._kind!r}; in C++, declare it "
                "with plugin.kind<…>()"
            )
        self._me = classes.get(self._kind, Object)
        if not isfinite(self._hz):
            raise ValueError(f"{self._name}: the rate must be finite")
        if self._type not in range(CLIENT, ON_EXPIRE + 1):
            raise ValueError(f"{self._name}: unknown method type {self._type}")
        self._check_options()

    def _check_options(self) -> None:
        known = CREATE | RESULT if self._type == INTERNAL else 0
        if self._flags & ~known:
            raise ValueError(f"{self._name}: a method of this type cannot have the flags {self._flags:#x}")
        if self._roles and self._type != CLIENT:
            raise ValueError(f"{self._name}: only client methods can require roles")
        if (self._where and self._type != EVERY) or (self._hz and self._type not in (CLIENT, EVERY)):
            raise ValueError(f"{self._name}: a method of this type cannot have a rate or `where`")

    def add(self) -> None:
        """Declare the method with the decorator that a Python plugin would use."""
        plugin = self._plugin
        if self._type != CLIENT and not (is_name(self._name) and self._name.isidentifier()):
            raise ValueError(
                f"{self._name!r} is not a valid function name; only the names of client methods have a dot"
            )
        if self._type == CLIENT:
            plugin.method(self._name, roles=self._roles, rate_hz=self._hz)(self._function())
        elif self._type == INTERNAL:
            plugin.internal(create=bool(self._flags & CREATE))(self._function())
        elif self._type == EVERY:
            where = unpack_map(self._where, f"{self._name}: `where`")
            plugin.every(hz=self._hz, kind=self._me if self._kind else None, where=where)(
                self._every_function()
            )
        else:
            hooks = {ON_JOIN: plugin.on_join, ON_LEAVE: plugin.on_leave, ON_EXPIRE: plugin.on_expire}
            hooks[self._type](self._function())

    def _function(self) -> Callable[..., Any]:
        run = self._run

        def with_result(ctx: Any, me: Any, *arguments: Any, result: Result) -> Any:
            returned = run(ctx, me._oid, pack([*arguments, _result_fields(result)]))
            return _return_value(returned, ctx, result)

        def without_arguments(ctx: Any, me: Any) -> Any:
            returned = run(ctx, me._oid, NO_ARGUMENTS)
            return None if returned is None else _return_value(returned, ctx, None)

        def with_arguments(ctx: Any, me: Any, *arguments: Any) -> Any:
            returned = run(ctx, me._oid, pack(arguments))
            return None if returned is None else _return_value(returned, ctx, None)

        if self._flags & RESULT:
            return self._with_signature(with_result)
        return self._with_signature(with_arguments if self._arguments else without_arguments)

    def _every_function(self) -> Callable[..., Any]:
        run = self._run

        def every(ctx: Any) -> Any:
            return _return_value(run(ctx, 0, NO_ARGUMENTS), ctx, None)

        return self._with_signature(every, me=False)

    def _with_signature(self, function: Any, *, me: bool = True) -> Callable[..., Any]:
        """Give the function its declared name and signature, and the library's path as its file."""
        kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
        parameters = [inspect.Parameter("ctx", kind)]
        annotations: dict[str, Any] = {}
        if me:
            parameters.append(inspect.Parameter("me", kind, annotation=self._me))
            annotations["me"] = self._me
        elif self._arguments:
            raise ValueError(f"{self._name}: an `every` method cannot have arguments")
        for row in self._arguments:
            parameter = self._parameter(row)
            if parameter.name in annotations or parameter.name == "ctx":
                raise ValueError(f"{self._name}: two arguments are named {parameter.name!r}")
            annotations[parameter.name] = parameter.annotation
            parameters.append(parameter)
        if self._flags & RESULT:
            parameters.append(inspect.Parameter("result", inspect.Parameter.KEYWORD_ONLY, annotation=Result))
        try:
            function.__signature__ = inspect.Signature(parameters)
        except ValueError as error:
            raise ValueError(f"{self._name}: {error}") from None
        function.__annotations__ = annotations
        function.__name__ = function.__qualname__ = self._name
        _show_as_native(function, self._path, self._name)
        return function  # type: ignore[no-any-return]

    def _parameter(self, row: ArgumentRow) -> inspect.Parameter:
        name = _text(row[0], f"{self._name}: the name of an argument")
        what = f"{self._name}: argument `{name}`"
        if not is_name(name) or not name.isidentifier():
            raise ValueError(f"{what}: an argument's name must have ASCII letters, digits and '_' only")
        annotation = _annotation(row[1], what)
        return inspect.Parameter(
            name,
            inspect.Parameter.POSITIONAL_OR_KEYWORD,
            default=_default(annotation, row[2], what) if row[3] else inspect.Parameter.empty,
            annotation=annotation,
        )


def _show_as_native(function: Any, path: Path, name: str) -> None:
    """Make tracebacks and load errors show a wrapper as a library's function, at line 0 for "unknown"."""
    code = function.__code__
    lines = SAME_LINE * (len(code.co_code) // 2)
    function.__code__ = code.replace(
        co_filename=str(path), co_name=name, co_firstlineno=0, co_linetable=lines
    )


def _result_fields(result: Result) -> dict[str, Any]:
    return {
        "ok": result.ok,
        "value": result.value,
        "error": result.error,
        "reason": result.reason,
        "code": result.code,
    }


def _return_value(returned: Any, ctx: RunContext, result: Result | None) -> Any:
    """Translate what a library's method returned into what a Python callback would return or raise.

    * None: no reply fields.
    * bytes: the packed fields of the reply.
    * True: `result` itself.
    * A tuple: the arguments of `Refused`.
    * An integer: the `Reply` of the call with this number.
    """
    if returned is None:
        return None
    if type(returned) is bytes:
        return unpack_map(returned, "the reply")
    if returned is True:
        if result is None:
            raise ValueError("the method replies with the result of a call, but it was not called as `then`")
        return result
    if type(returned) is tuple:
        raise Refused(*returned)
    return ctx.reply_of(returned)


# --- migrations -----------------------------------------------------------------------------------------


def _add_migration(plugin: Plugin, row: MigrationRow, path: Path) -> None:
    kind, to, down, run = _text(row[0], "the kind of a migration"), row[1], row[2], row[3]

    def migrate(fields: dict[str, Any]) -> dict[str, Any]:
        changed = run(None, 0, pack([fields]))
        if type(changed) is bytes:
            changed = unpack_map(changed, f"the migration of kind {kind}")
        else:
            raise PluginLoadError(f"{path}: the migration of kind {kind} to schema {to} returned no fields")
        return changed

    if down not in (0, 1):
        raise ValueError(f"the migration of kind {kind}: `down` must be 0 or 1, not {down}")
    _show_as_native(migrate, path, f"migrate {kind} to {to}")
    plugin.migrate(kind, to=to, down=bool(down))(migrate)
