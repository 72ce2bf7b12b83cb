"""TLS for a client connection: decrypts received bytes and encrypts sent ones.

OpenSSL works on memory buffers rather than the socket. This lets the first bytes of a connection decide
whether it uses TLS, and applies the same read and write limits as on other connections.
"""

from __future__ import annotations

import ssl
from typing import Final

READ_BYTES: Final = 65_536
"""Plain bytes read from OpenSSL at once; a TLS record holds at most 16 KiB."""


class TlsChannel:
    """The TLS state of one connection. After each call, write `outgoing` to the socket."""

    __slots__ = ("_from_client", "_handshake_done", "_object", "_to_client", "ended")

    def __init__(self, context: ssl.SSLContext) -> None:
        self._from_client = ssl.MemoryBIO()
        self._to_client = ssl.MemoryBIO()
        self._object = context.wrap_bio(self._from_client, self._to_client, server_side=True)
        self._handshake_done = False
        self.ended = False
        """The client has closed its side (close_notify)."""

    def receive(self, data: bytes) -> bytes:
        """Decrypt; ssl.SSLError if the client violates TLS (`outgoing` then holds an alert)."""
        self._from_client.write(data)
        plain: list[bytes] = []
        try:
            if not self._handshake_done:
                self._object.do_handshake()
                self._handshake_done = True
            while chunk := self._object.read(READ_BYTES):
                plain.append(chunk)
            self.ended = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.ended = True
        return b"".join(plain)

    def send(self, plain: bytes) -> None:
        """Encrypt. Nothing is sent before the handshake is complete."""
        if self._handshake_done and plain:
            self._object.write(plain)

    def close(self) -> None:
        """Tell the client that nothing more is sent."""
        if not self._handshake_done:
            return
        try:
            self._object.unwrap()
        except ssl.SSLError:
            pass  # the client's own close_notify is not waited for

    @property
    def outgoing(self) -> bytes:
        """Remove and return the encrypted bytes for the client."""
        return self._to_client.read()
