"""Creates and rotates the secret with which the machines of a cluster connect. No cluster needs to run."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from secrets import token_urlsafe
from typing import Final

from connserver import system
from connserver.cluster.admin_api.base import AdminRecord
from connserver.errors import ClusterError
from connserver.transport.security import RETIRED, read_secrets, retired_keys, storage_key
from connserver.util.files import Owner, open_file, replacing, resolve

SECRET_BYTES: Final = 32
HEADER: Final = """\
# The secret of a ConnServer cluster. It encrypts the connections between the machines, and only processes
# that have it can connect. All machines need the same file; keep it private.
# It also decrypts the secrets of plugins, so keep a copy for restoring backups.
# Each line is a secret. Processes use the first one, and accept all of them while it is being changed.
"""


class SecretFile(AdminRecord):
    """A secret file, and the number of secrets in it: two during a rotation, otherwise one."""

    file: str
    secrets: int


def generate_secret(path: Path, owner: Owner | None = None) -> SecretFile:
    """Create a secret file with a random secret."""
    create_secret_file(path, [token_urlsafe(SECRET_BYTES)], owner=owner)
    return SecretFile(file=str(path), secrets=1)


def start_rotation(path: Path) -> SecretFile:
    """Add a new secret, which processes use from their next start. They still accept the old one."""
    old = read_secrets(path)
    if len(old) > 1:
        raise ClusterError(
            f"{path} has {len(old)} secrets: complete the previous rotation with --finish first"
        )
    replace_secret_file(path, [token_urlsafe(SECRET_BYTES), *old], retired_keys(path))
    return SecretFile(file=str(path), secrets=2)


def finish_rotation(path: Path) -> SecretFile:
    """Remove the old secret. Its storage key stays, to decrypt the plugin secrets that it has encrypted."""
    newest, *old = read_secrets(path)
    replace_secret_file(path, [newest], [*map(storage_key, old), *retired_keys(path)])
    return SecretFile(file=str(path), secrets=1)


def create_secret_file(path: Path, secrets: Sequence[str], *, owner: Owner | None = None) -> None:
    """Write a new secret file that only its owner can read. Raises ClusterError if it exists."""
    try:
        descriptor = open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, owner=owner)
    except FileExistsError:
        raise ClusterError(
            f"{path} already exists. Copy it to the other machines, or change the secret with --rotate"
        ) from None
    except OSError as error:
        raise ClusterError(f"{path} cannot be created: {error.strerror}") from None
    with os.fdopen(descriptor, "wb") as stream:
        stream.write(_content(secrets, ()))
        stream.flush()
        system.fsync(stream.fileno())


def replace_secret_file(path: Path, secrets: Sequence[str], retired: Sequence[bytes] = ()) -> None:
    """Replace a secret file atomically, so that a running process never reads a partial one."""
    try:
        path = resolve(path)
        original = path.stat()
        with replacing(path, owner=Owner(original.st_uid, original.st_gid)) as stream:
            system.set_mode(stream.fileno(), original.st_mode & 0o777)
            stream.write(_content(secrets, retired))
    except OSError as error:
        raise ClusterError(f"{path} cannot be replaced: {error.strerror}") from None


def _content(secrets: Sequence[str], retired: Sequence[bytes]) -> bytes:
    lines = [*secrets, *(f"{RETIRED}{key.hex()}" for key in retired)]
    return (HEADER + "".join(f"{line}\n" for line in lines)).encode("ascii")
