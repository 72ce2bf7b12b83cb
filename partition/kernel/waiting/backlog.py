"""Limits the memory of failed work, which a player who has found a bug can produce at will.

First, the player's requests are refused if they would add work for a method that keeps failing for them. That
loses nothing. It also bars the calls that lead to that method, but not other timers. Far beyond that,
further failures are final. In a worker that has reached its memory limit, refusals begin at once.

Every limit applies to each method separately, so that one bug costs no other method its retries. The calls
that a timer makes count for no player.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from connserver.limits import (
    PARKED_BYTES,
    PARKED_BYTES_PER_USER,
    PARKED_REFUSAL_BYTES,
    PARKED_RESERVE_BYTES,
    QUEUED_REFUSAL_BYTES,
)

ENTRY_BYTES: Final = 512
"""What each piece of work counts beside its arguments."""
NOBODY: Final = 0, ~0
"""The owners of the work that no user has caused."""
REMOTE_BAR_S: Final = 30.0
"""How long another group's report lasts. The next failure there renews it."""


class Backlog:
    """Counts bytes by *owner*: the user who has caused the work, the object of a timer, or 0.

    Calls that only wait for an earlier one have an allowance of their own, under the owner `~user`.
    """

    def __init__(self) -> None:
        self.full: dict[int, set[str]] = {}
        """By owner, the methods for which requests must not add work."""
        self.is_memory_short = False
        """Whether the worker was at its memory limit when work last failed."""
        self._by_owner: dict[int, Counter[str]] = {}
        self._of_users = Counter[tuple[str, bool]]()
        """The bytes of all users together, by method and by whether the calls are only queued."""
        self.remote: dict[int, tuple[frozenset[str], float]] = {}
        """The methods that other groups have barred for a user, and until when; the oldest first."""

    def count(self, owner: int, method: str, size: int, *, is_user: bool) -> None:
        """Add bytes, or subtract them if `size` is negative."""
        by_method = self._by_owner.setdefault(owner, Counter())
        by_method[method] += size
        if is_user:
            self._of_users[method, _is_queued(owner)] += size
        if not by_method[method]:
            del by_method[method]
        if not by_method:
            del self._by_owner[owner]
        if owner in NOBODY:
            return  # there is no player whose requests could be refused
        limit = self._refusal_bytes(owner)
        full = {name for name, used in by_method.items() if used > limit}
        if full:
            self.full[owner] = full
        else:
            self.full.pop(owner, None)

    def _refusal_bytes(self, owner: int) -> int:
        if self.is_memory_short:
            return 0
        return QUEUED_REFUSAL_BYTES if _is_queued(owner) else PARKED_REFUSAL_BYTES

    def has_room(self, owner: int, method: str, size: int) -> bool:
        """Whether more can be kept. No number of other players can use up a user's reserve."""
        used = size
        if owner in self._by_owner:
            used += self._by_owner[owner][method]
        if owner in NOBODY:
            return used <= PARKED_BYTES
        is_crowded = self._of_users[method, _is_queued(owner)] >= PARKED_BYTES
        if is_crowded:
            return used <= PARKED_RESERVE_BYTES
        return used <= PARKED_BYTES_PER_USER

    def bar(self, user: int, method: str, now: float) -> None:
        """Note another group's report."""
        methods, _ = self.remote.pop(user, (frozenset[str](), 0.0))
        self.remote[user] = methods | {method}, now + REMOTE_BAR_S

    def barred(self, user: int, target: int, now: float) -> set[str]:
        """Return the methods for which a user or an object has too much work."""
        while self.remote:
            oldest, (_, barred_until) = next(iter(self.remote.items()))
            if barred_until >= now:
                break
            del self.remote[oldest]
        methods = {method for owner in (user, ~user, target) for method in self.full.get(owner, ())}
        if user in self.remote:
            remote_methods, _ = self.remote[user]
            methods |= remote_methods
        return methods


def _is_queued(owner: int) -> bool:
    return owner < 0
