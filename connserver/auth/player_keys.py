"""Keys with which a browser or an app is the same player each time.

A client makes its key itself and keeps it. The name of its player is a hash of the key: so only the key opens
that name, also when nothing about the player is stored any more.
"""

from __future__ import annotations

import re
from base64 import b32encode
from hashlib import sha256

_is_key = re.compile(r"key-[A-Za-z0-9_-]{43,124}\Z").match
"""`key-` and at least 256 random bits in base64url."""


def player_of(key: object) -> str:
    """The name of the player with this key; "" if it is not such a key."""
    if not isinstance(key, str) or not _is_key(key):
        return ""
    # 120 bits: nobody finds another key for a name, not even for one of a billion
    return "player-" + b32encode(sha256(key.encode()).digest()[:15]).decode().lower()


def is_player_name(name: str) -> bool:
    """Whether `player_of` can return this name."""
    return re.fullmatch(r"player-[a-z2-7]{24}", name) is not None
