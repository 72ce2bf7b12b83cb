"""Player keys, which give a browser or an app a persistent identity without an account.

A client generates and stores its own key. The player's name is a hash of the key, so only that key can log in
under the name, even if nothing about the player is stored any more.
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
    return _name_from(key)


def keyless_player(unique: str) -> str:
    """A name of the same form, for which nobody has a key."""
    return _name_from(f"keyless {unique}")


def _name_from(text: str) -> str:
    # With 120 bits, finding a second key is infeasible even against a billion names.
    return "player-" + b32encode(sha256(text.encode()).digest()[:15]).decode().lower()


def is_player_name(name: str) -> bool:
    """Whether `player_of` can return this name."""
    return re.fullmatch(r"player-[a-z2-7]{24}", name) is not None
