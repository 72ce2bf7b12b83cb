"""Begins purchases in an `OrderingStore`, and refuses to sell an unlock that a player has.

An order beyond the limits on open ones replaces the earliest, if that is unapproved and `REPLACE_AFTER_S`
old. Otherwise, or if the store refuses a second order, the player gets `order_pending`.
"""

from __future__ import annotations

from typing import Annotated, Any, Final

from connserver import Bounds, Context, Object, Plugin, Ref, Refused, Reply, Result
from connserver.parts import part
from connserver.parts.purchases.catalog import Catalog, new_order_id
from connserver.parts.purchases.fulfillment import FIRST_RETRY_S, Fulfillment, PlacedOrder
from connserver.parts.purchases.kinds import BOUGHT, UNPAID, PurchaseRecord
from connserver.parts.purchases.recovery import Recovery
from connserver.parts.purchases.throttles import THROTTLE_S, UNPAID_WEIGHT, Throttles

MAX_QUANTITY: Final = 100
MAX_UNPAID_ORDERS: Final = 10
"""Both at once, and within `THROTTLE_S`."""
MAX_CANCELLED_ORDERS: Final = 20
RETRY_WEIGHT: Final = 3
"""A client that repeats a failed order every five seconds stays within its throttle."""
REPLACE_AFTER_S: Final = 10.0
"""A double click must not replace the order that is on the screen."""


class Orders(part.Part):
    """The method `order`, and `redeem` for its receipts."""

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        catalog: Catalog,
        fulfillment: Fulfillment,
        throttles: Throttles,
        recovery: Recovery,
    ) -> None:
        self._catalog = catalog
        self._fulfillment = fulfillment
        self._throttles = throttles
        self._recovery = recovery
        super().__init__(plugin, name)

    @part.method("order")
    def _order(
        self,
        ctx: Context,
        me: Object,
        store: str,
        product: Annotated[str, Bounds(max_length=256)],
        quantity: Annotated[int, Bounds(min=1, max=MAX_QUANTITY)] = 1,
        language: Annotated[str, Bounds(max_length=16)] = "en",
    ) -> Reply[PlacedOrder]:
        """Begin a purchase on Steam. Redeem the returned `receipt` when the player has approved it."""
        self._throttles.check(ctx, me)
        entry = self._catalog.products.get(product)
        buyer = self._catalog.buyer(ctx, me, store)
        is_unlock = entry is not None and entry.permanent
        if not is_unlock or not buyer:
            return self._place(ctx, me, store, product, quantity, language)
        unclaimed = self._fulfillment.owners.unclaimed  # the player may have paid for it before a restore
        order = {"store": store, "product": product, "quantity": quantity, "language": language}
        source = unclaimed.list_of(ctx, f"{store} {buyer}")
        return ctx.call(source, unclaimed.list_products, then=self._on_listed, order=order)

    @part.internal("products-listed")
    def _on_listed(self, ctx: Context, me: Object, result: Result, order: dict[str, Any]) -> Reply | Result:
        if not result.ok and result.error != "not_found":
            return result
        catalog_keys = self._catalog.store(order["store"]).products
        unclaimed_ids = result["products"] if result.ok else []
        if any(catalog_keys.get(product_id) == order["product"] for product_id in unclaimed_ids):
            self._recovery.collect(ctx, me)
            return Result.of(None, Refused("already_owned", f"you have bought {order['product']} before"))
        self._throttles.check(ctx, me)
        return self._place(ctx, me, **order)

    def _place(
        self,
        ctx: Context,
        me: Object,
        store: str,
        product: str,
        quantity: int,
        language: str,
        *,
        replaced: Ref[Object] | None = None,
    ) -> Reply[Any]:
        """Create an order. `replaced`: the open order that this request has already tried to cancel."""
        jobs = self._catalog.store(store)
        if not jobs.takes_orders:
            raise Refused("unknown_store", f"{store} takes no orders: buy there, and call {self.name}.redeem")
        if product not in jobs.products.values():
            raise Refused("unknown_product", f"{store} does not sell {product}; see {self.name}.catalog")
        is_permanent = self._catalog.products[product].permanent
        if is_permanent and quantity > 1:
            raise Refused("bad_quantity", f"{product} is permanent, so its quantity must be 1")
        same_unlock = None
        if is_permanent:
            same_unlock = self._unpaid_unlock(ctx, me, product)
        buyer = self._catalog.buyer(ctx, me, store)
        if not buyer:
            raise Refused("not_linked", f"sign in with {store} before buying there")
        surplus_order = self._limit_unpaid(ctx, me, store)
        earlier = same_unlock or surplus_order
        if earlier is not None:
            order = {"store": store, "product": product, "quantity": quantity, "language": language}
            return self._replace(ctx, me, earlier, order, has_tried=replaced is not None)
        self._fulfillment.owners.feeds.probe(ctx)
        order_id = new_order_id(ctx, me.named)
        is_sandbox = self._catalog.may_test(ctx, me, store)
        record = self._fulfillment.create(
            ctx, me, store, product, order_id, receipt=order_id, quantity=quantity, is_sandbox=is_sandbox
        )
        arguments: dict[str, Any] = {"buyer": buyer, "language": language}
        if replaced is not None:
            arguments |= {"then": self._on_replacement, "replaced": replaced}
        return ctx.call(record, self._fulfillment.create_order, **arguments)

    def _replace(
        self, ctx: Context, me: Object, earlier: PurchaseRecord, order: dict[str, Any], *, has_tried: bool
    ) -> Reply:
        """Cancel a pending purchase that is in the way of an order, and then place that order."""
        if not self._catalog.takes_orders(earlier.store):
            raise Refused(
                "order_pending", f"your payment for {order['product']} in {earlier.store} is pending"
            )
        is_on_screen = 0 <= ctx.now - earlier.at < REPLACE_AFTER_S
        if has_tried or is_on_screen:
            reason = f"you have an open order for {earlier.product}; approve it, or order again later"
            raise Refused("order_pending", reason, retry_after_ms=round(1000 * REPLACE_AFTER_S))
        self._throttles.count(ctx, me, RETRY_WEIGHT)
        earlier.is_replaced = True  # the player may have approved it, so the store is asked first
        return ctx.call(
            earlier, self._fulfillment.advance, then=self._on_replaced, order=order, replaced=earlier.ref
        )

    @part.internal("replaced")
    def _on_replaced(
        self, ctx: Context, me: Object, result: Result, order: dict[str, Any], replaced: Ref[Object]
    ) -> Reply | Result:
        if result.code == "provider_unavailable":
            return result
        return self._place(ctx, me, **order, replaced=replaced)

    @part.internal("replacement-ordered")
    def _on_replacement(self, ctx: Context, me: Object, result: Result, replaced: Ref[Object]) -> Result:
        if result.ok:
            return result
        # Steam can refuse a second order, and the player can then still approve the first.
        order = ctx.objects.get(replaced, self._fulfillment.Record)
        if order is not None:
            self._reopen(ctx, me, order)
        return result

    def _reopen(self, ctx: Context, me: Object, order: PurchaseRecord) -> None:
        """Take back the replacement of an order, unless the player could then pay twice."""
        if order.state != "cancelled" or not order.is_replaced:
            return
        if order.permanent:
            records = self._records_of(ctx, me, self._catalog.product_of(order))
            if any(record.state == "pending" or record.state in BOUGHT for record in records):
                return
        order.state = "pending"
        order.receipt = order.transaction
        order.is_replaced = False
        order.problem = ""
        order.retry_s = FIRST_RETRY_S
        self._fulfillment.watch(ctx, order, FIRST_RETRY_S)

    def _records_of(self, ctx: Context, me: Object, product: str) -> list[PurchaseRecord]:
        """Return the player's purchases of a product that are in effect, from all stores."""
        records = self._catalog.in_effect(ctx, me, self._fulfillment.records(ctx, me.named))
        return [record for record in records if self._catalog.product_of(record) == product]

    def _unpaid_unlock(self, ctx: Context, me: Object, product: str) -> PurchaseRecord | None:
        """Return a player's pending purchase of an unlock. Refuses if they have bought it."""
        records = self._records_of(ctx, me, product)
        if any(record.state in BOUGHT for record in records):
            raise Refused("already_owned", f"{product} can be bought only once")
        return next((record for record in records if record.state == "pending"), None)

    def _limit_unpaid(self, ctx: Context, me: Object, store: str) -> PurchaseRecord | None:
        """Apply the limits on unpaid orders, and return an open one that must make room."""
        orders = sorted(self._fulfillment.records(ctx, me.named, store=store), key=lambda order: order.at)
        ages = [ctx.now - order.at for order in orders if order.state in UNPAID and not order.has_failed]
        recent = [age for age in ages if 0 <= age < THROTTLE_S]
        if len(recent) >= MAX_UNPAID_ORDERS:
            wait_ms = round(1000 * (THROTTLE_S - max(recent)))
            raise Refused("wait", "too many unpaid orders; try again later", retry_after_ms=wait_ms)
        is_retry = any(order.has_failed and ctx.now - order.at < THROTTLE_S for order in orders)
        if is_retry:  # failed orders are exempt from the limit above, so the throttle bounds them
            self._throttles.count(ctx, me, RETRY_WEIGHT)
        cancelled = [order for order in orders if order.state == "cancelled" and not order.is_confirmed]
        # Failed orders are deleted first, because a replaced one can still be reopened.
        cancelled.sort(key=lambda order: not order.has_failed)
        for order in cancelled[:-MAX_CANCELLED_ORDERS]:
            ctx.objects.delete(order)
        pending = [order for order in orders if order.state == "pending"]
        return pending[0] if len(pending) >= MAX_UNPAID_ORDERS else None

    def redeem(self, ctx: Context, me: Object, order: PurchaseRecord) -> Reply:
        """Charge for an order that the player has probably approved."""
        self._throttles.count(ctx, me, UNPAID_WEIGHT)
        self._reopen(ctx, me, order)
        order.retry_s = FIRST_RETRY_S / 2  # so that a failure is retried soon
        return ctx.call(order, self._fulfillment.advance)
