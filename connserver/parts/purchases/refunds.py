"""Polls the stores for refunds. Unlike a webhook, that needs no setup and loses nothing during downtime."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from connserver import Context, Plugin, Result
from connserver.parts import part
from connserver.parts.purchases.kinds import RefundFeed
from connserver.parts.purchases.store_jobs import StoreJobs
from connserver.parts.purchases.stores import Refund
from connserver.parts.schedules import DAY_S

POLL_S: Final = 600.0
OVERLAP_S: Final = 3600.0
FAILURES_BEFORE_ALERT: Final = 6
SWEEP_S: Final = 29 * DAY_S
"""Once a day, a poll goes this far back, for refunds that a store has listed late or a wrong clock hid."""


class RefundFeeds(part.Part):
    """Passes each refund to `report` at least once, with the name of its store."""

    Feed = RefundFeed

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        stores: Mapping[str, StoreJobs],
        report: Callable[[Context, str, Refund], None],
    ) -> None:
        self._stores, self._report = stores, report
        super().__init__(plugin, name)
        plugin.every(hz=1 / OVERLAP_S, kind=self.Feed)(self._repair)

    def watch(self, ctx: Context, store: str, is_sandbox: bool) -> None:
        """Start polling a store, if this is its first purchase."""
        feed = ctx.objects.named(self.Feed, f"{store}.sandbox" if is_sandbox else store)
        ctx.call(feed, self._start, store=store, is_sandbox=is_sandbox)

    @part.internal("watch-refunds", create=True)
    def _start(self, ctx: Context, me: RefundFeed, store: str, is_sandbox: bool) -> None:
        if not me.store:
            me.store, me.is_sandbox, me.read_until = store, is_sandbox, ctx.now
            me.timer_level = int(ctx.level)
        self._repair(ctx, me)

    @part.internal("repair-feed")
    def _repair(self, ctx: Context, me: RefundFeed) -> None:
        """Set the timer if the feed is new, its last poll never ended, or the clock was set back."""
        if not ctx.now - OVERLAP_S < me.due <= ctx.now + POLL_S:
            self._schedule(ctx, me)

    def _schedule(self, ctx: Context, feed: RefundFeed) -> None:
        feed.due = ctx.now + POLL_S
        ctx.timer("poll").set(self._poll, at=feed.due)

    @part.internal("poll-refunds")
    def _poll(self, ctx: Context, me: RefundFeed, outage: str | None = None) -> None:
        """Begin a poll. The timer with an `outage` stays parked, and alerts, until a poll succeeds."""
        if outage is not None:
            raise RuntimeError(f"the refunds of {me.store} cannot be read; polling continues: {outage}")
        reach_s = SWEEP_S if abs(ctx.now - me.swept_at) >= DAY_S else OVERLAP_S
        self._read(ctx, me, min(me.read_until - OVERLAP_S, ctx.now - reach_s), ctx.now, "")

    def _read(self, ctx: Context, feed: RefundFeed, since: float, until: float, page: str) -> None:
        if feed.store not in self._stores:  # a later version of the plugin may have it again
            ctx.log.warning("refunds are not read, because the store is not in `stores`", store=feed.store)
            feed.failures = 0
            ctx.timer("outage").cancel()
            self._schedule(ctx, feed)
            return
        job = self._stores[feed.store].refunds
        ctx.background(job, then=self._on_page, since=since, until=until, page=page, sandbox=feed.is_sandbox)

    @part.internal("refunds-read")
    def _on_page(
        self, ctx: Context, me: RefundFeed, result: Result, since: float, until: float, page: str
    ) -> None:
        if not result.ok:
            ctx.log.warning("cannot read refunds, will try again", store=me.store, reason=result.reason)
            me.failures += 1
            if me.failures == FAILURES_BEFORE_ALERT:
                ctx.timer("outage").set(self._poll, after_s=0, outage=result.reason)
            self._schedule(ctx, me)
            return
        for row in result["refunds"]:
            self._report(ctx, me.store, Refund(*row))
        if result["page"]:
            self._read(ctx, me, since, until, result["page"])
            return
        me.read_until, me.failures = until, 0
        ctx.timer("outage").cancel()
        if since <= until - SWEEP_S:
            me.swept_at = until
        self._schedule(ctx, me)
