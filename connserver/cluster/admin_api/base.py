"""The base classes with which admin commands are declared.

A command is a subclass of `Request`. Its fields are the arguments, and its type parameter is the result:

    class CloseRoom(Request[RoomClosed]):
        command = Command("worker.close", RunsOn.PRIMARY, mutates=True)
        group: int
        room: str

Requests and results travel as maps, and two releases exchange them during a rolling upgrade:

* An argument that has its default value is not sent, because an earlier release may reject its name.
* A result field has a default only if an earlier release does not send it, or if the key is optional. Every
  other field is required, so mypy reports code that forgets to fill it. Unknown keys are ignored.
* States are strings, not enums, because a later release may add values.
"""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto
from typing import Any, ClassVar, Final, Generic, TypeAlias, TypeVar, dataclass_transform, get_args

from msgspec import Struct, convert, field, to_builtins

from connserver.protocol.conversion import to_text

REPLY_TIMEOUT_S: Final = 6.0
"""A gossip process replies within five seconds, also to requests that it has forwarded."""

GameValue: TypeAlias = Any
"""A value whose type the game defines, such as a field of an object."""
GameFields: TypeAlias = dict[str, GameValue]

ResultT = TypeVar("ResultT", covariant=True)
RowT = TypeVar("RowT")


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
class AdminRecord(Struct, frozen=True):
    """The base class of requests and results, and of the records that operations return."""


def to_document(record: Struct) -> dict[str, Any]:
    """Convert a record to the map that is sent to another process or printed by `--json`."""
    document: dict[str, Any] = to_builtins(record, builtin_types=(bytes,))
    return document


def json_default(value: Any) -> object:
    """The `default` hook of `json.dumps`: records become objects, and bytes become base64, as for clients."""
    return to_document(value) if isinstance(value, Struct) else to_text(value)


class RunsOn(Enum):
    """The process that executes a command. The gossip process that receives it forwards it there."""

    GOSSIP = auto()
    """The gossip process that receives the request."""
    REPLICA_GOSSIP = auto()
    """The gossip process of `node`, which must have a replica of `group`; by default the primary's."""
    PRIMARY = auto()
    """The primary worker of `group`, or of the group that owns the object."""
    REPLICA_WORKER = auto()
    """The worker of `group` on `node`, whether it is the primary or a backup."""


@dataclass(frozen=True, slots=True)
class Command:
    """The name of a command on the wire, where it runs, and whether it changes anything."""

    name: str
    runs_on: RunsOn
    _: KW_ONLY
    mutates: bool
    timeout_s: float = REPLY_TIMEOUT_S


class Request(AdminRecord, Generic[ResultT], omit_defaults=True):
    """The arguments of a command whose result is a `ResultT`."""

    command: ClassVar[Command]

    def arguments(self) -> dict[str, Any]:
        """Return the arguments as they are sent."""
        return to_document(self)

    def parse_result(self, result: object) -> ResultT:
        """Convert a result as it was received. Raises ValueError if it does not have the declared type."""
        (result_type,) = get_args(vars(type(self))["__orig_bases__"][0])
        parsed: ResultT = convert(result, result_type)
        return parsed


class Empty(AdminRecord):
    """The result of a command that only reports success."""


class Page(AdminRecord, Generic[RowT]):
    """One page of a listing. Pass `next` as the `after` of the following request; it is "" on the last page.

    Each subclass redeclares `rows` with the key that the rows have on the wire.
    """

    rows: list[RowT]
    next: str
