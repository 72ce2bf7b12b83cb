"""Admission control for a worker with a memory limit, so that its own work always has memory. Pure.

A fraction of the limit is a reserve. Every call is admitted until only the reserve is left. After that, a
call can use the memory that deleted objects have freed, or a small share of what remains. A growing world
therefore never exhausts the reserve, and small changes, replies, logins and deletions keep working. Data that
the server stores for clients, such as responses and events, is refused sooner, so that it cannot take the
game's share of the reserve.
"""

from __future__ import annotations

from collections.abc import Callable

from connserver.errors import ClientError

COPIES = 6
"""Copies of a change in memory until it commits: in objects, images, the log entry and messages."""
RESERVE_SHARE = 8
"""The reserve is the limit divided by this."""
REST_SHARE = 256
"""Within the reserve, one call can store at most the remaining memory divided by this."""
MEASURE_SHARE = 64
"""Memory is measured again when the store has changed by the reserve divided by this."""


class MemoryLimitReached(ClientError):
    """A call needs more memory than the worker has left."""

    def __init__(self, reason: str) -> None:
        super().__init__("too_large", reason)


class MemoryLimit:
    """The limit of a worker process. `used()` measures its memory; `what` names the worker in errors."""

    def __init__(self, limit: int, used: Callable[[], int], what: str) -> None:
        self.limit = limit
        self._reserve = limit // RESERVE_SHARE
        self._measure = used
        self._worker = what
        self._used = used()
        self._changed = 0
        """The estimated memory of the changes since the last measurement."""
        self._has_refused = False
        self._freed_at = 0
        """The memory in use when data was last dropped. The process keeps it, and reuses it for objects."""
        self._largest = 0
        """The peak total size of all images. That much memory remains available to them."""
        self._measured_at = 0
        """The total size of all images when `has_room` last measured."""

    def measure(self) -> int:
        """Measure and return the memory in use."""
        self._used, self._changed = self._measure(), 0
        if not self.is_near:
            self._has_refused = False
            self._freed_at = 0
        return self._used

    @property
    def is_reached(self) -> bool:
        """Whether only the reserve is left, or a call was refused and memory is still near the limit."""
        return self._has_refused or self._used > self.limit - self._reserve

    def is_full(self, stored: int) -> bool:
        """Whether the limit is reached, and neither deletions nor a split have made room for objects.

        `stored` is the total size of all images.
        """
        return not self._has_freed(stored) and self.is_reached

    def _has_freed(self, stored: int) -> bool:
        self._largest = max(self._largest, stored)
        return self._largest - stored > self._reserve // 8 and self.limit - self._used > self._reserve // 2

    def is_nearly_exhausted(self) -> bool:
        """Measure, and return whether half of the reserve is gone, so that optional work must stop."""
        return self.limit - self.measure() < self._reserve // 2

    def spare(self) -> int:
        """Measure, and return how much new plugin code may use: all but half of the reserve.

        A full worker offers half of what it has left, because the new version may be what frees memory.
        """
        rest = max(0, self.limit - self.measure())
        return rest - min(rest, self._reserve) // 2

    @property
    def is_near(self) -> bool:
        """Whether less than twice the reserve is left."""
        return self._used > self.limit - 2 * self._reserve

    def must_free(self) -> bool:
        """Whether to drop data that can be reloaded. True once, and again only after memory use has grown."""
        if not self.is_reached or self._used <= self._freed_at + self._reserve // 8:
            return False
        self._freed_at = self._used
        return True

    def has_room(self, stored: int) -> bool:
        """Whether the server's own objects may grow: the reserve is untouched, or deletions have freed
        memory.

        `stored` is the total size of all images.
        """
        if abs(stored - self._measured_at) > self._reserve // MEASURE_SHARE:
            self._measured_at = stored
            self.measure()
        return self._has_freed(stored) or self.limit - self._used > self._reserve

    def require_room(self, stored: int, what: str) -> None:
        """Raise MemoryLimitReached unless `has_room`. `what` names the data that the server would store."""
        if not self.has_room(stored):
            self._has_refused = True
            raise MemoryLimitReached(f"{self._worker} has no memory for {what}; nothing was changed")

    def check(self, written: int, growth: int, stored: int, *, begun: bool) -> None:
        """Raise MemoryLimitReached if a call needs more memory than it may use.

        `written` is the size of the images that it changes. `stored` is the total size of all images, and
        `growth` what the call adds to that. `begun` says that it continues another call, whose changes could
        be lost without it, so it may use more of the reserve.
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
            f"{self._worker} has no memory for the {written} bytes that this call writes; nothing was changed"
        )
