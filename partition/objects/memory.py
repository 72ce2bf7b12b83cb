"""Admission control for a worker with a memory limit, so that its own work always has memory. Pure.

Every call is admitted until only a reserve, a fraction of the limit, is left. Growth then stops in stages, so
that each stage leaves room for the next:

1. new users, large writes, and the responses that the server stores for clients;
2. new objects, timers, jobs and rooms, at half of the reserve;
3. the same for work that was accepted earlier, which is then parked;
4. small changes, small messages and logins, in the *overdraft* that the process has beyond its limit.

Reads, deletions and changes that add nothing continue, and the rest of the overdraft lets a worker restart.
Live objects are a cache: the worker unloads as many as it must to stay below the first stage.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from connserver.errors import ClientError
from connserver.limits import MEMORY_RESERVE_SHARE
from connserver.runtime.memory_needs import overdraft

COPIES = 6
"""Copies of a change in memory until it commits: in objects, images, the log entry and messages."""
REST_SHARE = 256
"""Within the reserve, one call can store at most the remaining memory divided by this."""
MEASURE_SHARE = 64
"""Memory is measured again when the store has changed by the reserve divided by this."""
SMALL_BYTES = 256
"""A call that adds no record and at most this much is ordinary play, which a full group keeps serving."""
LARGE_BYTES = 4096
"""A call that adds more than this is a large write, for which Python's empty pools are of no use."""
LIVE_FACTOR = 30
"""A live object takes up to this many times its stored size, with its baselines and decoded values."""
RECORD_BYTES = 256
"""The memory of a new object, timer or job besides its data."""
MIN_SESSIONS = 500
"""This many sessions are admitted however full the worker is."""
MEMORY_LIMIT = "memory_limit"
"""The `code` of a refusal."""


class Demand(Struct, gc=False):
    """What a call stores: the bytes that it writes, how many of them are additional, and its new records."""

    written: int = 0
    growth: int = 0
    records: int = 0


class MemoryLimitReached(ClientError):
    """A call needs more memory than the worker has left."""

    def __init__(self, reason: str) -> None:
        super().__init__("too_large", reason, code=MEMORY_LIMIT)


class MemoryLimit:
    """The limit of a worker process. `what` names the worker in errors.

    `allocated()` measures the memory of the process, and `empty_pools()` returns the part of it that Python
    keeps for small objects. That part is not in use, because sessions and live objects reuse it.
    """

    def __init__(
        self, limit: int, allocated: Callable[[], int], what: str, empty_pools: Callable[[], int] = lambda: 0
    ) -> None:
        self.limit = limit
        self.free_idle: Callable[[int], bool] = lambda size: False
        """Frees about this many bytes, and returns whether more may remain. A commit may be in progress."""
        self._reserve = limit // MEMORY_RESERVE_SHARE
        self._overdraft = overdraft(limit)
        self._reuse_limit = limit + self._overdraft // 8
        """Deleted data can be replaced up to here. If its memory is reused, the process does not grow."""
        self._step = self._reserve // 8
        """Live objects are unloaded in steps of this size, which keeps the pauses short."""
        self._unload_above = limit - self._reserve - self._step
        self._measure = allocated
        self._empty_pools = empty_pools
        self._worker = what
        self._allocated = allocated()
        self._used = self._allocated
        self._changed = 0
        """The estimated memory of the changes since the last measurement."""
        self._has_refused = False
        self._freed_at = 0
        """The least memory in use since `free_idle` ran out of objects; 0 if it has not."""
        self._largest = 0
        """The peak total size of all images near the limit. That much memory remains available to them."""
        self._most_sessions = MIN_SESSIONS
        self._measured_at = 0
        """The total size of all images when `has_room` last measured."""

    def measure(self) -> int:
        """Measure and return the memory in use."""
        self._allocated = self._measure()
        reusable = self._empty_pools()
        if self._allocated > self.limit + self._overdraft * 5 // 8:
            # Small writes also add up outside the pools. They must stop before the overdraft is gone.
            reusable = min(reusable, self._overdraft // 2)
        self._used = self._allocated - reusable
        self._changed = 0
        self._freed_at = min(self._freed_at, self._used)
        if not self.is_near:
            self._has_refused = False
            self._largest = 0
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
        return self._largest - stored > self._reserve // 8 and self._used < self._reuse_limit

    def is_nearly_exhausted(self) -> bool:
        """Measure, and return whether half of the reserve is gone, so that optional work must stop."""
        return self.limit - self.make_room() < self._reserve // 2

    def spare(self) -> int:
        """Measure, and return how much new plugin code may use: all but half of the reserve.

        A full worker offers part of its overdraft, because the new version may be what frees memory.
        """
        rest = self.limit - self.make_room()
        return max(rest - self._reserve // 2, (rest + self._overdraft // 2) // 4, 0)

    @property
    def is_near(self) -> bool:
        """Whether less than twice the reserve is left, or the limit is exceeded if empty pools count."""
        return self._used > self.limit - 2 * self._reserve or self._allocated > self.limit

    def make_room(self) -> int:
        """Like `measure`, but first unload the live objects that do not fit."""
        self.measure()
        self._free()
        return self._used

    def _free(self, needed: int = 0) -> None:
        """Call `free_idle` until `needed` bytes and another step fit."""
        if self._used + needed <= self._unload_above:
            return
        # An overdrawn worker drops even the objects in use, so loading those again must not count as growth.
        min_growth = self._reserve // 2 if self.is_overdrawn else self._step
        if self._used <= self._freed_at + min_growth:
            return
        size = self._step
        has_more = True
        while has_more and self._used + needed > self._unload_above - self._step:
            has_more = self.free_idle(size)
            self.measure()
            size += size // 2  # many objects take far less than their estimate
        self._freed_at = 0 if has_more else self._used

    def add_loaded(self, size: int) -> bool:
        """Count an object of this stored size that has become live. Returns whether to call `make_room`."""
        threshold = max(self._unload_above - self._used, self._step)
        before = self._changed
        self._changed += LIVE_FACTOR * size
        return self._changed // threshold > before // threshold

    def has_room(self, stored: int) -> bool:
        """Whether the server's own objects may grow: the reserve is untouched, or deletions have freed
        memory.

        `stored` is the total size of all images.
        """
        if abs(stored - self._measured_at) > self._reserve // MEASURE_SHARE:
            self._measured_at = stored
            self.measure()
        elif self._changed > self._step:
            self.measure()  # one event may handle many reads, each of which loads an object
        self._free()
        return self._has_freed(stored) or self.limit - self._used > self._reserve

    @property
    def is_overdrawn(self) -> bool:
        """Whether so much of the overdraft is used that more growth could prevent a restart."""
        return self._used - self.limit > self._overdraft // 4

    def admits_buffer(self, size: int) -> bool:
        """Whether bulk work may add to a buffer of this size, or must wait until it has drained."""
        rest = min(self.limit - self._used, self.limit + self._overdraft - self._allocated)
        return size <= max(rest // 4, self._overdraft // 8)

    def admits_sessions(self, count: int) -> bool:
        """Whether a session can be added to `count`. New sessions reuse the memory of ended ones."""
        if not self.is_overdrawn:
            self._most_sessions = max(self._most_sessions, count)
        return count <= self._most_sessions

    def require_room(self, stored: int, what: str) -> None:
        """Raise MemoryLimitReached unless `has_room`. `what` names the data that the server would store."""
        if not self.has_room(stored):
            raise self.refusal(what)

    def refusal(self, what: str) -> MemoryLimitReached:
        """Return the error for something that does not fit, and raise the alert."""
        self._has_refused = True
        return MemoryLimitReached(f"{self._worker} has no memory for {what}; nothing was changed")

    def check(self, demand: Demand, stored: int, *, begun: bool = False) -> None:
        """Raise MemoryLimitReached if a call needs more memory than it may use.

        `stored` is the total size of all images. `begun` says that the call continues another one, whose
        changes could be lost without it, so it may use more of the reserve.
        """
        if stored > self._largest:
            self._largest = stored
        needed = COPIES * (demand.written + RECORD_BYTES * demand.records)
        self._changed += needed
        if self._allocated + self._changed <= self._unload_above:
            return
        if self._changed > self._reserve // MEASURE_SHARE:
            self.make_room()
        if self._fits(demand, needed, self._largest - stored, begun):
            return
        self._free(needed)
        if not self._fits(demand, needed, self._largest - stored, begun):
            if demand.records and demand.written < RECORD_BYTES * demand.records:
                raise self.refusal("new objects, timers or jobs")
            raise self.refusal(f"the {demand.written} bytes that this call writes")

    def _fits(self, demand: Demand, needed: int, freed: int, begun: bool) -> bool:
        rest, growth = self.limit - self._used, demand.growth + RECORD_BYTES * demand.records
        is_large = growth > max(freed, LARGE_BYTES)
        usable_overdraft = self._overdraft // 2 if is_large else self._overdraft
        if self._allocated + needed > self.limit + usable_overdraft:
            return False
        if rest - needed > self._reserve:
            return True
        if growth <= 0 or (growth <= SMALL_BYTES and not demand.records and not self.is_overdrawn):
            return needed <= rest + self._overdraft * 3 // 4
        if growth <= freed and begun and needed <= rest + self._overdraft * 3 // 4:
            return True  # such as the refund for a job that was cancelled to make room
        if growth <= freed and self._used + needed < self._reuse_limit:
            return True
        return needed <= rest and growth * REST_SHARE <= rest - self._reserve // (8 if begun else 2)
