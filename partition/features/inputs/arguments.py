"""Decodes and checks the arguments of inputs, which gateways pass on as the client sent them.

Most inputs are a few numbers and flags, and one typed decoder handles those. Whatever it does not accept goes
through the checks of an ordinary call, so the two accept the same values and give the same errors.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Raw
from msgspec.structs import astuple

from connserver.errors import ClientError, WireError
from connserver.limits import LARGEST_INTEGER, Limits
from connserver.protocol.annotations import OneOf, Primitive, Type, read_annotation
from connserver.protocol.encodings import Encoding, decode
from connserver.protocol.model import check_message, unpack
from partition.kernel.handlers.arguments import NO_KEYWORDS, Signature

_NUMBERS: Final = {"integer": int, "number": float}


class InputArguments:
    """Decodes the arguments of one method."""

    __slots__ = ("_decoders", "_limits", "_signature")

    def __init__(self, signature: Signature, limits: Limits) -> None:
        self._signature = signature
        self._limits = limits
        record = _record_type(signature)
        self._decoders = (
            None
            if record is None
            else (msgspec.msgpack.Decoder(record).decode, msgspec.json.Decoder(record).decode)
        )
        """The typed decoders, indexed by `is_json`. None if the method's parameters are too complex."""

    def decode(self, data: Raw, is_json: bool) -> tuple[Sequence[Any], Mapping[str, Any]]:
        """The positional and keyword arguments; ClientError if they are invalid."""
        if self._decoders is not None:
            try:
                return astuple(self._decoders[is_json](data)), NO_KEYWORDS
            except msgspec.DecodeError, UnicodeDecodeError:
                pass
        if is_json:
            return self._signature.bind(decode(Encoding.JSON, bytes(data), self._limits, False))
        try:
            fields = unpack(bytes(data))
        except WireError:
            reason = f"{self._signature.label}: the arguments must be a map of names to values"
            raise ClientError("bad_message", reason) from None
        check_message(fields, self._limits, require_msg=False)
        return self._signature.bind(fields)


def _record_type(signature: Signature) -> type[msgspec.Struct] | None:
    """A struct with the method's parameters; None unless all are positional numbers or flags."""
    fields: list[tuple[str, Any] | tuple[str, Any, Any]] = []
    for number, parameter in enumerate(signature.parameters):
        annotation = _scalar_type(read_annotation(parameter.annotation))
        if annotation is None or parameter.keyword:
            return None
        if parameter.required:
            fields.append((f"f{number}", annotation))
        elif type(parameter.default) in (int, float, bool, type(None)):
            fields.append((f"f{number}", annotation, parameter.default))
        else:
            return None
    names = {f"f{number}": parameter.name for number, parameter in enumerate(signature.parameters)}
    return msgspec.defstruct("Arguments", fields, rename=names, forbid_unknown_fields=True, gc=False)


def _scalar_type(declared: Type) -> Any:
    """Return the msgspec annotation for a number or flag, or None if the type needs the ordinary checks."""
    if isinstance(declared, OneOf):  # of an optional number; an explicit null takes the slow path
        others = [
            each for each in declared.options if not (isinstance(each, Primitive) and each.name == "null")
        ]
        return _scalar_type(others[0]) if len(others) == 1 else None
    if not isinstance(declared, Primitive) or declared.cls or declared.constraints:
        return None
    if declared.name == "boolean":
        return bool
    number = _NUMBERS.get(declared.name)
    if number is None:
        return None
    lowest, highest = (declared.bounds.min, declared.bounds.max) if declared.bounds else (None, None)
    lowest = -LARGEST_INTEGER if lowest is None else max(lowest, -LARGEST_INTEGER)
    highest = LARGEST_INTEGER if highest is None else min(highest, LARGEST_INTEGER)
    if lowest > highest:
        return None
    has_integer_bounds = type(lowest) is int and type(highest) is int
    if number is int and not has_integer_bounds:
        return None
    return Annotated[number, Meta(ge=lowest, le=highest)]  # the range also excludes NaN
