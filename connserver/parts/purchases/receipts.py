"""Verifies a client's receipt, and decides whether this player may have a record of its purchase."""

from __future__ import annotations

from typing import Any, Final

from connserver import Context, Object, Plugin, Refused, Reply, Result, sensitive
from connserver.parts import part
from connserver.parts.purchases.catalog import Catalog, account_token
from connserver.parts.purchases.fulfillment import Fulfillment
from connserver.parts.purchases.kinds import PurchaseRecord
from connserver.parts.purchases.refusals import Refusals, refusal
from connserver.parts.purchases.stores import Transaction
from connserver.parts.purchases.throttles import UNPAID_WEIGHT, Throttles
from connserver.parts.schedules import DAY_S
from connserver.plugin.providers import ProviderError

UNKNOWN_RETRY_MS: Final = 15_000
"""A client that waits this long stays within its throttle."""
RESERVED_S: Final = 3600.0
"""A consumable waits this long for the player who bought it, who may be gone after a reinstall."""
INVALID: Final = ("bad_receipt", "unknown_receipt", "unsupported_receipt")


class Receipts(part.Part):
    """`redeem` for the stores in which the client buys."""

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        catalog: Catalog,
        fulfillment: Fulfillment,
        throttles: Throttles,
        refusals: Refusals,
    ) -> None:
        self._catalog = catalog
        self._fulfillment = fulfillment
        self._throttles = throttles
        self._refusals = refusals
        super().__init__(plugin, name)

    def redeem(self, ctx: Context, me: Object, store: str, receipt: str) -> Reply | Result:
        """Answer a client that presents a receipt."""
        return ctx.call(
            me, self._throttles.reserve, then=self._verify, store=store, receipt=sensitive(receipt)
        )

    @part.internal("reserved")
    def _verify(self, ctx: Context, me: Object, result: Result, store: str, receipt: str) -> Reply | Result:
        if not result.ok:
            return result
        job = self._catalog.store(store).verify
        sandbox = self._catalog.may_test(ctx, me, store)
        return ctx.background(job, then=self._on_verified, store=store, receipt=receipt, sandbox=sandbox)

    @part.internal("verified")
    def _on_verified(
        self, ctx: Context, me: Object, result: Result, store: str, receipt: str, sandbox: bool
    ) -> Reply | Result:
        self._throttles.release(ctx, me)
        if not result.ok:
            return self.refuse(ctx, me, store, result)
        transaction: Any = result.value
        sale = Transaction(**transaction)
        try:
            record = self.find(ctx, me, store, sale, receipt)
            if record is None:
                self._check_player(ctx, me, store, sale, sandbox=sandbox)
                record = self.create(ctx, me, store, sale, receipt)
        except Refused as refused:  # raising it would roll back the count
            if not sale.is_sandbox and sale.state != "pending":
                # Somebody may have paid for it, so the owner lists it unless it has a player.
                self._fulfillment.owners.report(ctx, store, sale, receipt)
            return self.refuse(ctx, me, store, Result.of(None, refused), sale)
        self._throttles.count(ctx, me, 1)
        record.may_restore = self._catalog.restores_unlocks and self._catalog.is_unlock(record)
        return ctx.call(record, self._fulfillment.update, transaction=transaction)

    def refuse(
        self, ctx: Context, me: Object, store: str, result: Result, sale: Transaction | None = None
    ) -> Result:
        """Count and note a receipt that gets no record, and return the answer."""
        self._throttles.count(ctx, me, UNPAID_WEIGHT if result.code in INVALID else 1)
        if result.code == "unknown_receipt":  # a store's API can lag behind the device
            result = Result.of(None, Refused(result.code, result.reason, retry_after_ms=UNKNOWN_RETRY_MS))
        return self._refusals.note(ctx, me, store, result, sale)

    def _check_player(
        self, ctx: Context, me: Object, store: str, sale: Transaction, *, sandbox: bool
    ) -> None:
        """Raise `Refused` unless this player may claim a sale. `sandbox`: they may make test purchases."""
        if sale.is_sandbox and not sandbox:
            raise Refused(
                "sandbox", f"this is a test purchase, which the `sandbox_access` of {store} forbids"
            )
        if sale.account.lower() == account_token(me.named):
            return  # it was bought for this player
        if sale.is_guessable:
            raise Refused(
                "unsupported_receipt", "an ID does not prove this purchase; send its signed receipt"
            )
        if not sale.account:
            return  # it names no player, so its receipt is the only proof
        if self._is_reserved(ctx, store, sale):
            reason = "this purchase was made for another player; sign in as them, or try again later"
            raise Refused("receipt_taken", reason, retry_after_ms=round(1000 * RESERVED_S))

    def _is_reserved(self, ctx: Context, store: str, sale: Transaction) -> bool:
        """Whether only the player for whom a sale was made can redeem it."""
        if not self._catalog.restores_unlocks:
            return True
        if self._is_unlock(store, sale):
            return False
        if not sale.at:  # for example, because it is not paid yet
            return True
        return ctx.now - sale.at < RESERVED_S

    def _is_unlock(self, store: str, sale: Transaction) -> bool:
        product = self._catalog.store(store).products.get(sale.product)
        return product is not None and self._catalog.products[product].permanent

    def _product(self, store: str, sale: Transaction) -> str:
        if (product := self._catalog.store(store).products.get(sale.product)) is None:
            raise Refused("unknown_product", f"{sale.product} is not in the catalog; keep the receipt")
        return product

    def find(
        self, ctx: Context, me: Object, store: str, sale: Transaction, receipt: str
    ) -> PurchaseRecord | None:
        """Return the player's record of a sale. Until it is paid, its ID can change."""
        for record in self._fulfillment.records(ctx, me.named, store=store):
            if record.transaction == sale.id:
                return record
            has_same_receipt = bool(receipt) and record.receipt == receipt
            if has_same_receipt and not record.is_confirmed:
                return record
        return None

    def create(self, ctx: Context, me: Object, store: str, sale: Transaction, receipt: str) -> PurchaseRecord:
        """Give the player a record of a sale. Refuses one that this shop cannot deliver."""
        bought_at = sale.at or 0
        is_old = sale.state == "paid" and bought_at < self._catalog.not_before
        if is_old:
            is_recent = abs(ctx.now - bought_at) < DAY_S
            if is_recent and ctx.now < self._catalog.not_before:
                # After `too_old`, the client would finish a purchase for which its player has just paid.
                raise ProviderError(
                    f"purchases {self.name}: `not_before` is in the future, so nothing is delivered; "
                    "correct it"
                )
            can_be_restored = self._is_unlock(store, sale) and self._catalog.restores_unlocks
            if not can_be_restored:
                raise refusal("too_old")
        return self._fulfillment.create(
            ctx,
            me,
            store,
            self._product(store, sale),
            sale.id,
            receipt=receipt,
            quantity=sale.quantity,
            is_sandbox=sale.is_sandbox,
            is_shared=sale.is_shared,
            is_restored=is_old,  # the game's former code has delivered its goods
        )
