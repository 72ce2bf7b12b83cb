"""The secrets of the resume tokens that a gateway gives to its clients."""

from __future__ import annotations

import os
from hashlib import blake2b

from connserver.auth.resume_tokens import digest_of


class ResumeSecrets:
    """Derives each connection's secret from its number and a key that only this process has.

    A derived secret takes no memory, and stays the same when a login is resent to another worker.
    """

    __slots__ = ("_key",)

    def __init__(self) -> None:
        self._key = os.urandom(32)

    def _of(self, connection: int) -> str:
        return blake2b(b"%d" % connection, key=self._key, digest_size=16).hexdigest()

    def digest(self, connection: int) -> str:
        """The hash of the secret, which is all that a worker stores."""
        return digest_of(self._of(connection))

    def token(self, connection: int, hashed: str) -> str:
        """The client's resume token for the session that a hashed token names."""
        return f"{hashed.partition('.')[0]}.{self._of(connection)}"
