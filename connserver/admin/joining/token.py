"""The token that `cs-cluster node invite` prints."""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from dataclasses import dataclass, field
from typing import Final

from zmq.utils import z85

from connserver.errors import ClusterError

PREFIX: Final = "cs1_"
KEY_BYTES: Final = 32
SECRET_BYTES: Final = 16
_TOKEN: Final = re.compile(rf"{PREFIX}([A-Za-z0-9_-]{{64}})")


@dataclass(frozen=True, slots=True)
class Token:
    """`server_key` (Z85) authenticates the cluster to the new machine, and `secret` the machine to it."""

    server_key: bytes
    secret: bytes = field(repr=False)

    def encode(self) -> str:
        """Return the token as one shell word."""
        return PREFIX + urlsafe_b64encode(z85.decode(self.server_key) + self.secret).decode()

    @classmethod
    def parse(cls, text: str) -> Token:
        """Read a token. Raises ClusterError."""
        match = _TOKEN.fullmatch(text.strip())
        if match is None:
            raise ClusterError(
                f"the token must be {PREFIX} followed by 64 characters; copy the whole command that "
                "`cs-cluster node invite` has printed"
            )
        data = urlsafe_b64decode(match[1])
        return cls(z85.encode(data[:KEY_BYTES]), data[KEY_BYTES:])
