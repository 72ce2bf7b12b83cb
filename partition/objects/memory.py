"""Decides what a worker with a memory limit can still store, so that its own work always has memory.

A part of the limit is a reserve. Until only that is left, everything fits. Then calls can use what deleted
objects have left, or a small share of the rest. So the reserve is never used up by a world that grows, and
small changes, replies, logins and deletions go on. What the server stores for clients, such as responses and
events, is refused sooner, so that it cannot take the game's share of the reserve. Pure.
"""

from __future__ import annotations

from collections.abc import Callable

from connserver.errors import ClientError

COPIES = 6
"""A change is in memory so often until it has committed: in objects, images, the log entry and messages."""
RESERVE_SHARE = 8
"""This part of the limit is the reserve."""
REST_SHARE = 256
"""A call can store at most this part of the rest."""
MEASURE_SHARE = 64
"""Memory is measured again when the store has grown by this part of the reserve."""


class MemoryLimitReached(ClientError):
    """A call needs more memory than there is."""

    def __init__(self, reason: str) -> None:
        super().__init__("too_large", reason)


class MemoryLimit:
    """The limit of a worker process. `used()` measures the memory that counts. `what`: names the worker."""

    def __init__(self, limit: int, used: Callable[[], int], what: str) -> None:
        self.limit = limit
        self._reserve = limit // RESERVE_SHARE
        self._measure = used
        self._worker_name = what
        self._used = used()
        self._changed = 0
        """Memory for changes since it was measured."""
        self._has_refused = False
        self._freed_at = 0
        """How much was used when memory was last freed; the process keeps that for later objects."""
        self._largest = 0
        """Most bytes that the objects have had: so much is available to them."""
        self._measured_at = 0
        """The bytes of the objects when `has_room` last measured."""

    def measure(self) -> int:
        """The memory that is used now."""
        self._used, self._changed = self._measure(), 0
        if not self.is_near:
            self._has_refused = False
            self._freed_at = 0
        return self._used

    @property
    def is_reached(self) -> bool:
        """Whether only the reserve is left, or calls are refused because little more is."""
        return self._has_refused or self._used > self.limit - self._reserve

    @property
    def is_near(self) -> bool:
        """Whether little more than the reserve is left."""
        return self._used > self.limit - 2 * self._reserve

    def must_free(self) -> bool:
        """Whether to free what can be read again. True once, and again when more memory is used."""
        if not self.is_reached or self._used <= self._freed_at + self._reserve // 8:
            return False
        self._freed_at = self._used
        return True

    def has_room(self, stored: int) -> bool:
        """Whether the server's own objects may grow: the reserve is untouched, or deletions have left memory.

        `stored`: the bytes of all objects.
        """
        self._largest = max(self._largest, stored)
        if abs(stored - self._measured_at) > self._reserve // MEASURE_SHARE:
            self._measured_at = stored
            self.measure()
        rest = self.limit - self._used
        has_freed = self._largest - stored > self._reserve // 8
        return rest > self._reserve or (has_freed and rest > self._reserve // 2)

    def require_room(self, stored: int, what: str) -> None:
        """MemoryLimitReached unless `has_room`. `what`: what the server would store."""
        if not self.has_room(stored):
            self._has_refused = True
            raise MemoryLimitReached(f"{self._worker_name} has no memory for {what}; nothing was changed")

    def check(self, written: int, growth: int, stored: int, *, begun: bool) -> None:
        """MemoryLimitReached if a call needs more than there is.

        `written`: bytes of the images that it changes; `growth`: how much larger all objects get, which have
        `stored` bytes now. `begun`: it continues another call, whose changes may be lost without it, and may
        use more of the reserve.
        """
        self._largest = max(self._largest, stored)
        needed = COPIES * written
        self._changed += needed
        if self._used + self._changed <= self.limit - self._reserve:
            return
        rest = self.limit - self.measure()
        if rest - needed > self._reserve:
            return
        if needed <= rest and (
            growth <= 0
            or (growth <= self._largest - stored and rest - needed > self._reserve // 4)
            or growth * REST_SHARE <= rest - self._reserve // (8 if begun else 2)
        ):
            return
        self._has_refused = True
        raise MemoryLimitReached(
            f"{self._worker_name} has no memory for the {written} bytes that this call writes; nothing was changed"
        )
