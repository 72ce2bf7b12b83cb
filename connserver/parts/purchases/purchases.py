"""The `Purchases` part, and its form with a `verify` function instead of stores.

In that form, a purchase is claimed at an object named after its ID, and then delivered in the player's
partition. Claiming is idempotent for its owner, and a record that commits with the delivery prevents a second
one. A player can therefore present the receipt again after a failure at any step.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from connserver import Context, Object, Plugin, Reply, Result
from connserver.parts import part
from connserver.parts.accounts import Accounts
from connserver.parts.purchases.catalog import Catalog
from connserver.parts.purchases.checkout import Checkout
from connserver.parts.purchases.fulfillment import Handlers, RedeemedPurchase
from connserver.parts.purchases.kinds import digest
from connserver.parts.purchases.refusals import DELIVERED_OR_VOID, refusal
from connserver.parts.purchases.stores import Product, Store
from connserver.plugin.fixed_options import RECEIPTS, Shop
from connserver.plugin.verdicts import raise_returned_error


class Purchases(part.Part):
    """Verifies in-app purchases, and delivers each exactly once. See [Purchases](../purchases.md).

    * `catalog`: a [`Product`](provider-api.md#product) for each name.
    * `stores`: the [stores](provider-api.md#store) that sell them.
    * `deliver(ctx, me, purchase)`: gives the goods to the player. It must change `me` or objects in its
      partition; a `ctx.call` that fails later is not repeated. `purchase` has `product`, `goods`, `quantity`,
      `store`, `id` and `is_sandbox`.
    * `on_refund(ctx, me, purchase)`: takes them back. `quantity` is the number of refunded units, and
      `reason` is `"refund"` or `"chargeback"`.
    * `on_unlock(ctx, me, product, owned)`: runs when a permanent product is bought, restored, shared, moved
      away or refunded, for games that copy `owns` into a field. It can run many times, so it gives no goods.
    * `buyer(ctx, me, store)`: returns the player's verified Steam ID. Pass `accounts.subject`.
    * `tester_role`: players with this role can make [test purchases](purchases.md#test-purchases).
    * `not_before`: purchases from before this Unix time get no goods, because your former code gave them.
    * `restore_unlocks`: whether a permanent product moves to the player who presents its receipt.
    * `reconcile`: whether to search the stores' reports for [lost purchases](purchases.md#lost-purchases).

    Clients call `NAME.catalog`, `NAME.order` and `NAME.redeem`; see the [reference](purchases.md).

    A shop [without stores](purchases.md#a-verify-function) passes only `deliver` and
    `verify(receipt, player)`. That function asks the store in a background thread, and `player` is the login
    name. It raises `Refused` for an invalid receipt, and otherwise returns the dict for `deliver`. Its `id`
    must be the store's transaction ID, because one purchase can have many different receipts.

    Example:

        @plugin.kind("player")
        class Player(Object):
            gems: int = 0

        @plugin.method("shop.balance")
        def balance(ctx: Context, me: Player) -> int:
            return me.gems

        def verify(receipt: str, player: str) -> dict[str, Any]:
            if not receipt.isalnum():  # a real game asks the store's API here
                raise Refused("bad_receipt", "the store does not know this receipt")
            return {"id": "1000000123", "gems": 100}

        def deliver(ctx: Context, me: Player, purchase: dict[str, Any]) -> None:
            me.gems += purchase["gems"]

        Purchases(plugin, "shop", verify=verify, deliver=deliver)
    """

    def _reload_rules(self) -> dict[str, Any]:
        """Mark the claims as this shop's redeemed receipts. With stores, `PurchaseOwner` has that mark."""
        if self._checkout:
            return {}
        return {RECEIPTS: Shop(self.name, verify=self._verify_receipt)}

    @part.kind("claim", undo="skip", fixed=_reload_rules)
    class Claim(Object):
        owner: str = ""  # a hash of the purchase's ID and the login name of its player
        is_delivered: bool = False

    @part.kind("delivery", index=["player", "claim"], undo="skip")
    class Delivery(Object):
        player: str
        claim: str
        purchase: dict[str, Any]
        at: float

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        *,
        deliver: Callable[[Context, Any, dict[str, Any]], None],
        on_refund: Callable[[Context, Any, dict[str, Any]], None] | None = None,
        on_unlock: Callable[[Context, Any, str, bool], None] | None = None,
        catalog: Mapping[str, Product] | None = None,
        stores: Sequence[Store] = (),
        buyer: Callable[[Context, Any, str], str] | None = None,
        tester_role: str = "",
        not_before: float = 0.0,
        restore_unlocks: bool = True,
        reconcile: bool = True,
        verify: Callable[[str, str], Mapping[str, Any]] | None = None,
    ) -> None:
        self._checkout: Checkout | None = None
        if verify is None and stores and catalog and on_refund:
            shop = Catalog(
                plugin,
                name,
                catalog,
                stores,
                buyer=buyer,
                tester_role=tester_role,
                not_before=not_before,
                restore_unlocks=restore_unlocks,
                reconcile=reconcile,
            )
            self._checkout = Checkout(plugin, name, shop, Handlers(deliver, on_refund, on_unlock))
            accounts = getattr(buyer, "__self__", None)
            if isinstance(accounts, Accounts):  # the game has passed `buyer=accounts.subject`
                accounts._records.unlink_listeners.append(self._checkout.recovery.on_unlink)
        elif verify is None or any((stores, catalog, on_refund, on_unlock, buyer, tester_role, not_before)):
            raise ValueError(f"purchases {name}: pass `catalog`, `stores` and `on_refund`, or only `verify`")
        plugin.user_callbacks += [callback for callback in (deliver, on_refund, on_unlock, buyer) if callback]
        self._verify_receipt = verify
        self._deliver_goods = deliver
        super().__init__(plugin, name)

    def owns(self, ctx: Context, me: Object, product: str) -> bool:
        """Return whether the player holds a permanent product from any store: bought, restored or shared.

        `me` is the user on whom the handler runs, or one whom it borrows, such as `caller`.
        """
        return product in ctx._read_user(me, self._read_owned)["products"]

    @part.internal("read-owned")
    def _read_owned(self, ctx: Context, me: Object) -> dict[str, list[str]]:
        if self._checkout is None:
            return {"products": []}
        return {"products": sorted(self._checkout.fulfillment.owned(ctx, me))}

    # A checkout marks only the delivery as a payment.
    @part.method("redeem", gated=False, payment=lambda self: not self._checkout)
    def _redeem(
        self, ctx: Context, me: Object, receipt: str, store: str = ""
    ) -> Reply[RedeemedPurchase] | Result:
        if self._checkout:
            return self._checkout.redeem(ctx, me, store, receipt)
        return ctx.background(self._verify, then=self._request_claim, receipt=receipt, player=me.named)

    @part.background("verify", queue="purchases", threads=4)
    def _verify(self, receipt: str, player: str) -> dict[str, Any]:
        purchase: Any = None
        if self._verify_receipt:
            purchase = self._verify_receipt(receipt, player)
        identifier = purchase.get("id") if isinstance(purchase, Mapping) else None
        if type(identifier) not in (str, int) or identifier == "":
            raise_returned_error(purchase)
            raise TypeError(f"{self.name}: `verify` must return a dict with the store's transaction `id`")
        return {**purchase, "id": str(identifier)}

    @part.internal("request-claim")
    def _request_claim(self, ctx: Context, me: Object, result: Result) -> Reply | Result:
        if not result.ok:
            return result
        claim = digest(result["id"])
        return ctx.call(
            ctx.objects.named(self.Claim, claim),
            self._claim,
            then=self._deliver,
            owner=digest(f"{result['id']} {me.named}"),
            claim=claim,
            purchase=result.value,
        )

    @part.internal("claim", create=True)
    def _claim(self, ctx: Context, me: Claim, owner: str) -> None:
        if me.owner not in ("", owner):
            raise refusal("receipt_taken")
        if me.is_delivered:
            raise refusal("already_redeemed")
        me.owner = owner

    @part.internal("deliver")
    def _deliver(
        self, ctx: Context, me: Object, result: Result, claim: str, purchase: dict[str, Any]
    ) -> RedeemedPurchase | Result:
        if not result.ok:
            return result
        # Two requests with the same receipt can both pass the claim before the first one is confirmed.
        if ctx.objects.where(self.Delivery, claim=claim):
            return Result.of(None, refusal("already_redeemed"))
        ctx.objects.create(
            self.Delivery, near=me, player=me.named, claim=claim, purchase=purchase, at=ctx.now
        )
        ctx.record("payment", f"{self.name} {purchase['id']}", self._restore_delivery, purchase=purchase)
        raise_returned_error(self._deliver_goods(ctx, me, purchase))
        ctx.call(ctx.objects.named(self.Claim, claim), self._confirm)
        return {"purchase": purchase}

    @part.internal("restore-delivery")
    def _restore_delivery(self, ctx: Context, me: Object, purchase: dict[str, Any]) -> Reply:
        return ctx.call(me, self._redeliver, then=self._on_redelivered, purchase=purchase)

    @part.internal("redeliver", payment=True)
    def _redeliver(self, ctx: Context, me: Object, purchase: dict[str, Any]) -> Reply | Result:
        return self._request_claim(ctx, me, Result(purchase))

    @part.internal("redelivered")
    def _on_redelivered(self, ctx: Context, me: Object, result: Result) -> Result:
        return Result() if result.code in DELIVERED_OR_VOID else result

    @part.internal("confirm")
    def _confirm(self, ctx: Context, me: Claim) -> None:
        """Mark a claim as delivered, because the delivery is erased with a player who can log in again."""
        me.is_delivered = True

    @part.hook("export", "on_export")
    def _export(self, ctx: Context, me: Object) -> dict[str, Any]:
        deliveries = ctx.objects.where(self.Delivery, player=me.named)
        purchases = [{"at": delivery.at, "purchase": delivery.purchase} for delivery in deliveries]
        exported = self._checkout.export(ctx, me) if self._checkout else {}
        return exported | {"purchases": purchases + exported.get("purchases", [])}

    @part.hook("clean", "on_delete")
    def _delete_deliveries(self, ctx: Context, user: str) -> None:
        for delivery in ctx.objects.where(self.Delivery, player=user):
            ctx.objects.delete(delivery)
