"""Brings unclaimed purchases to a player: their own when they return, or any that an operator names."""

from __future__ import annotations

from typing import Any, Final

from connserver import Context, Object, Plugin, Ref, Reply, Result
from connserver.parts import part
from connserver.parts.purchases.catalog import Catalog, account_token
from connserver.parts.purchases.fulfillment import Fulfillment
from connserver.parts.purchases.kinds import BOUGHT, PurchaseRecord, has_goods, sale_of
from connserver.parts.purchases.receipts import Receipts
from connserver.parts.purchases.refusals import refusal
from connserver.parts.purchases.stores import Transaction
from connserver.parts.purchases.unclaimed import PAGE_ENTRIES

SETTLED: Final = ("already_redeemed", "receipt_taken", "too_old", "cancelled", "refunded")


class Recovery(part.Part):
    """Turns entries of `Unclaimed` into records, which then claim their purchases like any other."""

    def __init__(
        self, plugin: Plugin, name: str, catalog: Catalog, fulfillment: Fulfillment, receipts: Receipts
    ) -> None:
        self._catalog, self._fulfillment, self._receipts = catalog, fulfillment, receipts
        self._unclaimed = fulfillment.owners.unclaimed
        super().__init__(plugin, name)

    @part.hook("collect", "on_join")
    def collect(self, ctx: Context, me: Object) -> None:
        """Ask for the purchases that wait for this player."""
        if not all(map(self._catalog.takes_orders, self._catalog.stores)):
            self._read(ctx, self._unclaimed.list_of(ctx, account_token(me.named)), "")
        for store in self._catalog.stores:
            if buyer := self._catalog.buyer(ctx, me, store):
                self._read(ctx, self._unclaimed.list_of(ctx, f"{store} {buyer}"), "")

    def _read(self, ctx: Context, source: Ref[Object], after: str) -> None:
        ctx.call(source, self._unclaimed.read, then=self._on_read, source=source, after=after)

    @part.internal("unclaimed-read")
    def _on_read(self, ctx: Context, me: Object, result: Result, source: Ref[Object]) -> None:
        entries = result["entries"] if result.ok else []
        for entry in entries:
            ctx.call(me, self._adopt, then=self._on_adopted, source=source, entry=entry)
        if len(entries) == PAGE_ENTRIES:
            self._read(ctx, source, entries[-1]["key"])

    @part.internal("adopt")
    def _adopt(self, ctx: Context, me: Object, entry: dict[str, Any]) -> Reply:
        buyer = self._catalog.buyer(ctx, me, entry["store"])
        transaction = {**entry["sale"], "token": entry["token"], "buyer": buyer}
        store, sale, receipt = entry["store"], Transaction(**transaction), entry["receipt"]
        record = self._receipts.find(ctx, me, store, sale, receipt)
        record = record or self._receipts.create(ctx, me, store, sale, receipt)
        record.may_restore |= entry["state"] == "unlock"
        is_debt = entry["state"] == "chargeback"
        if is_debt and record.state != "refunded":
            record.state, record.refund_reason = "refunded", "chargeback"
            record.held = record.refunded = record.quantity
        # With a receipt, the store is asked again: Google Play refunds what waits for three days.
        if is_debt or (receipt and record.state == "pending"):
            return ctx.call(record, self._fulfillment.advance)
        return ctx.call(record, self._fulfillment.update, transaction=transaction)

    @part.internal("adopted")
    def _on_adopted(
        self, ctx: Context, me: Object, result: Result, source: Ref[Object], entry: dict[str, Any]
    ) -> None:
        if result.code in SETTLED:
            ctx.call(source, self._unclaimed.remove, missing_ok=True, key=entry["key"])
        elif not result.ok:
            ctx.log.warning("cannot recover a purchase", id=entry["sale"]["id"], reason=result.reason)

    @part.internal("assign")
    def _assign(self, ctx: Context, me: Object, store: str, transaction: str) -> Reply:
        """Give the player a listed purchase, for `cs-cluster purchase recover --to`."""
        owners = self._fulfillment.owners
        return ctx.call(owners.owner_of(ctx, store, transaction), owners.read_listed, then=self._on_assigned)

    @part.internal("assigned")
    def _on_assigned(self, ctx: Context, me: Object, result: Result) -> Reply | Result:
        if not result.ok:
            return result
        if not result["entries"]:
            raise refusal("already_redeemed")
        return self._adopt(ctx, me, result["entries"][0])

    def on_unlink(self, ctx: Context, player: str, identity: str) -> None:
        """Let ordered unlocks follow their buyer's identity, because they have no receipt to restore."""
        store, _, buyer = identity.partition(" ")
        for record in self._fulfillment.records(ctx, player, store=store):
            if not self._catalog.takes_orders(store) or record.buyer not in ("", buyer):
                continue
            if record.state == "delivered":
                record.buyer = buyer  # an earlier release did not store it
                self.give_up(ctx, record)
            self._fulfillment.cancel_uncharged(ctx, record, "its identity was unlinked")

    def give_up(self, ctx: Context, record: PurchaseRecord) -> None:
        """Offer an unlock, or what an erased player was still owed, to its buyer's next player."""
        is_paid = record.state == "paid" or (record.state == "pending" and record.is_confirmed)
        is_owed = is_paid and has_goods(record) and not record.held
        if is_owed or (record.state in BOUGHT and self._catalog.is_unlock(record)):
            sale = sale_of(record)
            owners = self._fulfillment.owners
            owner = owners.owner_of(ctx, record.store, sale.id)
            ctx.call(owner, owners.give_up, record=record.ref, store=record.store, sale=sale, is_owed=is_owed)
