"""A minimal blocking client: one TCP connection to a gateway, in a text encoding of protocol 1.

`cs-cluster send` and `cs-cluster client` use it. Messages from the gateway are validated like any other
untrusted input.
"""

from __future__ import annotations

import socket
import time
from dataclasses import dataclass
from typing import Final

from connserver.client.reading import REPLY_LIMITS
from connserver.errors import ClientError, ClusterError
from connserver.limits import CLIENT_MESSAGE_BYTES
from connserver.protocol.encodings import Encoding, decode, encode
from connserver.protocol.model import Message
from connserver.util.resolver import RESOLVER

TERMINATORS: Final = {Encoding.CLASSIC: b"\0", Encoding.XML: b"\0", Encoding.JSON: b"\n"}
"""The message terminator of each encoding. A gateway replies with the terminator that its client uses."""


@dataclass(frozen=True, slots=True)
class Received:
    """A message from the gateway, both raw and decoded."""

    raw: bytes
    message: Message

    @property
    def is_reply(self) -> bool:
        """Whether this is a reply, which has a `status`. Events have none."""
        return "status" in self.message

    @property
    def failed(self) -> bool:
        """Whether this is an error reply. Classic and XML have no integers, so compare as strings."""
        return self.is_reply and str(self.message["status"]) != "0"


def encoding_of(text: str) -> Encoding:
    """The encoding that a gateway detects for this text."""
    first = text.lstrip()[:1]
    if first == "<":
        return Encoding.XML
    return Encoding.JSON if first == "{" else Encoding.CLASSIC


class Client:
    """One connection. `timeout_s` limits connecting and each send. Failures raise ClusterError."""

    def __init__(self, host: str, port: int, encoding: Encoding, *, timeout_s: float = 5.0) -> None:
        if encoding not in TERMINATORS:
            raise ValueError(f"{encoding.name} needs a WebSocket")
        self.encoding = encoding
        self.closed = False
        self._address = f"{host}:{port}"
        self._terminator = TERMINATORS[encoding]
        self._buffer = b""
        try:
            self._socket = RESOLVER.connect(host, port, timeout_s)
        except OSError as error:
            raise ClusterError(
                f"cannot connect to a gateway at {self._address}: {error.strerror or error}"
            ) from None
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def fileno(self) -> int:
        """The socket's descriptor, for `select`. Check `buffered` before waiting on it."""
        return self._socket.fileno()

    @property
    def buffered(self) -> bool:
        """Whether a complete message is already in the receive buffer."""
        return self._terminator in self._buffer

    def send(self, message: Message) -> None:
        """Send a message."""
        self.send_raw(encode(self.encoding, message))

    def send_raw(self, data: bytes) -> None:
        """Send an encoded message, without its terminator."""
        try:
            self._socket.sendall(data + self._terminator)
        except OSError as error:
            raise ClusterError(
                f"the connection to {self._address} broke: {error.strerror or error}"
            ) from None

    def finish(self) -> None:
        """Close the sending side. The gateway answers what it has received, then closes the connection."""
        self._socket.shutdown(socket.SHUT_WR)

    def receive(self, timeout_s: float) -> Received | None:
        """The next message; None after the timeout, or if the gateway has closed the connection
        (`closed`)."""
        deadline = time.monotonic() + timeout_s
        while True:
            raw, terminator, rest = self._buffer.partition(self._terminator)
            if terminator:
                self._buffer = rest
                if raw.strip():
                    return self._decode(raw)
                continue  # empty messages are ignored
            if not self._fill(deadline - time.monotonic()):
                return None

    def reply(self, timeout_s: float) -> tuple[Received, list[Received]]:
        """The next reply, and the events received before it."""
        deadline = time.monotonic() + timeout_s
        events: list[Received] = []
        while (received := self.receive(deadline - time.monotonic())) is not None:
            if received.is_reply:
                return received, events
            events.append(received)
        if self.closed:
            raise ClusterError(f"the gateway at {self._address} closed the connection without a reply")
        raise ClusterError(f"no reply from {self._address} within {timeout_s:g} s; check `cs-cluster status`")

    def close(self) -> None:
        self._socket.close()

    def _fill(self, seconds: float) -> bool:
        """Read once from the socket into the buffer. Returns False on timeout or end of stream."""
        if seconds <= 0 or self.closed:
            return False
        self._socket.settimeout(seconds)
        try:
            data = self._socket.recv(65_536)
        except TimeoutError:
            return False
        except OSError:
            data = b""
        self.closed = not data
        self._buffer += data
        if len(self._buffer) > CLIENT_MESSAGE_BYTES:
            raise ClusterError(f"{self._address} sent a message of more than {CLIENT_MESSAGE_BYTES} bytes")
        return bool(data)

    def _decode(self, raw: bytes) -> Received:
        raw = raw.removesuffix(b"\r")
        try:
            return Received(raw, decode(self.encoding, raw, REPLY_LIMITS, require_msg=False))
        except ClientError as error:
            raise ClusterError(
                f"{self._address} sent an invalid message of protocol 1: {error.reason}"
            ) from None
