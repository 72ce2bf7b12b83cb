"""Limits the memory of failed work, which a player who has found a bug can produce at will.

First, the player's requests are refused if they would add work for a method that keeps failing for them. That
loses nothing, but it reaches only the requests in this group and in the player's own. Far beyond that,
further failures are final. In a worker that has reached its memory limit, refusals begin at once.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from connserver.limits import PARKED_BYTES, PARKED_BYTES_PER_USER, PARKED_REFUSAL_BYTES, PARKED_RESERVE_BYTES

ENTRY_BYTES: Final = 512
"""What each piece of work counts beside its arguments."""
REMOTE_BAR_S: Final = 30.0
"""How long another group's report lasts. The next failure there renews it."""


class Backlog:
    """Counts bytes by *owner*: the user who has caused the work, the object of a timer, or 0."""

    def __init__(self) -> None:
        self.full: set[int] = set()
        """The owners whose requests must be checked."""
        self.is_memory_short = False
        """Whether the worker was at its memory limit when work last failed."""
        self._by_owner: dict[int, Counter[str]] = {}
        self._of_users = 0
        self.remote: dict[int, tuple[frozenset[str], float]] = {}
        """The methods that other groups have barred for a user, and until when; the oldest first."""

    def count(self, owner: int, method: str, size: int, *, is_user: bool) -> None:
        """Add bytes, or subtract them if `size` is negative."""
        by_method = self._by_owner.setdefault(owner, Counter())
        by_method[method] += size
        self._of_users += size * is_user
        if not by_method[method]:
            del by_method[method]
        if not by_method:
            del self._by_owner[owner]
        if owner and by_method.total() > (0 if self.is_memory_short else PARKED_REFUSAL_BYTES):
            self.full.add(owner)
        else:
            self.full.discard(owner)

    def has_room(self, user: int, size: int) -> bool:
        """Whether more can be kept. No number of other players can use up a user's reserve."""
        used = size + (self._by_owner[user].total() if user in self._by_owner else 0)
        if not user:
            return used <= PARKED_BYTES
        return used <= (PARKED_BYTES_PER_USER if self._of_users < PARKED_BYTES else PARKED_RESERVE_BYTES)

    def bar(self, user: int, method: str, now: float) -> None:
        """Note another group's report."""
        methods, _ = self.remote.pop(user, (frozenset[str](), 0.0))
        self.remote[user] = methods | {method}, now + REMOTE_BAR_S

    def barred(self, user: int, target: int, now: float) -> set[str]:
        """Return the methods for which a user or an object has too much work."""
        while self.remote and next(iter(self.remote.values()))[1] < now:
            del self.remote[next(iter(self.remote))]
        local = {method for owner in (user, target) if owner in self.full for method in self._by_owner[owner]}
        return local | self.remote[user][0] if user in self.remote else local
