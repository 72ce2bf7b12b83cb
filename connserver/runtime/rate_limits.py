"""Rate limits for many keys, such as users or addresses.

They are leaky buckets in their virtual scheduling form (ITU-T I.371): for each key one number is kept, the
time at which its bucket is empty again. They are kept only in memory. Times are in seconds.

Invariant: only empty buckets are dropped, so a flood of keys resets no limit.
"""

from __future__ import annotations

from math import ceil

from connserver.errors import ClientError
from connserver.limits import BUCKET_SWEEP_THRESHOLD
from connserver.util.addresses import is_limited

ROUNDING_S = 1e-6
"""Less than this above a limit is an error of floating-point arithmetic."""


class Buckets[K]:
    """A leaky bucket for each key. A bucket's level is the time until it is empty.

    Only empty buckets are evicted, so a flood of keys cannot reset anyone's limit. Every other bucket stands
    for a recent request, which bounds their number.
    """

    def __init__(self) -> None:
        self._empty_at: dict[K, float] = {}
        self._sweep_at = BUCKET_SWEEP_THRESHOLD

    def __len__(self) -> int:
        return len(self._empty_at)

    def level(self, key: K, max_level: float, now: float) -> float:
        """Return a bucket's level, capped at `max_level` in case the clock was set back."""
        empty_at = self._empty_at.get(key, 0.0)
        if empty_at > now + max_level:
            empty_at = self._empty_at[key] = now + max_level
        return max(empty_at - now, 0.0)

    def fill(self, key: K, level: float, now: float) -> None:
        """Set the level."""
        if len(self._empty_at) >= self._sweep_at:
            self._empty_at = {key: empty_at for key, empty_at in self._empty_at.items() if empty_at > now}
            self._sweep_at = max(BUCKET_SWEEP_THRESHOLD, 2 * len(self._empty_at))
        self._empty_at[key] = now + level


class AddressLimit:
    """Allows each client address a burst of `burst` events, then `per_s` per second; 0 means no limit.

    `setting` is the key in `[limits]`, which becomes the error's `code`. `what` names the events in its
    message.
    """

    def __init__(self, setting: str, what: str, *, per_s: float, burst: float) -> None:
        self._setting = setting
        self._what = what
        self._spacing_s = 1 / per_s if per_s else 0.0
        self._capacity_s = max(burst, 1) * self._spacing_s
        self._buckets = Buckets[str]()

    def refusal(self, address: str, now: float) -> ClientError | None:
        """The error if this address has no allowance left."""
        wait_s = self._level(address, now) + self._spacing_s - self._capacity_s
        if wait_s <= ROUNDING_S:
            return None
        reason = f"too many {self._what} from this address; try again later"
        return ClientError("rate_limited", reason, code=self._setting, retry_after_ms=ceil(wait_s * 1000))

    def count(self, address: str, now: float) -> None:
        """Count one event. Events that were admitted at the same time can overdraw the allowance."""
        if self._spacing_s and is_limited(address):
            self._buckets.fill(address, self._level(address, now) + self._spacing_s, now)

    def _level(self, address: str, now: float) -> float:
        return self._buckets.level(address, 2 * self._capacity_s, now)
