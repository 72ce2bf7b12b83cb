"""Polls the stores for refunds and sales. Unlike a webhook, that loses nothing during downtime."""

from __future__ import annotations

from collections.abc import Callable
from itertools import zip_longest
from typing import Any, Final

from connserver import Context, Plugin, Reply, Result
from connserver.parts import part
from connserver.parts.purchases.catalog import Catalog
from connserver.parts.purchases.kinds import RefundFeed
from connserver.parts.purchases.store_jobs import StoreJobs
from connserver.parts.purchases.stores import Refund, Transaction
from connserver.parts.schedules import DAY_S
from connserver.plugin.providers import is_dev

POLL_S: Final = 600.0
MIN_POLL_S: Final = 30.0
REPLAY_WAIT_S: Final = 1.0
OVERLAP_S: Final = 3600.0
"""Each poll reads this much of the previous ones again. A poll that takes longer counts as lost."""
FAILURES_BEFORE_ALERT: Final = 6
SWEEP_S: Final = 29 * DAY_S
"""Once a day, a poll goes this far back, for refunds that a store has listed late or a wrong clock hid."""
STORE_IS_GONE: Final = (
    "it is not in `stores`, so refunded players keep their goods; put it back, or `parked remove` this"
)


class RefundFeeds(part.Part):
    """Passes each refund and sale to `report` at least once, with the name of its store."""

    Feed = RefundFeed

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        catalog: Catalog,
        report: Callable[[Context, str, Refund | Transaction], None],
    ) -> None:
        self._catalog = catalog
        self._stores = catalog.stores
        self._report = report
        super().__init__(plugin, name)
        plugin.every(hz=1 / OVERLAP_S, kind=self.Feed)(self._repair)
        for store in self._stores.values():
            self._declare_lookup(store)

    def _declare_lookup(self, store: StoreJobs) -> None:
        """Let `cs-cluster purchase` look up orders. It finds the stores by the names of these methods."""

        def find_order(ctx: Context, me: RefundFeed, order_number: str) -> Reply:
            self._start(ctx, me, me.named, is_sandbox=False)
            return ctx.background(store.find_order, order_number=order_number)

        find_order.__name__ = f"{store.name}.find-order"
        find_order.__annotations__["me"] = self.Feed
        self.plugin.internal(create=True)(find_order)

    def watch(self, ctx: Context, store: str, is_sandbox: bool, *, at_once: bool = False) -> None:
        """Start polling a store, unless that has begun. `at_once` brings the next poll forward."""
        feed = ctx.objects.named(self.Feed, f"{store}.sandbox" if is_sandbox else store)
        ctx.call(feed, self._start, store=store, is_sandbox=is_sandbox, at_once=at_once)

    def probe(self, ctx: Context) -> None:
        """Poll the stores before their first purchases, because a restored backup can be older than those."""
        if self._catalog.reconciles and not is_dev():
            for name, store in self._stores.items():
                if store.lists_sales:
                    ctx.call(ctx.objects.named(self.Feed, name), self._start_quietly)

    @part.internal("probe-store", create=True)
    def _start_quietly(self, ctx: Context, me: RefundFeed) -> None:
        if not me.store:
            self._start(ctx, me, me.named, is_sandbox=False)
            me.is_quiet = True
            self._schedule(ctx, me, ctx.now)

    @part.internal("watch-refunds", create=True)
    def _start(
        self, ctx: Context, me: RefundFeed, store: str, is_sandbox: bool, at_once: bool = False
    ) -> None:
        if not me.store:
            me.store = store
            me.is_sandbox = is_sandbox
            me.read_until = ctx.now
            me.timer_level = int(ctx.level)
            me.sales_until = ctx.now - SWEEP_S
            self._schedule(ctx, me)
        me.is_quiet = False
        self._ensure_timer(ctx, me, at_once=at_once)

    @part.internal("repair-feed")
    def _repair(self, ctx: Context, me: RefundFeed) -> None:
        """Runs hourly and on a new primary, which may have started from a backup."""
        self._ensure_timer(ctx, me, at_once=True)

    def _ensure_timer(self, ctx: Context, feed: RefundFeed, *, at_once: bool) -> None:
        is_poll_lost = feed.due <= ctx.now - OVERLAP_S
        was_clock_set_back = feed.due > ctx.now + POLL_S
        if is_poll_lost or was_clock_set_back:
            self._schedule(ctx, feed, ctx.now)
            return
        is_waiting = feed.due > ctx.now
        if at_once and is_waiting and not feed.failures:
            earliest = max(ctx.now, feed.read_until + MIN_POLL_S)
            self._schedule(ctx, feed, min(feed.due, earliest))

    def _schedule(self, ctx: Context, feed: RefundFeed, due: float = 0.0) -> None:
        feed.due = due or ctx.now + POLL_S
        ctx.timer("poll").set(self._poll, at=feed.due)

    @part.internal("poll-refunds")
    def _poll(self, ctx: Context, me: RefundFeed, outage: str | None = None) -> None:
        """Begin a poll. The timer with an `outage` stays parked, and alerts, until a poll succeeds."""
        if outage is not None:
            raise RuntimeError(f"the reports of {me.store} cannot be read; polling continues: {outage}")
        if ctx._is_restoring():  # a refund that overtook its repeated purchase would change that delivery
            self._schedule(ctx, me, ctx.now + REPLAY_WAIT_S)
            return
        me.due = ctx.now
        # A gap without failures means that the cluster was down, or has started from a backup.
        may_be_restored = ctx.now - me.read_until > OVERLAP_S and not me.failures
        if may_be_restored and not me.is_sandbox and not self._reads_sales(me):
            ctx.log.warning(
                "after a restore, pass the store's later orders to `cs-cluster purchase recover`",
                store=me.store,
            )
        is_sweep_due = abs(ctx.now - me.swept_at) >= DAY_S
        reach_s = SWEEP_S if is_sweep_due else OVERLAP_S
        since = min(me.read_until - OVERLAP_S, ctx.now - reach_s)
        self._read(ctx, me, since, ctx.now, page="")

    def _read(self, ctx: Context, feed: RefundFeed, since: float, until: float, page: str) -> None:
        if feed.store not in self._stores:  # a later version of the plugin may have it again
            if feed.is_sandbox:
                self._on_success(ctx, feed)
            else:
                self._on_failure(ctx, feed, "refunds", STORE_IS_GONE)
            return
        job = self._stores[feed.store].refunds
        ctx.background(
            job,
            then=self._on_page,
            since=since,
            until=until,
            page=page,
            sandbox=feed.is_sandbox,
            is_quiet=feed.is_quiet,
        )

    @part.internal("refunds-read")
    def _on_page(
        self, ctx: Context, me: RefundFeed, result: Result, since: float, until: float, page: str
    ) -> None:
        if not result.ok:
            self._on_failure(ctx, me, "refunds", result.reason)
            return
        value: Any = result.value
        # A stored result can lack `details`.
        for row, details in zip_longest(value["refunds"], value.get("details", ()), fillvalue=()):
            self._report(ctx, me.store, Refund(*row, *details))
        if result["page"]:
            self._read(ctx, me, since, until, result["page"])
            return
        if not me.sales_until:  # the feed is from a release that read no sales
            me.sales_until = me.read_until
        me.read_until = until
        if since <= until - SWEEP_S:
            me.swept_at = until
        # Sales come second, because a store can list one without its refund.
        self._read_sales(ctx, me, min(me.sales_until, until) - OVERLAP_S, until, "")

    def _reads_sales(self, feed: RefundFeed) -> bool:
        if feed.is_sandbox or not self._catalog.reconciles:
            return False
        store = self._stores.get(feed.store)
        return store is not None and store.lists_sales

    def _read_sales(self, ctx: Context, feed: RefundFeed, since: float, until: float, page: str) -> None:
        if self._reads_sales(feed):
            job = self._stores[feed.store].sales
            ctx.background(job, then=self._on_sales, since=since, until=until, page=page)
        else:
            self._on_success(ctx, feed)

    @part.internal("sales-read")
    def _on_sales(self, ctx: Context, me: RefundFeed, result: Result, since: float, until: float) -> None:
        if not result.ok:
            self._on_failure(ctx, me, "sales", result.reason)
            return
        for row in result["sales"]:
            self._report(ctx, me.store, Transaction(**row))
        if result["page"]:
            me.due = ctx.now  # a long poll is not a lost one
            self._read_sales(ctx, me, since, until, result["page"])
        else:
            me.sales_until = until
            self._on_success(ctx, me)

    def _on_success(self, ctx: Context, feed: RefundFeed) -> None:
        feed.failures = 0
        ctx.timer("outage").cancel()
        self._schedule(ctx, feed)

    def _on_failure(self, ctx: Context, feed: RefundFeed, report: str, reason: str) -> None:
        ctx.log.warning(f"cannot read {report}, will try again", store=feed.store, reason=reason)
        if not feed.is_quiet:
            feed.failures += 1
        if feed.failures == FAILURES_BEFORE_ALERT:
            ctx.timer("outage").set(self._poll, after_s=0, outage=reason)
        self._schedule(ctx, feed)
