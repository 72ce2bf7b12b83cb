"""The receiving side of the admin API: converts arguments to typed requests, and finds their handlers.

A process registers a function for each request type that it executes:

    handlers = Handlers[[Group, float]](CloseRoom.handled_by(close_room), ...)
    result = handlers.run(parse_request(command, arguments), group, now)
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Final

from msgspec import convert, inspect, structs

from connserver.cluster.admin_api import (
    incidents,
    ledger,
    objects,
    players,
    plugins,
    recovery,
    status,
    topology,
    worlds,
)
from connserver.cluster.admin_api.base import Command, Handler, Request, RunsOn
from connserver.cluster.admin_api.stamp import STAMP, Stamp
from connserver.errors import Unsupported

Arguments = Mapping[str, object]
"""The arguments of a command as they were received."""

REQUEST_TYPES: Final[tuple[type[Request[object]], ...]] = tuple(
    member
    for module in (incidents, ledger, objects, players, plugins, recovery, status, topology, worlds)
    for member in vars(module).values()
    if isinstance(member, type) and issubclass(member, Request) and member.__module__ == module.__name__
)
"""Every declared request."""

_fields_of: Final = cache(structs.fields)

_BY_NAME_AND_FLAG: Final = {(each.command.name, each.command.flag): each for each in REQUEST_TYPES}
_FLAGS: Final = {name: flag for name, flag in _BY_NAME_AND_FLAG if flag}
_WORKER_PREFIXES: Final = {"worker.": RunsOn.PRIMARY, "replica.": RunsOn.REPLICA_WORKER}


class Handlers[**P]:
    """Handlers by request type. Each is called with its request, followed by the parameters `P`."""

    def __init__(self, *handlers: Handler[P]) -> None:
        self._by_type = {handler.request_type: handler for handler in handlers}
        assert len(self._by_type) == len(handlers), "a request type has two handlers"
        self.request_types = frozenset(self._by_type)

    def run(self, request: Request[object], /, *args: P.args, **kwargs: P.kwargs) -> object:
        """Execute a request, and return its result as it is sent. Raises ValueError if it has no handler."""
        handler = self._by_type.get(type(request))
        if handler is None:
            raise ValueError(f"this process does not execute the command {request.command.name!r}")
        return handler.run(request, *args, **kwargs)


def find_command(name: str) -> Command:
    """Return the declaration of a command, in order to forward it. Raises ValueError if there is none.

    An undeclared worker command is routed by its prefix, because the worker may run a later release.
    """
    if (name, "") not in _BY_NAME_AND_FLAG:
        for prefix, runs_on in _WORKER_PREFIXES.items():
            if name.startswith(prefix):
                return Command(name, runs_on, mutates=True)
    return _request_type(name).command


def parse_request(
    command: str, arguments: Arguments, *, group: int | None = None, ignore_unknown: bool = False
) -> Request[object]:
    """Check the arguments of a command and return its request. ValueError names the invalid argument.

    `group` is the group for which the request was forwarded, since the sender may leave that argument out.
    """
    flag = _FLAGS.get(command, "")
    is_flagged = bool(flag) and parse_argument(flag, arguments.get(flag), bool | None)
    request_type = _request_type(command, flag if is_flagged else "")
    fields = _fields_of(request_type)

    names = {field.encode_name for field in fields} | ({flag} if flag else set())
    if not ignore_unknown and (unknown := sorted(arguments.keys() - names - {STAMP})):
        takes = ", ".join(sorted(names)) or "no arguments"
        raise Unsupported(f"unknown argument {unknown[0][:60]!r}; this command takes {takes}")

    if group is not None:
        arguments = {**arguments, "group": group}
    values = {
        field.name: parse_argument(field.encode_name, arguments.get(field.encode_name), field.type)
        for field in fields
        if field.required or field.encode_name in arguments
    }
    return request_type(**values)


def parse_stamp(arguments: Arguments) -> Stamp | None:
    """Return the stamp of a request, if it has one. Raises ValueError if it is invalid."""
    if STAMP not in arguments:
        return None
    stamp = parse_argument(STAMP, arguments[STAMP], Stamp)
    assert isinstance(stamp, Stamp)
    return stamp


def parse_argument(name: str, value: object, annotation: object) -> object:
    """Convert one argument to its declared type. ValueError names it and says what it must be."""
    try:
        # Without `builtin_types`, a string would be accepted as base64-encoded bytes.
        return convert(value, annotation, builtin_types=(bytes,))
    except ValueError:
        raise ValueError(f"`{name}` must be {_describe(inspect.type_info(annotation))}") from None


def _request_type(command: str, flag: str = "") -> type[Request[object]]:
    request_type = _BY_NAME_AND_FLAG.get((command, flag))
    if request_type is None:
        known = ", ".join(sorted({name for name, _ in _BY_NAME_AND_FLAG}))
        raise Unsupported(f"unknown command {command[:60]!r}; known: {known}")
    return request_type


def _describe(info: inspect.Type) -> str:
    """Describe a type and its limits, to complete the sentence "`name` must be …"."""
    match info:
        case inspect.Metadata():
            return str((info.extra_json_schema or {}).get("description") or _describe(info.type))
        case inspect.UnionType():
            return " or ".join(_describe(each) for each in info.types if each != inspect.NoneType())
        case inspect.BoolType():
            return "true or false"
        case inspect.IntType():
            if info.le is not None:
                return f"an integer from {info.ge} to {info.le}"
            return "an integer" if info.ge is None else f"an integer of at least {info.ge}"
        case inspect.FloatType():
            return "a number" if info.gt is None else f"a number above {info.gt}"
        case inspect.StrType():
            return f"a string{_length(info, 'characters')}"
        case inspect.BytesType():
            return f"binary data{_length(info, 'bytes')}"
        case inspect.ListType():
            return f"a list{_length(info, 'items')} in which each item is {_describe(info.item_type)}"
        case inspect.DictType():
            return "a map"
        case inspect.StructType() | inspect.TypedDictType():
            return f"a valid {info.cls.__name__}"
        case _:
            return "a value of its declared type"


def _length(info: inspect.StrType | inspect.BytesType | inspect.ListType, unit: str) -> str:
    if info.max_length is None:
        return ""
    if info.min_length == info.max_length:
        return f" of {info.max_length} {unit}"
    if info.min_length:
        return f" of {info.min_length} to {info.max_length} {unit}"
    return f" of at most {info.max_length} {unit}"
