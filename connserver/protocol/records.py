"""Typed records: declaring them, and packing and reading them with MessagePack.

A record is an immutable `msgspec.Struct`. What is read is checked against its annotations, inside lists and
maps, too. Records that belong together have a base class that says how they are packed, and a tag each:

    class Operation(Record, tag_field="op"):
        "What one partition group asks of another: a map with the kind under `op`."

    class Join(Operation, tag="join"):
        room: str
        members: list[int] = field(default_factory=list)

    class Leave(Operation, tag="leave"):
        room: str

    read_operation = record_reader(Join | Leave)
    read_operation(pack_record(Join("lobby")))  # Join(room='lobby', members=[])

With the base class `Row` a record is packed as the list `[tag, field, …]`, without names.

An older release ignores fields that a newer one has added, and a newer one uses the default of those that are
missing. So a field that is added needs a default and, in a list, the last place. A tag or a name always keeps
its meaning.

`Annotated[str, Meta(max_length=64)]` limits a value. Rules for several fields belong in `__post_init__`. That
also runs for what is read: a ValueError there becomes a WireError.

`convert(value, Join)` makes a record of a map or list that has been read already, or raises a ValueError.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, TypeAlias, TypeVar, dataclass_transform, overload

from msgspec import DecodeError, Meta, Struct, convert, field
from msgspec.msgpack import Decoder, Encoder  # noqa: TID251
from msgspec.structs import asdict, replace

from connserver.errors import WireError

__all__ = [
    "Meta",
    "Number",
    "Record",
    "Row",
    "asdict",
    "convert",
    "field",
    "pack_record",
    "record_reader",
    "replace",
]

R = TypeVar("R")

Number: TypeAlias = Annotated[int, Meta(ge=0, le=2**63 - 1)]
"""A position, a count, an id, …"""

_FIRST_BYTES = 256
"""Most records fit into these; for others the buffer grows."""


def _plain_text(value: object) -> str:
    """The text that a `str` of a subclass, such as a `Ref`, stands for."""
    if isinstance(value, str):
        return str(value)
    raise TypeError(f"a {type(value).__name__} cannot be packed")


_pack_into = Encoder(enc_hook=_plain_text).encode_into
"""`Encoder.encode` crashes the process if its buffer cannot grow. This raises a MemoryError, and the next
result has nothing of the one that did not fit."""


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
class Record(Struct, frozen=True):
    """The base class of all records; see the module."""


class Row(Record, array_like=True):
    """A record that is packed as the list of its fields, without names; before them comes its tag, if it has
    one."""


def pack_record(record: Struct | tuple[Struct, ...] | dict[Any, Any] | int, before: bytes = b"") -> bytes:
    """A record, several, or a plain value as MessagePack, behind these bytes."""
    buffer = bytearray(_FIRST_BYTES)
    _pack_into(record, buffer)
    return before + buffer


@overload
def record_reader(kind: type[R]) -> Callable[[bytes | memoryview], R]: ...
@overload
def record_reader(kind: Any) -> Callable[[bytes | memoryview], Any]: ...
def record_reader(kind: Any) -> Callable[[bytes | memoryview], Any]:
    """A function that reads records of this class or, if they have tags, of one of several: `Join | Leave`.

    It raises a WireError that says what is wrong with the bytes. Making it takes longer than many calls.
    """
    decode = Decoder(kind).decode

    def read(data: bytes | memoryview) -> Any:
        try:
            return decode(data)
        except (DecodeError, RecursionError) as error:
            raise WireError(str(error)) from None

    return read
