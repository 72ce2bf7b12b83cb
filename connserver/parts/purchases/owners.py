"""The owner's half of a purchase's state machine. Every sale, refund and reversal is decided here.

Calls can overtake each other, so an owner always sends its whole `Status`, with versions.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any, Final

from connserver import Context, Object, Plugin, Ref, Refused, Reply, Result
from connserver.limits import LARGEST_INTEGER
from connserver.parts import part
from connserver.parts.purchases.catalog import Catalog, is_own_order
from connserver.parts.purchases.kinds import PurchaseOwner, owner_name
from connserver.parts.purchases.refunds import RefundFeeds
from connserver.parts.purchases.refusals import refusal
from connserver.parts.purchases.stores import Refund, Transaction
from connserver.parts.purchases.unclaimed import Unclaimed, unclaimed_entry

REASON_WAIT_S: Final = 300.0
"""Only the report of refunds says which are chargebacks, so a refund in a receipt waits this long for it."""


@dataclass(frozen=True)
class Status:
    """What an owner tells a record. `reversed_at` versions `refunded`, and `moves` versions `is_moved`."""

    refunded: int
    refund_reason: str
    reversed_at: float = 0.0
    is_restored: bool = False
    is_moved: bool = False
    moves: int = 0


def _status(owner: PurchaseOwner, record: Ref[Object]) -> dict[str, Any]:
    is_restored, is_moved = (
        record != owner.record,
        owner.is_moving or record != (owner.holder or owner.record),
    )
    return asdict(
        Status(owner.refunded, owner.refund_reason, owner.reversed_at, is_restored, is_moved, owner.moves)
    )


class Owners(part.Part):
    """The handlers of `PurchaseOwner`. `on_status` is the method of a record that receives a `Status`."""

    _Owner = PurchaseOwner

    def __init__(self, plugin: Plugin, name: str, catalog: Catalog, on_status: Callable[..., Any]) -> None:
        self._catalog, self._on_status = catalog, on_status
        self.unclaimed = Unclaimed(plugin, name)
        self.feeds = RefundFeeds(plugin, name, catalog, self.report)
        super().__init__(plugin, name)

    def owner_of(self, ctx: Context, store: str, transaction: str) -> Ref[PurchaseOwner]:
        """Return the owner of a purchase."""
        return ctx.objects.named(self._Owner, owner_name(store, transaction))

    def report(self, ctx: Context, store: str, news: Refund | Transaction, receipt: str = "") -> None:
        """Pass on what a store has said about a purchase."""
        owner = self.owner_of(ctx, store, news.id)
        if isinstance(news, Refund):
            units = LARGEST_INTEGER if news.quantity is None else news.quantity
            ctx.call(
                owner, self._on_refund, units=units, reason=news.reason, store=store, refund=asdict(news)
            )
        else:
            ctx.call(owner, self._on_sale, store=store, sale=news, receipt=receipt)

    def _tell(self, ctx: Context, owner: PurchaseOwner, target: Ref[Object], **options: Any) -> Reply:
        status = _status(owner, target)
        return ctx.call(
            target,
            self._on_status,
            units=owner.refunded,
            reason=owner.refund_reason,
            status=status,
            **options,
        )

    # --- claims ---

    @part.internal("own", create=True)
    def claim(
        self,
        ctx: Context,
        me: PurchaseOwner,
        record: Ref[Object],
        may_restore: bool = False,
        product_id: str = "",
        quantity: int = 0,
    ) -> dict[str, Any] | Reply:
        """Give the goods to the first record, and an unlock to the latest. Answers with its `Status`."""
        if me.record is None:
            me.record, me.product_id, me.quantity = record, product_id, quantity
            self._unlist(ctx, me)
        holder = me.holder or me.record
        if not may_restore and record not in (me.record, holder):
            raise refusal("receipt_taken")
        if me.is_moving:
            raise Refused("wait", "this purchase is being restored; try again", retry_after_ms=1000)
        if record == holder or not may_restore:
            return _status(me, record)
        me.is_moving, me.moves = True, me.moves + 1
        return self._tell(ctx, me, holder, then=self._on_released, missing_ok=True, record=record)

    @part.internal("released")
    def _on_released(
        self, ctx: Context, me: PurchaseOwner, result: Result, record: Ref[Object]
    ) -> dict[str, Any] | Result:
        me.is_moving, me.moves = False, me.moves + 1
        if not result.ok:
            return result
        me.holder, me.is_orphaned = record, False
        self._unlist(ctx, me)
        return _status(me, record)

    @part.internal("give-up", create=True)
    def give_up(
        self,
        ctx: Context,
        me: PurchaseOwner,
        record: Ref[Object],
        store: str,
        sale: Transaction,
        is_owed: bool,
    ) -> None:
        """Free the goods that an erased player was still owed, or else an unlock."""
        if is_owed and me.record in (None, record):
            me.record, me.holder = None, None if me.holder == record else me.holder
            self._on_sale(ctx, me, store, sale, is_requested=True)
        elif record == (me.holder or me.record) and self._catalog.restores_unlocks:
            me.is_orphaned = True
            if sale.buyer:  # other stores have receipts to restore it with
                self._on_sale(ctx, me, store, sale, is_requested=True)

    # --- sales ---

    @part.internal("report-sale", create=True)
    def _on_sale(
        self,
        ctx: Context,
        me: PurchaseOwner,
        store: str,
        sale: Transaction,
        receipt: str = "",
        is_requested: bool = False,
    ) -> str | Reply:
        """List a paid sale that has no record, or say why not. `is_requested`: even if it was before."""
        if sale.refunded > max(me.refunded, me.expected_refund):
            me.expected_refund = sale.refunded
            ctx.timer("refund").set(
                self._on_refund, after_s=REASON_WAIT_S, units=sale.refunded, reason="refund"
            )
            self.feeds.watch(ctx, store, sale.is_sandbox, at_once=True)
        if obstacle := self._obstacle(me, sale, is_requested=is_requested):
            return obstacle
        if me.was_listed and not is_requested:
            return "listed"
        buyer = sale.account.lower()
        if sale.buyer and (is_requested or is_own_order(sale.id)):
            buyer = f"{store} {sale.buyer}"
        self._unlist(ctx, me)
        me.was_listed, me.quantity = True, sale.quantity
        me.listed_in = self.unclaimed.list_of(ctx, buyer or me.named)
        self.feeds.watch(ctx, store, is_sandbox=False)
        if not me.is_orphaned:
            problem = "no player has received a paid purchase; see `cs-cluster purchase list`"
            ctx.log.warning(problem, store=store, id=sale.id, product=sale.product)
        entry = unclaimed_entry(store, sale, "unlock" if me.is_orphaned else "waiting" if buyer else "listed")
        return ctx.call(
            me.listed_in,
            self.unclaimed.add,
            then=self._on_listed,
            key=me.named,
            entry=entry,
            receipt=receipt,
            token=sale.token,
        )

    def _obstacle(self, owner: PurchaseOwner, sale: Transaction, *, is_requested: bool) -> str:
        obstacles = {
            "refunded": max(owner.refunded, sale.refunded) >= sale.quantity,
            "already_redeemed": owner.record is not None and not (owner.is_orphaned and is_requested),
            sale.state: sale.state != "paid",
            "sandbox": sale.is_sandbox,
            "shared": sale.is_shared,
            "too_old": (sale.at or 0) < self._catalog.not_before,
        }
        return next((code for code, applies in obstacles.items() if applies), "")

    @part.internal("listed")
    def _on_listed(
        self, ctx: Context, me: PurchaseOwner, result: Result, entry: dict[str, Any]
    ) -> str | Result:
        if not result.ok:
            me.was_listed = False  # the next poll reports it again
            return result
        return str(entry["state"])

    @part.internal("find-holder")
    def _find_holder(self, ctx: Context, me: PurchaseOwner) -> dict[str, Any]:
        return {"record": me.holder or me.record}

    @part.internal("read-listed")
    def read_listed(self, ctx: Context, me: PurchaseOwner) -> dict[str, Any] | Reply:
        """Answer like `Unclaimed.read`, with only this purchase."""
        return ctx.call(me.listed_in, self.unclaimed.read, only=me.named) if me.listed_in else {"entries": []}

    def _unlist(self, ctx: Context, owner: PurchaseOwner) -> None:
        if owner.listed_in is not None:
            ctx.call(owner.listed_in, self.unclaimed.remove, missing_ok=True, key=owner.named)
            owner.listed_in = None

    # --- refunds ---

    @part.internal("forward-refund", create=True)
    def _on_refund(
        self,
        ctx: Context,
        me: PurchaseOwner,
        units: int,
        reason: str,
        store: str = "",
        refund: dict[str, Any] | None = None,
    ) -> None:
        at = (refund or {}).get("at") or 0.0
        is_current = not 0 < at <= me.reversed_at
        is_new = is_current and units > me.refunded
        if is_new:
            me.refunded, me.refund_reason, me.is_reversible = units, reason, True
            if units >= me.quantity:
                self._unlist(ctx, me)
        elif is_current and reason == "chargeback":
            me.refund_reason = reason
        if units:
            me.refunded_at = max(me.refunded_at, at)
        elif is_current and at > me.refunded_at:
            self._reverse(ctx, me, at)
        if me.record is not None and is_new:
            self._tell(ctx, me, me.record, then=self._on_forwarded, store=store, refund=refund)
        elif me.record is not None:
            self._tell(ctx, me, me.record, missing_ok=True)
        if me.holder is not None and me.holder != me.record:
            self._tell(ctx, me, me.holder, missing_ok=True)

    def _reverse(self, ctx: Context, owner: PurchaseOwner, at: float) -> None:
        if owner.is_reversible or not owner.refunded:
            owner.refunded, owner.expected_refund, owner.refund_reason, owner.reversed_at = 0, 0, "", at
            ctx.timer("refund").cancel()

    @part.internal("refund-forwarded")
    def _on_forwarded(
        self,
        ctx: Context,
        me: PurchaseOwner,
        result: Result,
        store: str = "",
        refund: dict[str, Any] | None = None,
    ) -> None:
        if result.error == "not_found" and refund:
            ctx.log.warning(
                "an erased player's purchase was refunded",
                store=store,
                id=refund["id"],
                reason=refund["reason"],
            )
            if refund["reason"] == "chargeback" and refund["buyer"] and me.quantity:
                units = min(me.refunded, me.quantity)
                sale = Transaction(id=refund["id"], product=me.product_id, quantity=units, at=ctx.now)
                me.listed_in = self.unclaimed.list_of(ctx, f"{store} {refund['buyer']}")
                entry = unclaimed_entry(store, sale, "chargeback")
                ctx.call(me.listed_in, self.unclaimed.add, key=me.named, entry=entry)
        elif not result.ok and me.record is not None:  # without a `then`, another failure is parked
            self._tell(ctx, me, me.record, missing_ok=True)
