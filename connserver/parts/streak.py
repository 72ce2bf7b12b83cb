"""`Streak`: a reward that each player can claim once per period.

Invariant: a claim is stored in the transaction that pays its reward.
"""

from __future__ import annotations

from typing import Any

from connserver import Context, Object, Plugin
from connserver.parts import part
from connserver.parts.part import Part
from connserver.parts.schedules import Schedule, period_s


class Streak(Part):
    """A daily, weekly or monthly reward that counts each player's consecutive claims.

    Example:

        daily = Streak(plugin, "daily", Schedule("00:00", "Europe/Berlin"))

        @plugin.on_join
        def welcome(ctx: Context, me: Object) -> None:
            if days := daily.claim(ctx, me):
                ctx.tell(me, "daily.reward", gold=10 * min(days, 7))

    [Outages and maintenance](clocks.md#stops-and-expiry) in the periods that a player has missed extend the
    time for the next claim, rounded up to whole periods. After a change of the schedule, a player can claim
    again once the period of their last claim has ended, and keeps the streak. The stored kind is
    `NAME-streak`.
    """

    @part.kind("streak", index=["player"], undo="skip")
    class _Claims(Object):
        _cs_expires = True

        player: str
        last: float = 0.0  # the start of the last period that was claimed
        until: float = 0.0  # the end of that period, by the schedule of that time
        count: int = 0

    def __init__(self, plugin: Plugin, name: str, schedule: Schedule) -> None:
        self._schedule = schedule
        super().__init__(plugin, name)

    def claim(self, ctx: Context, me: Any) -> int:
        """Claim the current period's reward and return the streak length, or 0 if it was already claimed.

        The first claim returns 1. `me` is the user on whom the handler runs.
        """
        ctx.refuse_borrowed(me, "Streak.claim")
        stored = ctx.objects.where(self._Claims, player=me.named)
        schedule = self._schedule
        period = self._schedule.last(ctx.now)
        if not stored:
            until = schedule.next(period)
            ctx.objects.create(self._Claims, near=me, player=me.named, last=period, until=until, count=1)
            return 1
        claims = stored[0]
        start = claims.last
        end = self._end_of_claimed_period(claims)
        # If the schedule has changed since the claim, it counts for the new period that contains its middle.
        claimed_period = schedule.last((start + end) / 2)
        is_claimed = ctx.now < end or period <= claimed_period
        is_misdated = start > schedule.next(ctx.now)  # the system clock was far ahead
        if is_claimed and not is_misdated:
            return 0
        previous_period = schedule.last(period - 1)
        is_consecutive = claimed_period == previous_period
        has_schedule_changed = start != claimed_period or end != schedule.next(claimed_period)
        if has_schedule_changed and ctx.now < end + (end - start):
            is_consecutive = True  # by the old schedule, the player is in time
        # Even a short stop can cover the only time of day at which the player comes.
        stopped_s = ctx._stopped_s(end) - ctx._stopped_s(period)
        if stopped_s > 0 and previous_period < schedule.next(claimed_period) + stopped_s:
            is_consecutive = True
        claims.count = claims.count + 1 if is_consecutive else 1
        claims.last = period
        claims.until = schedule.next(period)
        return claims.count

    def _end_of_claimed_period(self, claims: _Claims) -> float:
        if claims.until > claims.last:
            return claims.until
        # An earlier release made the claim. If it had another schedule, assume one with the same period.
        if self._schedule.last(claims.last) == claims.last:
            return self._schedule.next(claims.last)
        return claims.last + period_s(self._schedule)

    @part.hook("export", "on_export")
    def _export(self, ctx: Context, me: Object) -> dict[str, Any]:
        stored = ctx.objects.where(self._Claims, player=me.named)
        return {"streak": stored[0].count, "last_period": stored[0].last} if stored else {}

    @part.hook("clean", "on_delete")
    def _erase(self, ctx: Context, user: str) -> None:
        for claims in ctx.objects.where(self._Claims, player=user):
            ctx.objects.delete(claims)
