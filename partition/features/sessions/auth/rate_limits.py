"""Per-user rate limits of methods (`rate_hz`). They are not replicated, so a failover resets them."""

from __future__ import annotations

from math import inf

from connserver.errors import ClientError
from connserver.limits import METHOD_BURST_S
from connserver.runtime.rate_limits import ROUNDING_S, Buckets


class MethodRates(Buckets[tuple[int, str]]):
    """The calls in a worker, by the id of a user or session and the method.

    Each has a leaky bucket whose level is in seconds: a call adds `1 / rate_hz`, and it drains in real time.
    """

    def take(
        self, sender: int, method: str, rate_hz: float, now: float, *, fair_to: int = 0, credit_s: float = 0.0
    ) -> ClientError | None:
        """Count one call or, if it exceeds the rate, return the error `rate_limited` without counting it.

        `fair_to` is the calling session if a user's sessions should take turns. Of two sessions that both
        send at the full rate, the same one would otherwise always win, so a session that has missed its turn
        may borrow the next call. `credit_s` allows a longer burst, by that many seconds of calls.
        """
        key = (sender, method)
        spacing = 1.0 / rate_hz
        if not fair_to and self._empty_at.get(key, inf) <= now:  # fast path: the bucket is empty
            self._empty_at[key] = now + spacing
            return None
        allowance = max(METHOD_BURST_S, spacing) + credit_s
        max_level = allowance
        if fair_to:
            max_level += spacing  # a borrowed call
        level = self.level(key, max_level, now) + spacing
        if fair_to:
            # The session's own bucket is empty if it has had no call for one and a half turns.
            has_missed_turn = not self.level((fair_to, method), 2 * spacing, now)
            if has_missed_turn:
                allowance += spacing
        if level - allowance > ROUNDING_S:
            often = f"{rate_hz:g} times a second" if rate_hz > 1 else f"once in {spacing:g} s"
            return ClientError(
                "rate_limited",
                f"{method} can be called at most {often}",
                retry_after_ms=max(1, round((level - allowance) * 1000)),
            )
        self.fill(key, level, now)
        if fair_to:
            self.fill((fair_to, method), 1.5 * spacing, now)
        return None
