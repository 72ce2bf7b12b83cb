"""The exact form of a value: MessagePack that preserves every type, and never leaves the process.

Two values with the same exact form have the same types, contents and key order. It differs from the stored
form only for a `Ref`, which is an extension type here and a string there. The packer refuses tuples, sets,
enums and all other subclasses, which msgspec's encoder would convert silently. The exception is `bytearray`,
which looks like `bytes`: fields that allow bytes have no typed decoder, and are checked at every use.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeAlias

import msgpack
import msgspec

from connserver.protocol.packing import reusable_item_packer, reusable_packer
from connserver.protocol.references import Ref

Decode: TypeAlias = Callable[[bytes], Any]

PACK_ERRORS = (TypeError, ValueError, OverflowError, BufferError)
"""What `pack_exact` raises for a value without an exact form."""

_REF_CHARS = 16


def _pack_ref(value: Any) -> msgpack.ExtType:
    if type(value) is not Ref:
        raise TypeError(f"a {type(value).__name__} cannot be stored")
    return msgpack.ExtType._make((0, (value + value.named).encode()))


def _unpack_ref(code: int, data: memoryview) -> Ref[Any]:
    text = str(data, "utf-8")
    reference: Ref[Any] = str.__new__(Ref, text[:_REF_CHARS])  # skips parsing the id
    reference.named = text[_REF_CHARS:]
    return reference


pack_exact = reusable_packer(strict_types=True, default=_pack_ref)
pack_each_exact = reusable_item_packer(strict_types=True, default=_pack_ref)
unpack_exact: Decode = msgspec.msgpack.Decoder(ext_hook=_unpack_ref).decode


def exact_or_none(value: Any) -> bytes | None:
    """The exact form of a value, if it has one."""
    try:
        return pack_exact(value)
    except PACK_ERRORS:
        return None


def typed_decoder(schema: Any) -> Decode | None:
    """Return a decoder that raises ValueError unless an exact form fits this msgspec type.

    None if there is no schema, or msgspec does not support it, such as a union of two TypedDicts.
    """
    if schema is None:
        return None
    try:
        return msgspec.msgpack.Decoder(schema, ext_hook=_unpack_ref, dec_hook=lambda _, value: value).decode
    except TypeError:
        return None
