"""A stream of bytes whose first bytes show its encoding: a plain socket, or binary WebSocket frames.

The encoding of a stream never changes. If the stream is something else (HTTP, TLS, a policy request), its
owner handles it; see `protocol`.
"""

from __future__ import annotations

from connserver.protocol.encodings import Encoding, is_whole
from gateway.connection.detection import DetectedProtocol, detect, skip
from gateway.connection.frames import (
    HOW_MESSAGES_END,
    Detected,
    FrameEvent,
    Frames,
    Refuse,
    Splitter,
    terminator,
    too_large,
)


class ByteStream:
    """Detects the encoding, then splits the stream into messages.

    `protocol`: what the client uses, once that is known. `splitter`: set once that is an encoding.
    """

    __slots__ = ("_first", "_limit", "protocol", "splitter")

    def __init__(self, limit: int) -> None:
        self.protocol: DetectedProtocol | None = None
        self._limit = limit
        self._first = b""
        self.splitter: Splitter | None = None

    @property
    def limit(self) -> int:
        """Largest message in bytes. A new limit applies to bytes received afterwards."""
        return self._limit

    @limit.setter
    def limit(self, limit: int) -> None:
        self._limit = limit
        if self.splitter is not None:
            self.splitter.limit = limit

    @property
    def encoding(self) -> Encoding | None:
        """The encoding, once it is known."""
        return self.splitter.encoding if self.splitter is not None else None

    @property
    def terminator(self) -> bytes:
        """The bytes that end a message to this client; empty while the encoding is unknown."""
        return self.splitter.terminator if self.splitter is not None else b""

    @property
    def unfinished(self) -> Refuse | None:
        """The refusal of the message that has begun and is not complete; None if there is none."""
        splitter = self.splitter
        if splitter is None or not splitter.is_pending:
            return None
        reason = f"this message is not terminated: {HOW_MESSAGES_END[splitter.encoding]}"
        return Refuse("bad_message", reason, close=True, data=splitter.unfinished)

    @property
    def is_pending(self) -> bool:
        """Whether a message has begun and is not complete."""
        return self.splitter.is_pending if self.splitter is not None else bool(self._first)

    def feed(self, data: bytes) -> list[FrameEvent]:
        """The events that these bytes cause: Detected, Frames and Refuse."""
        events: list[FrameEvent] = []
        splitter = self.splitter
        if splitter is None:
            splitter = self._detect(data, events)
            if splitter is None:
                return events
            data = self.take_first()
        payloads = splitter.feed(data)
        if payloads:
            events.append(Frames(splitter.encoding, payloads))
        if splitter.overflowed:
            events.append(too_large(splitter))
        return events

    def end_whole_message(self, data: bytes) -> list[FrameEvent]:
        """Terminate the pending message if it lies entirely in `data`, the bytes fed last, and lacks only its
        terminator.

        This can be recognized in JSON and XML, by balanced brackets.
        """
        splitter = self.splitter
        if splitter is None or not splitter.is_pending:
            return []
        message = splitter.unfinished
        if len(message) > len(data) or not is_whole(splitter.encoding, message):
            return []
        return self.feed(terminator(splitter.encoding))

    @property
    def first(self) -> bytes:
        """The first bytes, without leading blanks, while they are not known to be in an encoding."""
        return skip(self._first)

    def take_first(self) -> bytes:
        """Remove and return `first`."""
        first, self._first = self.first, b""
        return first

    def _detect(self, data: bytes, events: list[FrameEvent]) -> Splitter | None:
        self._first += data
        self.protocol = detect(self._first)
        if self.protocol is None or not isinstance(self.protocol.value, Encoding):
            return None
        self.splitter = Splitter(self.protocol.value, self._limit)
        events.append(Detected(self.protocol.value))
        return self.splitter
