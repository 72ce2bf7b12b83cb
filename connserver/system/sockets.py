"""Socket options, ports, and waiting for many sockets."""

from __future__ import annotations

import contextlib
import errno
import select
import socket
import sys
from pathlib import Path
from typing import Any, Final, cast

from connserver.system.platform import LINUX, WINDOWS

__all__ = [
    "CAN_SHARE_PORTS",
    "HAS_RECEIVE_LOW_WATER",
    "HAS_UNIX_SOCKETS",
    "HAS_USER_TIMEOUT",
    "LOOPBACK",
    "Poller",
    "bind_port",
    "connect_loopback",
    "listener_copies",
    "may_bind_port",
    "set_receive_low_water",
    "share_port",
    "tune_client_socket",
    "unix_socket",
    "wildcard_addresses",
]

CAN_SHARE_PORTS: Final = LINUX
"""Whether `share_port` works."""

HAS_UNIX_SOCKETS: Final = not WINDOWS
"""Windows has them too, but Python and ZeroMQ cannot use them there."""

HAS_USER_TIMEOUT: Final = LINUX
"""Whether accepted connections can time out on unacknowledged data. Under Wine, the option fails accepts."""

LOOPBACK: Final = "127.0.0.1"

_OVERLAPPING_ADDRESS: Final = {LOOPBACK: "0.0.0.0", "0.0.0.0": LOOPBACK, "::1": "::", "::": "::1"}

# Linux's numbers, the same on x86-64 and Arm.
_TCP_USER_TIMEOUT: Final = 18
_TCP_NOTSENT_LOWAT: Final = 25
_SO_REUSEPORT: Final = 15
_CAP_NET_BIND_SERVICE: Final = 1 << 10


def unix_socket(kind: socket.SocketKind = socket.SOCK_STREAM) -> socket.socket:
    """Create a Unix socket. OSError without HAS_UNIX_SOCKETS."""
    if sys.platform != "win32":
        return socket.socket(socket.AF_UNIX, kind)
    raise OSError(errno.EAFNOSUPPORT, "Unix sockets are not available on Windows")


def bind_port(sock: socket.socket, address: str, port: int) -> None:
    """Bind a server's TCP socket to an IP address. OSError, with EADDRINUSE if the port is taken."""
    # macOS and Windows would let one server have a port on loopback, and another on all addresses.
    if not LINUX and port and address in _OVERLAPPING_ADDRESS:
        with socket.socket(sock.family) as probe:
            try:
                _bind(probe, _OVERLAPPING_ADDRESS[address], port)
            except OSError as error:
                if error.errno == errno.EADDRINUSE:
                    raise
    if WINDOWS and address == "::":  # elsewhere, it includes IPv4 by default
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    _bind(sock, address, port)


def _bind(sock: socket.socket, address: str, port: int) -> None:
    # A restarted server must get its port while old connections linger. Windows allows that by default: its
    # SO_REUSEADDR would take the port of a running server, and SO_EXCLUSIVEADDRUSE can delay the restart.
    if not WINDOWS:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        sock.bind((address, port))
    except OSError as error:
        # Windows has no privileged ports.
        if WINDOWS and (isinstance(error, PermissionError) or error.errno == errno.EADDRINUSE):
            raise OSError(errno.EADDRINUSE, "another program uses or has reserved this port") from error
        raise


def share_port(sock: socket.socket) -> None:
    """Let other processes of this account bind the same port. Linux spreads new connections over them."""
    sock.setsockopt(socket.SOL_SOCKET, _SO_REUSEPORT, 1)


def wildcard_addresses() -> tuple[str, ...]:
    """The addresses that stand for all interfaces: that of IPv4 and, unless it is disabled, that of IPv6."""
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::", 0))
    except OSError:
        return ("0.0.0.0",)
    return "0.0.0.0", "::"


def may_bind_port(pid: int, port: int) -> bool:
    """Whether a process has the privilege that a low port needs. True if that cannot be determined."""
    try:
        lowest = int(Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").read_bytes())
    except OSError:
        lowest = 1024
    try:
        status = Path(f"/proc/{pid}/status").read_bytes()
        return port >= lowest or bool(
            int(status.partition(b"CapEff:")[2].split()[0], 16) & _CAP_NET_BIND_SERVICE
        )
    except OSError, IndexError:
        return True


def listener_copies(sock: socket.socket, count: int) -> list[socket.socket]:
    """`sock` and its duplicates, with which an event loop accepts `count` connections per iteration.

    On Windows, libuv accepts 32 on one socket, whose duplicates could not join its completion port.
    """
    return [sock] if WINDOWS else [sock, *(sock.dup() for _ in range(count - 1))]


def connect_loopback(port: int, timeout_s: float) -> socket.socket:
    """Connect to a port of this machine. If nothing listens there, that fails at once, also on Windows."""
    with contextlib.ExitStack() as on_error:
        sock = on_error.enter_context(socket.socket())
        if sys.platform == "win32":
            from connserver.system.windows.sockets import disable_connect_retries

            disable_connect_retries(sock)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.settimeout(timeout_s)
        sock.connect((LOOPBACK, port))
        on_error.pop_all()
    return sock


def tune_client_socket(sock: socket.socket, *, ack_timeout_ms: int, unsent_bytes: int) -> None:
    """Drop a peer that acknowledges nothing for `ack_timeout_ms`, and keep at most about `unsent_bytes`
    queued in the kernel. Options that the system lacks are skipped; keepalive pings still find dead peers."""
    timeout_option = _TCP_USER_TIMEOUT if LINUX else None
    unsent_option = _TCP_NOTSENT_LOWAT if LINUX else getattr(socket, "TCP_NOTSENT_LOWAT", None)
    for option, value in ((timeout_option, ack_timeout_ms), (unsent_option, unsent_bytes)):
        if option is not None:
            with contextlib.suppress(OSError):  # sandboxes such as gVisor lack some options
                sock.setsockopt(socket.IPPROTO_TCP, option, value)


HAS_RECEIVE_LOW_WATER: Final = LINUX
"""Whether `set_receive_low_water` works. On BSD and macOS the mark also makes shorter reads fail."""


def set_receive_low_water(sock: socket.socket, size: int) -> bool:
    """Report a TCP socket as readable only once it has `size` bytes or has ended; a non-blocking read still
    returns fewer. False if the system cannot do that."""
    if not HAS_RECEIVE_LOW_WATER:
        return False
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)
    except OSError:
        return False
    return True


def _new_poll() -> Any:
    if sys.platform != "win32":
        return select.poll()
    raise OSError(errno.ENOSYS, "poll is not available on Windows")


class Poller:
    """Waits for many descriptors: with epoll on Linux and poll on macOS. Both use the same masks."""

    READABLE: Final = 1
    WRITABLE: Final = 4

    PRECISE_S: Final = 0.02
    """Shorter waits are exact with epoll, which by itself waits for whole milliseconds."""

    def __init__(self) -> None:
        """Create it before the sockets: `select` needs the descriptor of epoll to be below 1,024."""
        self._epoll: Any = select.epoll() if hasattr(select, "epoll") else None
        self._poller: Any = self._epoll or _new_poll()
        self.register = self._poller.register
        self.modify = self._poller.modify
        self.unregister = self._poller.unregister

    def wait(self, timeout_s: float) -> list[tuple[int, int]]:
        """The descriptors that are ready within this time, with their events."""
        if self._epoll is None:
            return cast("list[tuple[int, int]]", self._poller.poll(max(timeout_s, 0) * 1000))
        if 0 < timeout_s < self.PRECISE_S:
            select.select([self._epoll], [], [], timeout_s)
            timeout_s = 0
        return cast("list[tuple[int, int]]", self._epoll.poll(max(timeout_s, 0)))
