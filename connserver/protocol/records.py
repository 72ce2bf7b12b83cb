"""Typed records, and their encoding with MessagePack.

A record is an immutable `msgspec.Struct`. Decoding validates it against its annotations, including nested
values. Related records share a base class that defines their encoding, and each has its own tag:

    class Operation(Record, tag_field="op"):
        "A request from one partition group to another: a map with its tag under `op`."

    class Join(Operation, tag="join"):
        room: str
        members: list[int] = field(default_factory=list)

    class Leave(Operation, tag="leave"):
        room: str

    read_operation = record_reader(Join | Leave)
    read_operation(pack_record(Join("lobby")))  # Join(room='lobby', members=[])

A subclass of `Row` is packed as the array `[tag, field, …]`, without names.

An older release ignores fields that a newer one has added, and a newer release uses the defaults of missing
fields. A new field therefore needs a default and, in a `Row`, must come last. The meaning of a tag or a field
name never changes.

`Annotated[str, Meta(max_length=64)]` constrains one value. Constraints on several fields belong in
`__post_init__`, which also runs when decoding; a ValueError raised there becomes a WireError.

`convert(value, Join)` builds a record from an already decoded map or list, or raises ValueError.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, TypeAlias, dataclass_transform, overload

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
    "fallback",
    "field",
    "pack_into",
    "pack_record",
    "plain_text",
    "record_reader",
    "replace",
]


Number: TypeAlias = Annotated[int, Meta(ge=0, le=2**63 - 1)]
"""A non-negative 64-bit integer, such as a position, a count or an id."""

_INITIAL_BUFFER_BYTES = 256
"""Initial size of the encoding buffer, which is enough for most records."""


def plain_text(value: object) -> str:
    """Convert an instance of a `str` subclass, such as a `Ref`, to a plain string."""
    if isinstance(value, str):
        return str(value)
    raise TypeError(f"a {type(value).__name__} cannot be packed")


pack_into = Encoder(enc_hook=plain_text).encode_into
"""Used instead of `Encoder.encode`, which crashes the process if its buffer cannot grow. This raises
MemoryError, and leaves nothing behind for the next call.
"""


def fallback[R](value: R) -> R:
    """Declare the value that a field has when an earlier release does not send it: `age: int = fallback(0)`.

    At run time this is an ordinary default. For mypy the field is required, so code that builds the record
    cannot forget it.
    """
    return value


@dataclass_transform(frozen_default=True, field_specifiers=(field, fallback))
class Record(Struct, frozen=True):
    """The base class of all records; see the module."""


class Row(Record, array_like=True):
    """A record packed as an array: its tag, if it has one, followed by its fields."""


def pack_record(
    record: Struct | tuple[Struct, ...] | dict[Any, Any] | list[Any] | int, before: bytes = b""
) -> bytes:
    """Pack a record, a tuple of records or a plain value, prefixed with `before`."""
    buffer = bytearray(_INITIAL_BUFFER_BYTES)
    pack_into(record, buffer)
    return before + buffer


@overload
def record_reader[R](kind: type[R]) -> Callable[[bytes | memoryview], R]: ...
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
