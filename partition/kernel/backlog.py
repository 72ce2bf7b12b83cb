"""Limits the memory of failed work, which a player who has found a bug can produce at will.

First, the player's requests are refused if they would add work for a method that keeps failing for them. That
loses nothing, but it reaches only the requests of this group. Far beyond that, further failures are final.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from connserver.limits import PARKED_BYTES, PARKED_BYTES_PER_USER, PARKED_REFUSAL_BYTES, PARKED_RESERVE_BYTES

ENTRY_BYTES: Final = 512
"""What each piece of work counts beside its arguments."""


class Backlog:
    """Counts bytes by *owner*: the user who has caused the work, the object of a timer, or 0."""

    def __init__(self) -> None:
        self.full: set[int] = set()
        """The owners whose requests must be checked."""
        self._by_owner: dict[int, Counter[str]] = {}
        self._of_users = 0

    def count(self, owner: int, method: str, size: int, *, is_user: bool) -> None:
        """Add bytes, or subtract them if `size` is negative."""
        by_method = self._by_owner.setdefault(owner, Counter())
        by_method[method] += size
        self._of_users += size * is_user
        if not by_method[method]:
            del by_method[method]
        if not by_method:
            del self._by_owner[owner]
        if owner and by_method.total() > PARKED_REFUSAL_BYTES:
            self.full.add(owner)
        else:
            self.full.discard(owner)

    def has_room(self, user: int, size: int) -> bool:
        """Whether more can be kept. No number of other players can use up a user's reserve."""
        used = size + (self._by_owner[user].total() if user in self._by_owner else 0)
        if not user:
            return used <= PARKED_BYTES
        return used <= (PARKED_BYTES_PER_USER if self._of_users < PARKED_BYTES else PARKED_RESERVE_BYTES)

    def barred(self, *owners: int) -> set[str]:
        """Return the methods for which these owners have too much work."""
        return {method for owner in owners if owner in self.full for method in self._by_owner[owner]}
