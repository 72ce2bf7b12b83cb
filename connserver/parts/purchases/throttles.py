"""Limits each player's requests to the stores, whose quotas all players share.

In five minutes, a player can place 10 unpaid or 100 failed orders, and can redeem 30 orders or invalid
receipts, or 300 valid ones.
"""

from __future__ import annotations

from typing import Final

from connserver import Context, Object, Refused
from connserver.parts import part

THROTTLE_REQUESTS: Final = 300
UNPAID_WEIGHT: Final = 10
"""Anybody can send an invalid receipt or ask about an order, so each counts as this many requests."""
THROTTLE_S: Final = 300.0


class Throttles(part.Part):
    """Counts requests in windows of `THROTTLE_S`."""

    @part.kind("throttle", index=["player"], undo="skip")
    class Throttle(Object):
        player: str
        until: float
        count: int = 0
        verifying: int = 0
        """The receipts that are at the store, and may all turn out to be invalid."""
        currencies: dict[str, str] = {}
        """The wallets that were looked up in this window."""

    def find(self, ctx: Context, me: Object) -> Throttle | None:
        """Return a player's current window."""
        throttles = ctx.objects.where(self.Throttle, player=me.named)
        return next((each for each in throttles if ctx.now < each.until <= ctx.now + THROTTLE_S), None)

    def check(self, ctx: Context, me: Object) -> None:
        """Refuse a player who has reached the limit."""
        throttle = self.find(ctx, me)
        if throttle is None:
            return
        if throttle.count >= THROTTLE_REQUESTS:
            wait_s = throttle.until - ctx.now
        elif throttle.count + UNPAID_WEIGHT * throttle.verifying >= THROTTLE_REQUESTS:
            wait_s = 1.0  # the receipts that are at the store may turn out to be valid, and count less
        else:
            return
        raise Refused("wait", "too many attempts; try later", retry_after_ms=round(1000 * wait_s))

    def count(self, ctx: Context, me: Object, weight: int) -> Throttle:
        """Count a request, and return its window."""
        if (throttle := self.find(ctx, me)) is None:
            for ended in ctx.objects.where(self.Throttle, player=me.named):  # its timer is late
                ctx.objects.delete(ended)
            throttle = ctx.objects.create(self.Throttle, player=me.named, until=ctx.now + THROTTLE_S)
            ctx.timer("end", on=throttle).set(self._end, after_s=THROTTLE_S)
        throttle.count += weight
        return throttle

    @part.internal("reserve")
    def reserve(self, ctx: Context, me: Object) -> None:
        """Admit a receipt before the store is asked, so that simultaneous ones cannot exceed the limit."""
        self.check(ctx, me)
        throttle = self.count(ctx, me, weight=0)
        throttle.verifying += 1

    def release(self, ctx: Context, me: Object) -> None:
        """End a reservation. One that a crash has lost ends with its window."""
        throttle = self.find(ctx, me)
        if throttle and throttle.verifying:
            throttle.verifying -= 1

    @part.internal("end-throttle")
    def _end(self, ctx: Context, me: Throttle) -> None:
        ctx.objects.delete(me)
