"""Many client connections in one polling loop, without asyncio's per-message overhead."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from connserver import system
from connserver.devtools.bench import wire

READ_BYTES: Final = 1 << 18


@dataclass(slots=True, eq=False)
class Connection:
    """One connection. `receive` gets new input, preceded by what it left in `unread` on its last call."""

    receive: Callable[[Any, bytes], None]
    socket: socket.socket | None = None
    unread: bytes = b""
    unsent: bytes = b""


class Connections:
    """The open connections. `on_close` is called with each connection that ends, and the reason.

    `on_command` is called when `command_fd` is readable. `has_input` is set whenever a connection receives
    data.
    """

    def __init__(
        self, on_close: Callable[[Any, str], None], command_fd: int, on_command: Callable[[], None]
    ) -> None:
        self._poller = system.Poller()
        self._open: dict[int, Connection] = {}
        self._on_close = on_close
        self._command_fd = command_fd
        self._on_command = on_command
        self.has_input = False
        self._poller.register(command_fd, system.Poller.READABLE)

    def __len__(self) -> int:
        return len(self._open)

    def all(self) -> list[Connection]:
        """The open connections."""
        return [*self._open.values()]

    def ignore_commands(self) -> None:
        """Stop polling the command descriptor, which has reached its end."""
        self._poller.unregister(self._command_fd)

    def open(self, connection: Connection, host: str, port: int, data: bytes) -> None:
        """Connect to an IP address, and send `data` once the connection is established."""
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        connection.socket = sock = socket.socket(family, socket.SOCK_STREAM)
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.unread = b""
        connection.unsent = data
        problem = sock.connect_ex((host, port))
        self._open[sock.fileno()] = connection
        self._poller.register(sock.fileno(), system.Poller.READABLE | system.Poller.WRITABLE)
        if problem not in (0, errno.EINPROGRESS):
            self.close(connection, os.strerror(problem))

    def close(self, connection: Connection, reason: str) -> None:
        """Close a connection that is open."""
        assert connection.socket is not None
        del self._open[connection.socket.fileno()]
        self._poller.unregister(connection.socket)
        connection.socket.close()
        connection.socket = None
        self._on_close(connection, reason)

    def poll(self, timeout_s: float) -> None:
        """Wait for input, at most this long, and handle it."""
        for fd, events in self._poller.wait(timeout_s):
            connection = self._open.get(fd)
            if connection is None:
                if fd == self._command_fd:
                    self._on_command()
                continue
            if events & system.Poller.WRITABLE:
                self._flush(connection)
            if events & ~system.Poller.WRITABLE:
                self._read(connection)

    def send(self, connection: Connection, data: bytes) -> None:
        """Send data now, or buffer it until the socket is writable."""
        assert connection.socket is not None
        if connection.unsent:
            connection.unsent += data
            return
        try:
            sent = connection.socket.send(data)
        except BlockingIOError:
            sent = 0
        except OSError:
            return  # the next read reports the error
        if sent < len(data):
            connection.unsent = data[sent:]
            self._poller.modify(connection.socket, system.Poller.READABLE | system.Poller.WRITABLE)

    def _flush(self, connection: Connection) -> None:
        assert connection.socket is not None
        data, connection.unsent = connection.unsent, b""
        self._poller.modify(connection.socket, system.Poller.READABLE)
        if data:
            self.send(connection, data)

    def _read(self, connection: Connection) -> None:
        assert connection.socket is not None
        try:
            data = connection.socket.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError as error:
            self.close(connection, error.strerror or str(error))
            return
        if not data:
            self.close(connection, wire.close_reason(connection.unread))
            return
        if data[0] == wire.PING:
            self.send(connection, wire.PONG)
        self.has_input = True
        connection.receive(connection, connection.unread + data if connection.unread else data)
