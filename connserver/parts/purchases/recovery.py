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
from connserver.parts.purchases.unclaimed import PAGE_ENTRIES, unclaimed_entry

SETTLED: Final = ("already_redeemed", "receipt_taken", "too_old", "cancelled", "refunded")
"""After these refusals, nothing is owed for an entry, so it leaves its list."""


class Recovery(part.Part):
    """Turns entries of `Unclaimed` into records, which then claim their purchases like any other."""

    def __init__(
        self, plugin: Plugin, name: str, catalog: Catalog, fulfillment: Fulfillment, receipts: Receipts
    ) -> None:
        self._catalog = catalog
        self._fulfillment = fulfillment
        self._receipts = receipts
        self._unclaimed = fulfillment.owners.unclaimed
        super().__init__(plugin, name)

    @part.hook("collect", "on_join")
    def collect(self, ctx: Context, me: Object) -> None:
        """Ask for the purchases that wait for this player."""
        uses_account_tokens = any(not store.takes_orders for store in self._catalog.stores.values())
        if uses_account_tokens:
            self._read(ctx, self._unclaimed.list_of(ctx, account_token(me.named)), "")
        for store in self._catalog.stores:
            if buyer := self._catalog.buyer(ctx, me, store):
                self._read(ctx, self._unclaimed.list_of(ctx, f"{store} {buyer}"), "")

    def _read(self, ctx: Context, source: Ref[Object], after: str) -> None:
        ctx.call(source, self._unclaimed.read, then=self._on_read, source=source, after=after)

    @part.internal("unclaimed-read")
    def _on_read(self, ctx: Context, me: Object, result: Result, source: Ref[Object]) -> None:
        if not result.ok:  # most players have no list
            return
        entries = result["entries"]
        for entry in entries:
            ctx.call(me, self._adopt, then=self._on_adopted, source=source, entry=entry)
        if len(entries) == PAGE_ENTRIES:
            self._read(ctx, source, entries[-1]["key"])

    @part.internal("adopt")
    def _adopt(self, ctx: Context, me: Object, entry: dict[str, Any]) -> Reply:
        """Give the player a record of an entry, and start its next step."""
        store = entry["store"]
        receipt = entry["receipt"]
        transaction = {**entry["sale"], "token": entry["token"]}
        sale = Transaction(**transaction)
        record = self._receipts.find(ctx, me, store, sale, receipt)
        if record is None:
            record = self._receipts.create(ctx, me, store, sale, receipt)
        if entry["state"] == "unlock":
            record.may_restore = True
        if entry["state"] == "chargeback":
            if record.state != "refunded":
                record.state = "refunded"
                record.refund_reason = "chargeback"
                record.refunded = record.quantity
                record.held = record.quantity  # so that `on_refund` runs for the erased player's goods
            return ctx.call(record, self._fulfillment.advance)
        # With a receipt, the store is asked again: Google Play refunds what waits for three days.
        if receipt and record.state == "pending":
            return ctx.call(record, self._fulfillment.advance)
        # This is the game's code, which can fail. A chargeback must not depend on it: it has left its list.
        transaction["buyer"] = self._catalog.buyer(ctx, me, store)
        return ctx.call(record, self._fulfillment.update, transaction=transaction)

    @part.internal("adopted")
    def _on_adopted(
        self, ctx: Context, me: Object, result: Result, source: Ref[Object], entry: dict[str, Any]
    ) -> None:
        if result.code in SETTLED:
            ctx.call(source, self._unclaimed.remove, missing_ok=True, key=entry["key"])
        elif not result.ok:
            ctx.log.warning("cannot recover a purchase", id=entry["sale"]["id"], reason=result.reason)
            if entry["state"] == "chargeback" and result.code == "unknown_product":
                self._relist_chargeback(ctx, me, entry)

    def _relist_chargeback(self, ctx: Context, me: Object, entry: dict[str, Any]) -> None:
        """Put back a chargeback that `Unclaimed.read` has removed, and that got no record."""
        store = entry["store"]
        # An emptied list is deleted, and creating it takes its name, which a stored `Ref` lacks.
        buyer = self._catalog.buyer(ctx, me, store)
        source = self._unclaimed.list_of(ctx, f"{store} {buyer}" if buyer else entry["key"])
        chargeback = unclaimed_entry(store, Transaction(**entry["sale"]), "chargeback")
        ctx.call(source, self._unclaimed.add, key=entry["key"], entry=chargeback)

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
        if not self._catalog.takes_orders(store):
            return
        for record in self._fulfillment.records(ctx, player, store=store):
            if record.buyer not in ("", buyer):
                continue
            if record.state == "delivered":
                record.buyer = buyer  # a stored record can lack it
                self.give_up(ctx, record)
            self._fulfillment.cancel_uncharged(ctx, record, "its identity was unlinked")

    def give_up(self, ctx: Context, record: PurchaseRecord) -> None:
        """Offer an unlock, or what an erased player was still owed, to its buyer's next player."""
        awaits_claim = record.state == "pending" and record.is_confirmed
        awaits_delivery = awaits_claim or record.state == "paid"
        is_owed = awaits_delivery and has_goods(record) and not record.held
        is_bought_unlock = record.state in BOUGHT and self._catalog.is_unlock(record)
        if not is_owed and not is_bought_unlock:
            return
        sale = sale_of(record)
        owners = self._fulfillment.owners
        owner = owners.owner_of(ctx, record.store, sale.id)
        ctx.call(owner, owners.give_up, record=record.ref, store=record.store, sale=sale, is_owed=is_owed)
