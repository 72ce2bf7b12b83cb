"""The reasons why a receipt delivers nothing, and each player's latest refusals, for support staff."""

from __future__ import annotations

from typing import Final

from connserver import Context, Object, Refused, Result
from connserver.parts import part
from connserver.parts.purchases.stores import Transaction
from connserver.parts.schedules import DAY_S

MAX_REFUSALS: Final = 10
KEPT_S: Final = 30 * DAY_S

REASONS: Final = {
    "already_redeemed": "you have already received this purchase",
    "receipt_taken": "another player has redeemed this purchase",
    "too_old": "this purchase was made in an earlier version of the shop",
    "pending": "this purchase is not paid yet; it will be delivered when it is",
    "cancelled": "this purchase was cancelled",
    "refunded": "this purchase was refunded",
}

DELIVERED_OR_VOID: Final = ("already_redeemed", "receipt_taken", "refunded")
"""After these refusals, nothing is owed for a purchase that the ledger has repeated."""


def refusal(code: str) -> Refused:
    """Return the reason why a request delivers nothing."""
    return Refused(code, REASONS[code])


class Refusals(part.Part):
    """Notes the receipts that are refused before they have a record. It never stores a receipt."""

    @part.kind("refusal", index=["player"], undo="skip")
    class Refusal(Object):
        player: str
        store: str
        code: str
        order_number: str
        product: str
        reason: str = ""
        at: float = 0.0
        count: int = 0

    def note(
        self, ctx: Context, me: Object, store: str, result: Result, sale: Transaction | None = None
    ) -> Result:
        """Record a failure, and return it. Repetitions are only counted."""
        fields = {"store": store[:32], "code": result.code or result.error, "order_number": "", "product": ""}
        if sale is not None:
            fields["order_number"] = sale.order_number or sale.id
            fields["product"] = sale.product
        same = ctx.objects.where(self.Refusal, **fields, player=me.named)
        if same:
            entry = same[0]
        else:
            ctx.log.warning("a receipt was refused", user=me.ref, **fields, reason=result.reason)
            entry = ctx.objects.create(self.Refusal, near=me, player=me.named, **fields)
        entry.at = ctx.now
        entry.reason = result.reason[:500]
        entry.count += 1
        ctx.timer("end", on=entry).set(self._forget, after_s=KEPT_S)
        entries = sorted(ctx.objects.where(self.Refusal, player=me.named), key=lambda each: each.at)
        for oldest in entries[:-MAX_REFUSALS]:
            ctx.objects.delete(oldest)
        return result

    @part.internal("forget-refusal")
    def _forget(self, ctx: Context, me: Refusal) -> None:
        ctx.objects.delete(me)
