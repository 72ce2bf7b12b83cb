"""What happened in one trial. A seed does not fix the timing, so a failure is explained from its trace."""

from __future__ import annotations

import json
import time
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import msgpack
from websockets.frames import Frame, Opcode
from websockets.streams import StreamReader


class Trace:
    def __init__(self) -> None:
        self._started_at = time.monotonic()
        self._entries: list[tuple[float, str, str | bytes]] = []

    def add(self, label: str, content: str | bytes = "") -> None:
        """Add a remark, or the next bytes of the WebSocket stream that `label` names."""
        self._entries.append((time.monotonic() - self._started_at, label, content))

    def lines(self) -> Iterator[str]:
        for time_s, label, message in self._messages(self._entries):
            yield f"{time_s:7.3f} {label} {message}"

    def requests(self) -> list[dict[str, Any]]:
        """Return the requests that have reached a gateway."""
        return self._parse("->")

    def room_events(self) -> list[dict[str, Any]]:
        """Return the room events that have reached the client."""
        return [message for message in self._parse("<-") if message.get("msg") == "room.message"]

    def _parse(self, direction: str) -> list[dict[str, Any]]:
        stream = [
            entry for entry in self._entries if entry[1].endswith(direction) and isinstance(entry[2], bytes)
        ]
        texts = [message for _, _, message in self._messages(stream)]
        return [json.loads(text) for text in texts if text.startswith('{"')]

    def _messages(self, entries: list[tuple[float, str, str | bytes]]) -> Iterator[tuple[float, str, str]]:
        streams: defaultdict[str, bytearray] = defaultdict(bytearray)
        for time_s, label, content in entries:
            if isinstance(content, str):
                yield time_s, label, content
                continue
            streams[label] += content
            while message := _take_message(streams[label]):
                yield time_s, label, message


def _take_message(stream: bytearray) -> str:
    """Remove and describe the first HTTP head or frame. Returns "" if that is incomplete."""
    if stream.startswith((b"G", b"H")):
        head, separator, rest = stream.partition(b"\r\n\r\n")
        if not separator:
            return ""
        stream[:] = rest if b"websocket" in head.lower() else b""
        return head.splitlines()[0].decode()
    if len(stream) < 2:
        return ""
    reader = StreamReader()
    reader.feed_data(stream)
    try:
        next(Frame.parse(reader.read_exact, mask=bool(stream[1] & 0x80)))
    except StopIteration as parsed:
        stream[:] = reader.buffer
        return _describe(parsed.value)
    return ""


def _describe(frame: Frame) -> str:
    if frame.opcode is Opcode.TEXT:
        return bytes(frame.data).decode(errors="replace")
    is_world_frame = frame.opcode is Opcode.BINARY and 0x80 <= frame.data[0] <= 0x8F
    return str(msgpack.unpackb(frame.data) if is_world_frame else frame)
