"""The secrets of the resume tokens that a gateway gives to its clients."""

from __future__ import annotations

import os
from hashlib import blake2b

from connserver.auth.resume_tokens import digest_of


class ResumeSecrets:
    """One secret for each connection, made of its number and a key that only this process has.

    So it is the same when a login is repeated to another worker, and takes no memory.
    """

    __slots__ = ("_key",)

    def __init__(self) -> None:
        self._key = os.urandom(32)

    def _of(self, connection: int) -> str:
        return blake2b(b"%d" % connection, key=self._key, digest_size=16).hexdigest()

    def digest(self, connection: int) -> str:
        """What a worker stores of the secret."""
        return digest_of(self._of(connection))

    def token(self, connection: int, hashed: str) -> str:
        """The client's token for the session of a hashed one."""
        return f"{hashed.partition('.')[0]}.{self._of(connection)}"
