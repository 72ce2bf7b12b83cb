"""The base classes with which admin commands are declared.

A command is a subclass of `Request`. Its fields are the arguments, and its type parameter is the result:

    class CloseRoom(Request[RoomClosed]):
        command = Command("worker.close", RunsOn.PRIMARY, mutates=True)
        group: int
        room: RoomName

The receiver checks each argument against its annotation, including the limits in `Meta`. The error says what
the argument must be; `Meta(description=…)` replaces the generated wording.

Requests and results travel as maps, and two releases exchange them during a rolling upgrade:

* An argument that has its default value is not sent, because an earlier release may reject its name.
* A result field that an earlier release does not send has a `fallback`, and only an optional key has an
  ordinary default. mypy therefore reports a handler that forgets a field. Unknown keys are ignored.
* States are the literals of `connserver.cluster.states`, not enums, because a later release may add values.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto
from typing import (
    Annotated,
    Any,
    ClassVar,
    Concatenate,
    Final,
    Generic,
    Self,
    TypeAlias,
    TypeVar,
    dataclass_transform,
    get_args,
)

from msgspec import Meta, Struct, convert, field, to_builtins

from connserver.limits import ADMIN_FORWARD_MS, ADMIN_ROWS, USER_NAME_CHARS
from connserver.protocol.conversion import to_text
from connserver.protocol.records import fallback, plain_text

REPLY_MARGIN_S: Final = 1.0
"""How much longer a client waits than the gossip process, so that it receives the more precise error."""
REPLY_TIMEOUT_S: Final = ADMIN_FORWARD_MS / 1000 + REPLY_MARGIN_S

GameValue: TypeAlias = Any
"""A value whose type the game defines, such as a field of an object."""
GameFields: TypeAlias = dict[str, GameValue]

ShortText: TypeAlias = Annotated[str, Meta(max_length=256)]
RequiredText: TypeAlias = Annotated[str, Meta(min_length=1, max_length=256)]
UserName: TypeAlias = Annotated[str, Meta(max_length=USER_NAME_CHARS)]
Oid: TypeAlias = Annotated[str, Meta(max_length=256, description="an object id")]
OidCursor: TypeAlias = Annotated[str, Meta(max_length=32)]
"""The object id after which a page begins, or "" for the first page."""
PageSize: TypeAlias = Annotated[int, Meta(ge=1, le=ADMIN_ROWS)]

ResultT = TypeVar("ResultT", covariant=True)


@dataclass_transform(frozen_default=True, field_specifiers=(field, fallback))
class AdminRecord(Struct, frozen=True):
    """The base class of requests and results, and of the records that operations return."""


def _to_wire(value: object) -> Any:
    return to_builtins(value, builtin_types=(bytes, bytearray, memoryview), enc_hook=plain_text)


def to_document(record: Struct) -> dict[str, Any]:
    """Convert a record to the map that is sent to another process or printed by `--json`."""
    document: dict[str, Any] = _to_wire(record)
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
    flag: str = ""
    """If two requests share a name, one of them is selected by sending this argument as true."""
    uses_settings: bool = False
    """Whether new settings make its stamp stale. No urgent command sets this, so `apply` delays none."""


@dataclass(frozen=True, slots=True)
class Handler[**P]:
    """A function that executes one type of request and returns its result as it is sent.

    `Request.handled_by` creates it. `P` stands for the function's parameters after the request.
    """

    request_type: type[Request[object]]
    run: Callable[Concatenate[Request[object], P], object]


class Request(AdminRecord, Generic[ResultT], omit_defaults=True):
    """The arguments of a command whose result is a `ResultT`."""

    command: ClassVar[Command]
    __orig_bases__: ClassVar[tuple[object, ...]]

    def arguments(self) -> dict[str, Any]:
        """Return the arguments as they are sent."""
        flag = self.command.flag
        return to_document(self) | ({flag: True} if flag else {})

    @classmethod
    def handled_by[**P](cls, function: Callable[Concatenate[Self, P], ResultT]) -> Handler[P]:
        """Pair this request type with its handler. mypy checks the handler's request and result types."""

        def run(request: Request[object], /, *args: P.args, **kwargs: P.kwargs) -> object:
            assert isinstance(request, cls)
            return request.encode_result(function(request, *args, **kwargs))

        return Handler(cls, run)

    def encode_result[T](self: Request[T], result: T) -> object:
        """Convert a result to the form in which it is sent."""
        return _to_wire(result)

    def parse_result(self, result: object) -> ResultT:
        """Convert a result as it was received. Raises ValueError if it does not have the declared type."""
        (result_type,) = get_args(self.__orig_bases__[0])
        parsed: ResultT = convert(result, result_type)
        return parsed


class Empty(AdminRecord):
    """The result of a command that only reports success."""


class Page[RowT](AdminRecord):
    """One page of a listing. Pass `next` as the `after` of the following request; it is "" on the last page.

    Each subclass redeclares `rows` with the key that the rows have on the wire.
    """

    rows: list[RowT]
    next: str
