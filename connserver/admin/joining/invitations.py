"""The open invitations of this host: one file each, named for the hash of its secret.

Invariant: an invitation serves one machine. The first to present the secret renames the file to include the
hash of its own random claim, which is atomic, and only that claim finds the file afterwards.
"""

from __future__ import annotations

import secrets
import time
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from connserver.admin.cluster_secret import generate_secret
from connserver.admin.joining.token import SECRET_BYTES, Token
from connserver.errors import ClusterError
from connserver.transport.security import KeyPair, key_pair, read_secrets
from connserver.util.files import make_directory, replace_file

FOLDER: Final = "invitations.d"
"""In the cluster's state directory. The dot keeps it apart from the names of nodes."""
KEY_FILE: Final = "server.secret"
SUFFIX: Final = ".invitation"


class Invitation(msgspec.Struct, frozen=True):
    """`expires_at` is in Unix seconds. `replaces` is the node that the new one takes over from, or ""."""

    expires_at: float
    replaces: str = ""


class Invitations:
    """The invitations in a cluster's state directory."""

    def __init__(self, cluster_dir: Path) -> None:
        self.folder = cluster_dir / FOLDER

    def key_pair(self) -> KeyPair:
        """Return the server's keys, which are created at the first call."""
        file = self.folder / KEY_FILE
        if not file.exists():
            make_directory(self.folder, 0o700)
            generate_secret(file)
        return key_pair(read_secrets(file)[0])

    def create(self, invitation: Invitation) -> Token:
        """Store an invitation, and return its token."""
        token = Token(self.key_pair().public, secrets.token_bytes(SECRET_BYTES))
        replace_file(self._file(token.secret), msgspec.json.encode(invitation).decode())
        return token

    def claim(self, secret: bytes, claim: bytes) -> Invitation:
        """Return the invitation, and reserve it for the machine with this `claim`. Raises ClusterError."""
        claimed = self._file(secret, claim)
        with suppress(FileNotFoundError):
            self._file(secret).rename(claimed)
        if invitation := _read_unexpired(claimed):
            return invitation
        raise ClusterError(
            "this token has expired, was revoked, or was used by another machine; run `cs-cluster node "
            "invite` for a new one"
        )

    def close(self, secret: bytes, claim: bytes) -> None:
        """Delete the invitation of a machine that has joined."""
        self._file(secret, claim).unlink(missing_ok=True)

    def count(self) -> int:
        """Delete the expired invitations, and count the others."""
        return sum(_read_unexpired(file) is not None for file in self.folder.glob(f"*{SUFFIX}"))

    def revoke_all(self) -> int:
        """Delete all invitations, and return how many were open."""
        count = self.count()
        for file in self.folder.glob(f"*{SUFFIX}"):
            file.unlink(missing_ok=True)
        return count

    def _file(self, *parts: bytes) -> Path:
        return self.folder / ("-".join(sha256(part).hexdigest() for part in parts) + SUFFIX)


def _read_unexpired(file: Path) -> Invitation | None:
    with suppress(FileNotFoundError, msgspec.DecodeError):
        invitation = msgspec.json.decode(file.read_bytes(), type=Invitation)
        if time.time() < invitation.expires_at:
            return invitation
        file.unlink()
    return None
