"""Admission control for a worker with a memory limit, so that its own work always has memory. Pure.

Every call is admitted until only a reserve, a fraction of the limit, is left. Growth then stops in stages, so
that each stage leaves room for the next:

1. new users, large writes, and the responses that the server stores for clients;
2. new objects, timers, jobs and rooms, at half of the reserve;
3. the same for work that was accepted earlier, which is then parked;
4. small changes, small messages and logins, in the *overdraft* that the process has beyond its limit.

Reads, deletions and changes that add nothing continue, and the rest of the overdraft lets a worker restart.
Before anything is refused, the worker frees what it can load again.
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
    """The limit of a worker process. `used()` measures its memory; `what` names the worker in errors."""

    def __init__(self, limit: int, used: Callable[[], int], what: str) -> None:
        self.limit = limit
        self.free_idle: Callable[[], None] = lambda: None
        """Frees what can be loaded again. It may be called while a transaction commits."""
        self._reserve = limit // MEMORY_RESERVE_SHARE
        self._overdraft = overdraft(limit)
        self._reuse_limit = limit + self._overdraft // 8
        """Deleted data can be replaced up to here. If its memory is reused, the process does not grow."""
        self._measure = used
        self._worker = what
        self._used = used()
        self._changed = 0
        """The estimated memory of the changes since the last measurement."""
        self._has_refused = False
        self._freed_at = 0
        """The least memory in use since `free_idle` last ran; 0 before its first run."""
        self._largest = 0
        """The peak total size of all images near the limit. That much memory remains available to them."""
        self._most_sessions = MIN_SESSIONS
        self._measured_at = 0
        """The total size of all images when `has_room` last measured."""

    def measure(self) -> int:
        """Measure and return the memory in use."""
        self._used, self._changed = self._measure(), 0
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
        """Whether less than twice the reserve is left."""
        return self._used > self.limit - 2 * self._reserve

    def make_room(self) -> int:
        """Like `measure`, but first free idle memory if the limit is reached."""
        self.measure()
        if self.is_reached:
            self._free()
        return self._used

    def _free(self) -> None:
        """Call `free_idle`, unless memory use has hardly grown since the last call."""
        # An overdrawn worker drops even the objects in use, so loading those again must not count as growth.
        step = self._reserve // (2 if self.is_overdrawn else 8)
        if self._used > self._freed_at + step:
            self.free_idle()
            self._freed_at = self.measure()

    def add_loaded(self, size: int) -> bool:
        """Count an object of this stored size that has become live. Returns whether to call `make_room`."""
        self._changed += LIVE_FACTOR * size
        if self._changed <= max(self.limit - self._reserve - self._used, self._reserve // 8):
            return False
        self._changed = 0  # one measurement will do for all objects of this event
        return True

    def has_room(self, stored: int) -> bool:
        """Whether the server's own objects may grow: the reserve is untouched, or deletions have freed
        memory.

        `stored` is the total size of all images.
        """
        if abs(stored - self._measured_at) > self._reserve // MEASURE_SHARE:
            self._measured_at = stored
            self.measure()
        if self.limit - self._used <= self._reserve:
            self._free()
        return self._has_freed(stored) or self.limit - self._used > self._reserve

    @property
    def is_overdrawn(self) -> bool:
        """Whether so much of the overdraft is used that more growth could prevent a restart."""
        return self._used - self.limit > self._overdraft // 4

    def admits_buffer(self, size: int) -> bool:
        """Whether bulk work may add to a buffer of this size, or must wait until it has drained."""
        return size <= max((self.limit - self._used) // 4, self._overdraft // 8)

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
        if self._used + self._changed <= self.limit - self._reserve:
            return
        if self._changed > self._reserve // MEASURE_SHARE:
            self.measure()
        if self._fits(demand, needed, self._largest - stored, begun):
            return
        self._free()
        if not self._fits(demand, needed, self._largest - stored, begun):
            if demand.records and demand.written < RECORD_BYTES * demand.records:
                raise self.refusal("new objects, timers or jobs")
            raise self.refusal(f"the {demand.written} bytes that this call writes")

    def _fits(self, demand: Demand, needed: int, freed: int, begun: bool) -> bool:
        rest, growth = self.limit - self._used, demand.growth + RECORD_BYTES * demand.records
        if rest - needed > self._reserve:
            return True
        if growth <= 0 or (growth <= SMALL_BYTES and not demand.records and not self.is_overdrawn):
            return needed <= rest + self._overdraft * 3 // 4
        if growth <= freed and begun and needed <= rest + self._overdraft * 3 // 4:
            return True  # such as the refund for a job that was cancelled to make room
        if growth <= freed and self._used + needed < self._reuse_limit:
            return True
        return needed <= rest and growth * REST_SHARE <= rest - self._reserve // (8 if begun else 2)
