"""What clients ask of the stores: checks their orders and receipts, and creates a record for each."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Final
from uuid import UUID

from connserver import Bounds, Context, Object, Plugin, Refused, Reply, Result
from connserver.parts import part
from connserver.parts.purchases.fulfillment import FIRST_RETRY_S, Fulfillment, Handler, PlacedOrder, refusal
from connserver.parts.purchases.kinds import (
    BOUGHT,
    UNFINISHED,
    UNPAID,
    PurchaseRecord,
    Throttle,
    describe,
    digest,
)
from connserver.parts.purchases.store_jobs import StoreJobs
from connserver.parts.purchases.stores import Product, Store
from connserver.plugin.providers import is_dev
from connserver.plugin.values import outgoing_fields

Buyer = Callable[[Context, Any, str], str]

MAX_RECEIPT_CHARS: Final = 32_768
MAX_QUANTITY: Final = 100
MAX_UNPAID_ORDERS: Final = 10
UNPAID_WINDOW_S: Final = 3600.0
THROTTLE_REQUESTS: Final = 300
UNPAID_WEIGHT: Final = 10
"""Anybody can send an invalid receipt or ask about an order, so each counts as this many requests."""
THROTTLE_S: Final = 300.0


def account_token(player: str) -> str:
    """Return the token with which a store ties a purchase to a player. The App Store requires a UUID."""
    return str(UUID(digest(f"purchases {player}"), version=4))


class Checkout(part.Part):
    """The catalog, and the client methods and hooks of a `Purchases` with stores."""

    _Throttle = Throttle

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        *,
        catalog: Mapping[str, Product],
        stores: Sequence[Store],
        deliver: Handler,
        on_refund: Handler,
        buyer: Buyer | None,
        tester_role: str,
        not_before: float,
    ) -> None:
        if not 0 <= not_before < 1e11:
            raise ValueError(f"purchases {name}: `not_before` must be in Unix seconds, not {not_before}")
        for key, product in catalog.items():
            if not isinstance(product, Product):
                raise ValueError(f"purchases {name}: write the product {key} as Product(goods=…)")
            outgoing_fields({"goods": dict(product.goods)}, f"the product {key}")
        self._catalog, self._buyer = catalog, buyer
        self._tester_role, self._not_before = tester_role, not_before
        self._stores: dict[str, StoreJobs] = {}
        for store in stores:
            jobs = StoreJobs(plugin, name, store, catalog)
            if self._stores.setdefault(store.name, jobs) is not jobs:
                raise ValueError(f"purchases {name}: two stores have the name {store.name}; remove one")
            if jobs.takes_orders and buyer is None:
                raise ValueError(f"purchases {name}: {store.name} needs `buyer`, such as `accounts.subject`")
        names = [provider.name for provider in plugin.providers if isinstance(provider, Store)]
        if shared := self._stores.keys() & names:
            raise ValueError(
                f"purchases {name}: another `Purchases` has the store {min(shared)}, and both would deliver "
                "its receipts; merge their catalogs"
            )
        plugin.providers += stores
        plugin.new_features.append(f"{name} sells in stores")
        self._fulfillment = Fulfillment(plugin, name, self._stores, deliver, on_refund)
        super().__init__(plugin, name)

    def _records(self, ctx: Context, player: str, **fields: Any) -> list[PurchaseRecord]:
        return ctx.objects.where(self._fulfillment.Record, **fields, player=player)

    def owned(self, ctx: Context, me: Object) -> set[str]:
        """Return the permanent products that a player has."""
        ctx.refuse_borrowed(me, "Purchases.owns")
        return set(map(self._product_of, self._records(ctx, me.named, permanent=True, state="delivered")))

    def _product_of(self, record: PurchaseRecord) -> str:
        """Return a purchase's key in the catalog, in which it may have been renamed."""
        if record.product in self._catalog or record.store not in self._stores:
            return record.product
        return self._stores[record.store].products.get(record.product_id, record.product)

    def _store(self, name: str) -> StoreJobs:
        if name not in self._stores:
            raise Refused("unknown_store", f"`store` must be one of: {', '.join(self._stores)}")
        return self._stores[name]

    def _may_test(self, ctx: Context) -> bool:
        return is_dev() or self._tester_role in ctx.roles

    def _create(self, ctx: Context, me: Object, store: str, product: str, **fields: Any) -> PurchaseRecord:
        entry = self._catalog[product]
        record = ctx.objects.create(
            self._fulfillment.Record,
            player=me.named,
            store=store,
            product=product,
            product_id=str(entry.ids.get(store, product)),
            permanent=entry.permanent,
            goods=dict(entry.goods),
            at=ctx.now,
            **fields,
        )
        self._fulfillment.watch(ctx, record)
        return record

    @part.method("catalog")
    def _list(self, ctx: Context, me: Object, store: str) -> dict[str, Any]:
        """Return the `products` of a store, and the `account` token to pass to it with each purchase."""
        owned, products = self.owned(ctx, me), {}
        for product_id, key in self._store(store).products.items():
            product = self._catalog[key]
            products[key] = {
                "id": product_id,
                "title": product.title,
                "prices": dict(product.prices),
                "goods": dict(product.goods),
                "permanent": product.permanent,
                "owned": key in owned,
            }
        return {"products": products, "account": account_token(me.named)}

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
        jobs = self._store(store)
        if not jobs.takes_orders or self._buyer is None:
            raise Refused("unknown_store", f"{store} takes no orders: buy there, and call {self.name}.redeem")
        if product not in jobs.products.values():
            raise Refused("unknown_product", f"{store} does not sell {product}; see {self.name}.catalog")
        self._check_order(ctx, me, product, quantity)
        if not (buyer := self._buyer(ctx, me, store)):
            raise Refused("not_linked", f"sign in with {store} before buying there")
        # A counter would repeat after a restore and in a second cluster, and a game can seed `ctx.random`.
        order = str(int(digest(f"{me.named} {ctx.now} {ctx.random.random()}"), 16) % (2**63 - 1) + 1)
        record = self._create(
            ctx,
            me,
            store,
            product,
            transaction=order,
            order_number=order,
            receipt=order,
            quantity=quantity,
            is_sandbox=self._may_test(ctx),
        )
        return ctx.call(record, self._fulfillment.create_order, buyer=buyer, language=language)

    def _check_order(self, ctx: Context, me: Object, product: str, quantity: int) -> None:
        records = self._records(ctx, me.named)
        if self._catalog[product].permanent:
            states = {record.state for record in records if self._product_of(record) == product}
            if quantity > 1:
                raise Refused("bad_quantity", f"{product} is permanent, so its quantity must be 1")
            if states.intersection(BOUGHT):
                raise Refused("already_owned", f"{product} can be bought only once")
            if "pending" in states:  # the player may have approved it, and would pay twice
                raise Refused("order_pending", f"you have an open order for {product}; finish or cancel it")
        ages = [ctx.now - record.at for record in records if record.state in UNPAID]
        recent = [age for age in ages if 0 <= age < UNPAID_WINDOW_S]
        if len(recent) >= MAX_UNPAID_ORDERS:
            wait_ms = round(1000 * (UNPAID_WINDOW_S - max(recent)))
            raise Refused("wait", "too many unpaid orders; try again later", retry_after_ms=wait_ms)

    def redeem(self, ctx: Context, me: Object, store: str, receipt: str) -> Reply:
        """Answer a client that presents a receipt."""
        jobs = self._store(store)
        if not 0 < len(receipt) <= MAX_RECEIPT_CHARS:
            raise Refused("bad_receipt", f"a receipt has 1 to {MAX_RECEIPT_CHARS} characters")
        for throttle in ctx.objects.where(self._Throttle, player=me.named):
            if throttle.count >= THROTTLE_REQUESTS and 0 < (wait_s := throttle.until - ctx.now) <= THROTTLE_S:
                raise Refused("wait", "too many attempts; try later", retry_after_ms=round(1000 * wait_s))
        if not jobs.takes_orders:
            return ctx.background(
                jobs.verify, then=self._on_verified, store=store, receipt=receipt, sandbox=self._may_test(ctx)
            )
        if not (records := self._records(ctx, me.named, transaction=receipt, store=store)):
            raise Refused("bad_receipt", f"you have no such order; send the `receipt` of {self.name}.order")
        self._count_request(ctx, me, UNPAID_WEIGHT)
        records[0].retry_s = FIRST_RETRY_S / 2  # it is probably approved, so a failure is retried soon
        return ctx.call(records[0], self._fulfillment.advance)

    def _count_request(self, ctx: Context, me: Object, weight: int) -> None:
        throttles = ctx.objects.where(self._Throttle, player=me.named)
        throttle = (
            throttles[0] if throttles else ctx.objects.create(self._Throttle, player=me.named, until=0.0)
        )
        if throttle.until <= ctx.now:  # it is new, or its timer has failed
            throttle.until, throttle.count = ctx.now + THROTTLE_S, 0
            ctx.timer("end", on=throttle).set(self._end_throttle, after_s=THROTTLE_S)
        throttle.count += weight

    @part.internal("end-throttle")
    def _end_throttle(self, ctx: Context, me: Throttle) -> None:
        ctx.objects.delete(me)

    @part.internal("verified")
    def _on_verified(
        self, ctx: Context, me: Object, result: Result, store: str, receipt: str, sandbox: bool
    ) -> Reply | Result:
        self._count_request(ctx, me, UNPAID_WEIGHT if result.code == "bad_receipt" else 1)
        if not result.ok:
            return result
        try:
            record = self._record_for(ctx, me, result, store, receipt, sandbox)
        except Refused as refused:  # raising it would roll back the count
            return Result.of(None, refused)
        transaction: Any = result.value
        return ctx.call(record, self._fulfillment.update, transaction=transaction)

    def _record_for(
        self, ctx: Context, me: Object, result: Result, store: str, receipt: str, sandbox: bool
    ) -> PurchaseRecord:
        for record in self._records(ctx, me.named, store=store):
            if record.transaction == result["id"] or record.receipt == receipt:  # a pending ID can change
                return record
        if result["is_sandbox"] and not sandbox:
            raise Refused("sandbox", "this is a test purchase, and you are not a tester")
        if result["account"].lower() not in ("", account_token(me.named)):
            raise Refused("receipt_taken", "this purchase was made for another player")
        if result["state"] == "paid" and (result["at"] or 0) < self._not_before:
            ctx.log.warning(
                "a purchase has no time, or one before `not_before`", store=store, at=result["at"]
            )
            raise refusal("too_old")
        if (product := self._store(store).products.get(result["product"])) is None:
            ctx.log.error("a bought product is not in the catalog", store=store, product=result["product"])
            raise Refused("unknown_product", f"{result['product']} is not in the catalog; keep the receipt")
        return self._create(
            ctx,
            me,
            store,
            product,
            transaction=result["id"],
            order_number=result["id"],
            receipt=receipt,
            quantity=result["quantity"],
            is_sandbox=result["is_sandbox"],
        )

    @part.guard("keep-buyer", "expiry")
    def _keep_buyer(self, ctx: Context, me: Object) -> None:
        if any(record.state in UNFINISHED for record in self._records(ctx, me.named)):
            raise Refused("buying", "the player has an unfinished purchase")

    def export(self, ctx: Context, me: Object) -> list[dict[str, Any]]:
        """Return a player's purchases for their export."""
        return [
            {
                "at": record.at,
                "purchase": describe(record, record.quantity),
                "order_number": record.order_number,
                "state": record.state,
                "refunded": record.refunded,
            }
            for record in self._records(ctx, me.named)
        ]

    @part.hook("clean-records", "on_delete")
    def _delete_records(self, ctx: Context, user: str) -> None:
        for stored in (*self._records(ctx, user), *ctx.objects.where(self._Throttle, player=user)):
            ctx.objects.delete(stored)
