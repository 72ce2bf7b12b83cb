"""A released import path. The code is in `connserver.auth.player_keys`."""

from connserver.auth.player_keys import player_of

__all__ = ["player_of"]
