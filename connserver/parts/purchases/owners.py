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
from connserver.parts.purchases.kinds import PurchaseOwner, current_holder, owner_name
from connserver.parts.purchases.refunds import RefundFeeds
from connserver.parts.purchases.refusals import refusal
from connserver.parts.purchases.stores import Refund, Transaction
from connserver.parts.purchases.unclaimed import EntryState, Unclaimed, unclaimed_entry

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
    status = Status(
        refunded=owner.refunded,
        refund_reason=owner.refund_reason,
        reversed_at=owner.reversed_at,
        is_restored=record != owner.record,
        is_moved=owner.is_moving or record != current_holder(owner),
        moves=owner.moves,
    )
    return asdict(status)


class Owners(part.Part):
    """The handlers of `PurchaseOwner`. `on_status` is the method of a record that receives a `Status`."""

    _Owner = PurchaseOwner

    def __init__(self, plugin: Plugin, name: str, catalog: Catalog, on_status: Callable[..., Any]) -> None:
        self._catalog = catalog
        self._on_status = on_status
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

    def _send_status(self, ctx: Context, owner: PurchaseOwner, target: Ref[Object], **options: Any) -> Reply:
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
            me.record = record
            me.product_id = product_id
            me.quantity = quantity
            self._unlist(ctx, me)
        holder = current_holder(me)
        assert holder is not None
        if not may_restore and record not in (me.record, holder):
            raise refusal("receipt_taken")
        if me.is_moving:
            raise Refused("wait", "this purchase is being restored; try again", retry_after_ms=1000)
        if record == holder or not may_restore:
            return _status(me, record)
        # The holder loses the unlock first, so that two players never have it at once.
        me.is_moving = True
        me.moves += 1
        return self._send_status(ctx, me, holder, then=self._on_released, missing_ok=True, record=record)

    @part.internal("released")
    def _on_released(
        self, ctx: Context, me: PurchaseOwner, result: Result, record: Ref[Object]
    ) -> dict[str, Any] | Result:
        me.is_moving = False
        me.moves += 1
        if not result.ok:
            return result
        me.holder = record
        me.is_orphaned = False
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
            me.record = None
            if me.holder == record:
                me.holder = None
            self._on_sale(ctx, me, store, sale, is_requested=True)
        elif record == current_holder(me) and self._catalog.restores_unlocks:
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
        """List a paid sale that has no record, and answer with its `EntryState` or an `_obstacle`.

        `is_requested`: an operator or `give_up` asks for this, so the sale is listed even if it was before.
        """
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
        if sale.buyer:
            # A store also reports the orders of the game's other clusters, which have delivered them.
            is_owed_here = is_requested or is_own_order(sale.id)
            if is_owed_here:
                buyer = f"{store} {sale.buyer}"
        self._unlist(ctx, me)
        me.was_listed = True
        me.quantity = sale.quantity
        me.listed_in = self.unclaimed.list_of(ctx, buyer or me.named)
        self.feeds.watch(ctx, store, is_sandbox=False)
        state: EntryState
        if me.is_orphaned:
            state = "unlock"
        else:
            state = "waiting" if buyer else "listed"
            problem = "no player has received a paid purchase; see `cs-cluster purchase list`"
            ctx.log.warning(problem, store=store, id=sale.id, product=sale.product)
        return ctx.call(
            me.listed_in,
            self.unclaimed.add,
            then=self._on_listed,
            key=me.named,
            entry=unclaimed_entry(store, sale, state),
            receipt=receipt,
            token=sale.token,
        )

    def _obstacle(self, owner: PurchaseOwner, sale: Transaction, *, is_requested: bool) -> str:
        """Return the code of the reason why a sale is owed to nobody, or "" if it can be listed."""
        if max(owner.refunded, sale.refunded) >= sale.quantity:
            return "refunded"
        is_offered_again = owner.is_orphaned and is_requested
        if owner.record is not None and not is_offered_again:
            return "already_redeemed"
        if sale.state != "paid":
            return sale.state
        if sale.is_sandbox:
            return "sandbox"
        if sale.is_shared:
            return "shared"
        if (sale.at or 0) < self._catalog.not_before:
            return "too_old"
        return ""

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
        """Tell `cs-cluster purchase` which record has this purchase."""
        return {"record": current_holder(me)}

    @part.internal("read-listed")
    def read_listed(self, ctx: Context, me: PurchaseOwner) -> dict[str, Any] | Reply:
        """Answer like `Unclaimed.read`, with only this purchase."""
        if me.listed_in is None:
            return {"entries": []}
        return ctx.call(me.listed_in, self.unclaimed.read, only=me.named)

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
        """Note that `units` are refunded in total, or with 0 that a refund is reversed, and tell the records.

        Reports repeat, and arrive in any order. `refund` is the `Refund`, unless only a sale has shown it.
        """
        at = 0.0  # only stores that can reverse refunds give a time
        if refund and refund.get("at"):
            at = refund["at"]
        is_outdated = 0 < at <= me.reversed_at
        is_new = not is_outdated and units > me.refunded
        if is_new:
            me.refunded = units
            me.refund_reason = reason
            me.is_reversible = True
            if units >= me.quantity:
                self._unlist(ctx, me)
        elif not is_outdated and reason == "chargeback":  # a sale may have shown it first, without its reason
            me.refund_reason = reason

        if units:
            me.refunded_at = max(me.refunded_at, at)
        elif not is_outdated and at > me.refunded_at:
            self._reverse(ctx, me, at)

        if me.record is not None:
            if is_new:  # the `then` notices an erased player, which must happen only once for a refund
                self._send_status(ctx, me, me.record, then=self._on_forwarded, store=store, refund=refund)
            else:
                self._send_status(ctx, me, me.record, missing_ok=True)
        if me.holder is not None and me.holder != me.record:
            self._send_status(ctx, me, me.holder, missing_ok=True)

    def _reverse(self, ctx: Context, owner: PurchaseOwner, at: float) -> None:
        if owner.refunded and not owner.is_reversible:
            return  # an operator may have returned the goods by hand
        owner.refunded = 0
        owner.expected_refund = 0
        owner.refund_reason = ""
        owner.reversed_at = at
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
            if refund["reason"] == "chargeback":
                self._list_chargeback(ctx, me, store, refund)
        elif not result.ok and me.record is not None:  # without a `then`, another failure is parked
            self._send_status(ctx, me, me.record, missing_ok=True)

    def _list_chargeback(
        self, ctx: Context, owner: PurchaseOwner, store: str, refund: dict[str, Any]
    ) -> None:
        """Keep an erased player's chargeback for the next player with the buyer's identity."""
        if not refund["buyer"]:  # only an `OrderingStore` names the buyer
            return
        if not owner.quantity:  # a stored owner can lack what was bought
            return
        units = min(owner.refunded, owner.quantity)
        sale = Transaction(id=refund["id"], product=owner.product_id, quantity=units, at=ctx.now)
        owner.listed_in = self.unclaimed.list_of(ctx, f"{store} {refund['buyer']}")
        entry = unclaimed_entry(store, sale, "chargeback")
        ctx.call(owner.listed_in, self.unclaimed.add, key=owner.named, entry=entry)
