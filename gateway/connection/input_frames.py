"""Recognizes the frames that are lists instead of maps: inputs, and padding."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from connserver.cluster.messages.inputs import InputFrame
from connserver.errors import ClientError
from connserver.protocol.encodings import Encoding

MAX_INPUT_BYTES: Final = 4_096
"""Largest input frame. Workers queue inputs until their tick, so they must be small."""

WAKE_BYTES: Final = 512
"""The number of spaces in a padding frame, and of unread bytes that wake the gateway for a polled socket."""

DECODE_ERRORS: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class Head(msgspec.Struct, gc=False):
    """The fields of a call that decide whether it can travel as an input. `id` is empty if absent."""

    msg: str
    id: msgspec.Raw = msgspec.field(default_factory=msgspec.Raw)


class FrameFormat:
    """The decoders of one encoding. `list_starts`: the bytes with which a list can begin."""

    __slots__ = ("_decode_padding", "decode_head", "decode_input", "list_starts")

    def __init__(self, decoder: Callable[[Any], Any], list_starts: bytes) -> None:
        self.list_starts = frozenset(bytes((start,)) for start in list_starts)
        self.decode_input: Callable[[bytes], InputFrame] = decoder(InputFrame).decode
        self.decode_head: Callable[[bytes], Head] = decoder(Head).decode
        self._decode_padding: Callable[[bytes], tuple[str]] = decoder(tuple[str]).decode

    def is_padding(self, payload: bytes) -> bool:
        """Whether this is a padding frame. A shorter one is not, because padding is exempt from the message
        rate and only its size limits how many a client can send."""
        if len(payload) < WAKE_BYTES or payload[:1] not in self.list_starts:
            return False
        try:
            return self._decode_padding(payload)[0].isspace()
        except DECODE_ERRORS:
            return False

    def read_input(self, payload: bytes) -> InputFrame:
        """Check the size and shape of an input; ClientError `too_large` or `bad_message`."""
        if len(payload) > MAX_INPUT_BYTES:
            raise ClientError(
                "too_large",
                f"an input has {len(payload)} bytes, and the limit is {MAX_INPUT_BYTES}: send it as a call",
            )
        try:
            frame = self.decode_input(payload)
        except DECODE_ERRORS as error:
            raise _malformed(str(error)) from None
        if not frame.number:
            raise _malformed("inputs are numbered from 1")
        return frame


def _malformed(problem: str) -> ClientError:
    return ClientError(
        "bad_message", f"a message must be a map, or an input [room, number, method, arguments]: {problem}"
    )


FORMATS: Final[dict[int | None, FrameFormat]] = {
    Encoding.JSON: FrameFormat(msgspec.json.Decoder, b"["),
    Encoding.MSGPACK: FrameFormat(msgspec.msgpack.Decoder, bytes((*range(0x90, 0xA0), 0xDC, 0xDD))),
}
"""The encodings that have inputs."""
