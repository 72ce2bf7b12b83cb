"""Access to the embedded PostgreSQL on systems without Unix sockets: a loopback port, with a password.

The DSN names the socket directory on every system. Here, that private directory has a file with the port and
the password, which is read for each connection. The DSN therefore holds no secret, and stays valid when a
restarted server has another port.
"""

from __future__ import annotations

import secrets
import socket
from pathlib import Path
from typing import Final

from connserver import system
from connserver.errors import StorageError
from connserver.util.files import replace_file

HOST: Final = "127.0.0.1"
SOCKET_FOLDER: Final = "sockets"
ADDRESS_FILE: Final = "address"
PASSWORD_FILE: Final = "password"
"""It is written to the socket directory for initdb, and then kept in the data directory."""
CLIENT_OPTIONS: Final = {
    "host": HOST,
    "hostaddr": HOST,
    # Another program can get the port of a killed server. It must not receive the password, or any data.
    "require_auth": "scram-sha-256",
    "sslmode": "disable",
    "gssencmode": "disable",
    "connect_timeout": "20",  # Windows starts a program for each connection, which is slow under load
}


def write_password(folder: Path) -> None:
    """Write a new random password."""
    replace_file(folder / PASSWORD_FILE, secrets.token_hex(32))


def read_password(data: Path) -> str:
    """The password of a data directory. StorageError if it has none."""
    try:
        return (data / PASSWORD_FILE).read_text("ascii")
    except FileNotFoundError:
        raise StorageError(
            f"{data / PASSWORD_FILE} is missing. If this directory is from another operating system, move "
            "the game data with `cs-cluster backup` instead"
        ) from None


def choose_port() -> int:
    """A port that is free now. Another program can still take it before the server binds it."""
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        return int(probe.getsockname()[1])


def is_taken(port: int) -> bool:
    """Whether a server could not bind this port."""
    with socket.socket() as probe:
        try:
            probe.bind((HOST, port))
        except OSError:
            return True
    return False


def publish(sockets: Path, port: int, password: str) -> None:
    """Tell clients how to reach a server that is ready."""
    replace_file(sockets / ADDRESS_FILE, f"{port} {password}", sync=False)


def withdraw(sockets: Path) -> None:
    """Tell clients that no server is running."""
    system.remove_file(sockets / ADDRESS_FILE, missing_ok=True)


def client_options(host: str) -> dict[str, str]:
    """The options that replace a DSN's `host`, if it is such a server's. OSError if that is not running."""
    if system.HAS_UNIX_SOCKETS or not Path(host).is_absolute() or Path(host).name != SOCKET_FOLDER:
        return {}
    try:
        with open(Path(host, ADDRESS_FILE), encoding="ascii", opener=system.open_descriptor) as file:
            port, password = file.read().split()
    except FileNotFoundError, ValueError:  # a power failure can leave it empty
        raise ConnectionRefusedError("the embedded server is not running") from None
    return {**CLIENT_OPTIONS, "port": port, "password": password}
