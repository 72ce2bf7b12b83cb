"""Assembles a `Purchases` with stores, shows its catalog, and passes each receipt on."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from connserver import Context, Object, Plugin, Refused, Reply, Result
from connserver.parts import part
from connserver.parts.purchases.catalog import Catalog, account_token
from connserver.parts.purchases.fulfillment import Fulfillment, Handlers
from connserver.parts.purchases.kinds import UNFINISHED, describe, has_goods, is_owned
from connserver.parts.purchases.orders import Orders
from connserver.parts.purchases.receipts import Receipts
from connserver.parts.purchases.recovery import Recovery
from connserver.parts.purchases.refusals import Refusals
from connserver.parts.purchases.restores import Restores
from connserver.parts.purchases.throttles import Throttles

MAX_RECEIPT_CHARS: Final = 262_144
ABANDONED_S: Final = 60.0
"""After this time, an unapproved order no longer keeps a player from moving their identity."""


class Checkout(part.Part):
    """The methods `catalog` and `redeem`, and the hooks on players."""

    def __init__(self, plugin: Plugin, name: str, catalog: Catalog, handlers: Handlers) -> None:
        self._catalog = catalog
        self.fulfillment = Fulfillment(plugin, name, catalog, handlers)
        self._throttles = Throttles(plugin, name)
        self._refusals = Refusals(plugin, name)
        self._receipts = Receipts(plugin, name, catalog, self.fulfillment, self._throttles, self._refusals)
        self.recovery = Recovery(plugin, name, catalog, self.fulfillment, self._receipts)
        self.fulfillment.restores = Restores(plugin, name, self.fulfillment, self._receipts)
        self._orders = Orders(plugin, name, catalog, self.fulfillment, self._throttles, self.recovery)
        super().__init__(plugin, name)

    @part.method("catalog")
    def _list(self, ctx: Context, me: Object, store: str) -> dict[str, Any] | Reply[dict[str, Any]]:
        """Return the `products` of a store, and the `account` token to pass to it with each purchase."""
        job = self._catalog.store(store).currency
        buyer = self._catalog.buyer(ctx, me, store)
        throttle = self._throttles.find(ctx, me)
        currency = throttle.currencies.get(f"{store} {buyer}") if throttle else None
        if buyer and currency is None:
            with suppress(Refused):  # the catalog is useful without a currency
                self._throttles.check(ctx, me)
                sandbox = self._catalog.may_test(ctx, me, store)
                return ctx.background(job, then=self._on_currency, store=store, buyer=buyer, sandbox=sandbox)
        return self._show(ctx, me, store, currency or "")

    @part.internal("currency-read")
    def _on_currency(
        self, ctx: Context, me: Object, result: Result, store: str, buyer: str
    ) -> dict[str, Any]:
        throttle = self._throttles.count(ctx, me, 1)
        currency = ""
        if result.ok:
            currency = result["currency"]
            throttle.currencies[f"{store} {buyer}"] = currency
        return self._show(ctx, me, store, currency)

    def _show(self, ctx: Context, me: Object, store: str, currency: str) -> dict[str, Any]:
        self.recovery.collect(ctx, me)
        self.fulfillment.owners.feeds.probe(ctx)
        owned = self.fulfillment.owned(ctx, me)
        products = {}
        for product_id, key in self._catalog.store(store).products.items():
            product = self._catalog.products[key]
            products[key] = {
                "id": product_id,
                "title": product.title,
                "prices": dict(product.prices),
                "currency": product.currency_for(currency),
                "goods": dict(product.goods),
                "permanent": product.permanent,
                "owned": key in owned,
            }
        return {"products": products, "account": account_token(me.named), "currency": currency}

    def redeem(self, ctx: Context, me: Object, store: str, receipt: str) -> Reply | Result:
        """Answer a client that presents a receipt."""
        self._throttles.check(ctx, me)
        try:
            takes_orders = self._catalog.store(store).takes_orders
            if not 0 < len(receipt) <= MAX_RECEIPT_CHARS:
                raise Refused("unsupported_receipt", f"a receipt has 1 to {MAX_RECEIPT_CHARS} characters")
            if not takes_orders:
                return self._receipts.redeem(ctx, me, store, receipt)
            orders = self.fulfillment.records(ctx, me.named, transaction=receipt.strip(), store=store)
            if orders:
                return self._orders.redeem(ctx, me, orders[0])
            self.recovery.collect(ctx, me)  # a restore may have lost the order
            raise Refused(
                "unknown_receipt", f"you have no such order; send the `receipt` of {self.name}.order"
            )
        except Refused as refused:
            return self._receipts.refuse(ctx, me, store, Result.of(None, refused))

    @part.guard("keep-buyer", "expiry")
    def _keep_buyer(self, ctx: Context, me: Object) -> None:
        for record in self.fulfillment.records(ctx, me.named):
            is_abandoned = self.fulfillment.is_uncharged(record) and ctx.now - record.at > ABANDONED_S
            if record.state in UNFINISHED and not is_abandoned:
                raise Refused("buying", "the player has an unfinished purchase")
            if self._catalog.takes_orders(record.store):
                continue  # an ordered unlock follows its buyer's identity to the next player
            # A delivery of goods counts as a payment, which keeps the guest anyway. This unlock had none.
            if is_owned(record) and not has_goods(record):
                raise Refused("buying", "the player holds a restored or shared unlock")

    def export(self, ctx: Context, me: Object) -> dict[str, list[dict[str, Any]]]:
        """Return a player's purchases and refusals for their export."""
        purchases = [
            {
                "at": record.at,
                "purchase": describe(record, record.quantity),
                "order_number": record.order_number,
                "state": record.state,
                "refunded": record.refunded,
            }
            for record in self.fulfillment.records(ctx, me.named)
        ]
        refusals = [  # without the order number, which can be another player's
            {"at": entry.at, "store": entry.store, "code": entry.code, "reason": entry.reason}
            for entry in ctx.objects.where(self._refusals.Refusal, player=me.named)
        ]
        return {"purchases": purchases, "refusals": refusals}

    @part.hook("clean-records", "on_delete")
    def _delete_records(self, ctx: Context, user: str) -> None:
        for record in self.fulfillment.records(ctx, user):
            self.recovery.give_up(ctx, record)
        for kind in (self.fulfillment.Record, self._throttles.Throttle, self._refusals.Refusal):
            for stored in ctx.objects.where(kind, player=user):
                ctx.objects.delete(stored)
