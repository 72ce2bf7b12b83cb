"""Takes a purchase's record through its states: payment, delivery, acknowledgement and refund.

Every step can run twice or late, so each one reads the record's state first. Steps return their errors,
because raising would roll back what they have recorded.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypedDict

from connserver import Context, Object, Plugin, Ref, Refused, Reply, Result
from connserver.limits import LARGEST_INTEGER
from connserver.parts import part
from connserver.parts.lost_timers import restart_lost_timers
from connserver.parts.purchases.kinds import (
    UNFINISHED,
    UNPAID,
    PurchaseOwner,
    PurchaseRecord,
    describe,
    digest,
)
from connserver.parts.purchases.refunds import RefundFeeds
from connserver.parts.purchases.store_jobs import StoreJobs
from connserver.parts.purchases.stores import Refund
from connserver.parts.schedules import DAY_S
from connserver.plugin.unfinished import finished
from connserver.protocol.ids import named_id

Handler = Callable[[Context, Any, dict[str, Any]], None]

FIRST_STEP_S: Final = 300.0
FIRST_RETRY_S: Final = 10.0
MAX_RETRY_S: Final = 3600.0
MAX_RUNNING_CHECKS: Final = 2
ORDER_EXPIRY_S: Final = 3600.0
UNPAID_S: Final = 30 * DAY_S
"""How long a payment can be pending, and how long a cancelled purchase is kept."""

REASONS: Final = {
    "already_redeemed": "you have already received this purchase",
    "receipt_taken": "another player has redeemed this purchase",
    "too_old": "this purchase was made in an earlier version of the shop",
    "pending": "this purchase is not paid yet; it will be delivered when it is",
    "cancelled": "this purchase was cancelled",
    "refunded": "this purchase was refunded",
}


class PlacedOrder(TypedDict):
    """The receipt to redeem once the player has approved an order."""

    receipt: str


class RedeemedPurchase(TypedDict):
    """A delivered purchase. With the game's own `verify`, it has the fields which that returned."""

    purchase: dict[str, Any]


def refusal(code: str) -> Refused:
    """Return the reason why a request delivers nothing."""
    return Refused(code, REASONS[code])


def _state_error(record: PurchaseRecord) -> Refused:
    return refusal("already_redeemed" if record.state == "delivered" else record.state)


def _is_final(result: Result) -> bool:
    return result.error == "refused" and result.retry_after_ms is None


def _excess(record: PurchaseRecord) -> int:
    """The refunded units that the player still has."""
    return max(0, record.held + record.refunded - record.quantity)


class Fulfillment(part.Part):
    """The state machine of `PurchaseRecord`. Only the game's handlers run on the player."""

    Record = PurchaseRecord
    _Owner = PurchaseOwner

    def __init__(
        self, plugin: Plugin, name: str, stores: Mapping[str, StoreJobs], deliver: Handler, on_refund: Handler
    ) -> None:
        self._stores, self._deliver_goods, self._on_refund = stores, deliver, on_refund
        self._feeds = RefundFeeds(plugin, name, stores, self._report_refund)
        super().__init__(plugin, name)
        restart_lost_timers(plugin, name, self._feeds.Feed, self._advance_all)

    def _advance_all(self, ctx: Context, feed: Object) -> None:
        ctx.each(self.Record, self.advance)

    def _owner(self, ctx: Context, store: str, transaction: str) -> Ref[PurchaseOwner]:
        return ctx.objects.named(self._Owner, digest(f"{store} {transaction}"))

    # --- choosing the next step ---

    @part.internal("advance")
    def advance(self, ctx: Context, me: PurchaseRecord) -> Reply | Result:
        """Start the next step, and answer with the delivery or the reason why there is none."""
        player = ctx.objects.user(me.player)
        if _excess(me):
            ctx.call(player, self._take_back, then=self._on_handled, record=me.ref)
        elif me.state in UNFINISHED and me.store not in self._stores:
            self._retry_later(ctx, me, f"the plugin no longer has the store {me.store}")
            return Result.of(None, refusal("pending"))
        elif me.state == "paid":
            return ctx.call(player, self._deliver, then=self._on_handled, record=me.ref)
        elif me.state == "pending" and me.running_checks < MAX_RUNNING_CHECKS:
            me.running_checks += 1
            job = self._stores[me.store].check
            return ctx.background(job, then=self._on_checked, receipt=me.receipt, sandbox=me.is_sandbox)
        return Result.of(None, _state_error(me))

    def watch(self, ctx: Context, record: PurchaseRecord) -> None:
        """Advance a new record later, in case its first step fails, which only its client would learn."""
        ctx.timer("next", on=record).set(self._on_timer, after_s=FIRST_STEP_S)

    def _retry_later(self, ctx: Context, record: PurchaseRecord, problem: str = "") -> None:
        record.problem = problem[:500]
        record.retry_s = min(2 * record.retry_s or FIRST_RETRY_S, MAX_RETRY_S)
        ctx.timer("next").set(self._on_timer, after_s=record.retry_s)

    @part.internal("retry")
    def _on_timer(self, ctx: Context, me: PurchaseRecord) -> None:
        if me.state == "cancelled":
            ctx.objects.delete(me)
        else:
            self.advance(ctx, me)

    def _cancel(self, ctx: Context, record: PurchaseRecord, problem: str) -> None:
        record.state, record.problem, record.receipt = "cancelled", problem[:500], ""
        ctx.timer("next").set(self._on_timer, after_s=UNPAID_S)

    # --- payment ---

    @part.internal("create-order")
    def create_order(self, ctx: Context, me: PurchaseRecord, buyer: str, language: str) -> Reply[PlacedOrder]:
        """Ask the store to show a new record's order, and answer with its receipt."""
        order = {
            "id": me.transaction,
            "product_id": me.product_id,
            "quantity": me.quantity,
            "buyer": buyer,
            "language": language,
            "is_sandbox": me.is_sandbox,
        }
        job = self._stores[me.store].create_order
        return ctx.background(job, then=self._on_ordered, product=me.product, order=order)

    @part.internal("ordered")
    def _on_ordered(self, ctx: Context, me: PurchaseRecord, result: Result) -> Result:
        if me.state == "pending":
            # After a timeout the order may exist, but only a check can charge for it.
            is_void = not (result.ok or me.running_checks or me.retry_s)
            (self._cancel if is_void else self._retry_later)(ctx, me, result.reason)
        return Result({"receipt": me.transaction}) if result.ok else result

    @part.internal("checked")
    def _on_checked(self, ctx: Context, me: PurchaseRecord, result: Result) -> Reply | Result:
        me.running_checks -= 1
        transaction: Any = result.value
        if result.ok:
            return self.update(ctx, me, transaction)
        if me.state == "pending":  # even a refusal can be a glitch, and the player may have paid
            is_over = _is_final(result) and self._has_expired(ctx, me)
            (self._cancel if is_over else self._retry_later)(ctx, me, result.reason)
        return result

    def _has_expired(self, ctx: Context, record: PurchaseRecord) -> bool:
        if record.running_checks:  # one of them may be charging the player
            return False
        store = self._stores.get(record.store)
        return ctx.now - record.at > (ORDER_EXPIRY_S if store and store.takes_orders else UNPAID_S)

    @part.internal("update")
    def update(self, ctx: Context, me: PurchaseRecord, transaction: dict[str, Any]) -> Reply | Result:
        """Continue with what the store has said, and answer like `advance`."""
        if me.state not in UNPAID:
            return self.advance(ctx, me)
        if transaction["state"] != "pending":  # a late reply must not bring back a provisional ID
            if me.order_number == me.transaction:
                me.order_number = transaction["id"]
            me.transaction, me.token = transaction["id"], transaction["token"]
        me.order_number = transaction["order_number"] or me.order_number
        self._note_refund(me, transaction["refunded"], "refund")
        if me.refunded == me.quantity:
            return Result.of(None, refusal("refunded"))
        if transaction["state"] == "cancelled":
            self._cancel(ctx, me, "the store has cancelled it")
        elif transaction["is_sandbox"] and not me.is_sandbox:
            self._cancel(ctx, me, "it has turned out to be a test purchase")
        elif transaction["state"] == "paid":
            claim = named_id(f"{self.name}-claim", digest(me.transaction))
            return ctx.call(claim, self._refuse_claimed, then=self._request_claim)
        elif self._has_expired(ctx, me):
            self._cancel(ctx, me, "it was not paid in time")
        elif me.state == "pending":
            self._retry_later(ctx, me)
        return Result.of(None, _state_error(me))

    @part.internal("refuse-claimed")
    def _refuse_claimed(self, ctx: Context, me: Object) -> None:
        """Runs only if the purchase was redeemed while the part had a `verify` function."""
        raise refusal("too_old")

    @part.internal("request-owner")
    def _request_claim(self, ctx: Context, me: PurchaseRecord, result: Result) -> Reply | Result:
        if result.error != "not_found":
            return self._on_claimed(ctx, me, result)
        owner = self._owner(ctx, me.store, me.transaction)
        return ctx.call(owner, self._claim, then=self._on_claimed, record=me.ref)

    @part.internal("own", create=True)
    def _claim(self, ctx: Context, me: PurchaseOwner, record: Ref[Object]) -> dict[str, Any]:
        if me.record not in (None, record):
            raise refusal("receipt_taken")
        me.record = record
        return {"refunded": me.refunded, "refund_reason": me.refund_reason}

    @part.internal("owned")
    def _on_claimed(self, ctx: Context, me: PurchaseRecord, result: Result) -> Reply | Result:
        if not result.ok:
            if me.state == "pending":
                (self._cancel if _is_final(result) else self._retry_later)(ctx, me, result.reason)
            return result
        if me.state in UNPAID:
            me.state, me.receipt, me.retry_s = "paid", "", 0.0
            self._feeds.watch(ctx, me.store, me.is_sandbox)
        self._note_refund(me, result["refunded"], result["refund_reason"])
        return self.advance(ctx, me)

    # --- delivery ---

    @part.internal("fulfill", payment=True)
    def _deliver(self, ctx: Context, me: Object, record: Ref[Object]) -> RedeemedPurchase:
        paid = ctx.objects.get(record, self.Record)
        if paid is None or paid.state != "paid":
            raise _state_error(paid) if paid else refusal("cancelled")
        paid.state, paid.held, paid.problem, paid.retry_s = (
            "delivered",
            paid.quantity - paid.refunded,
            "",
            0.0,
        )
        ctx.timer("next", on=paid).cancel()
        finished(self._deliver_goods(ctx, me, describe(paid, paid.held)))
        ctx.call(paid, self._acknowledge)
        ctx.tell(me, f"{self.name}.purchase", purchase=describe(paid, paid.held))
        return {"purchase": describe(paid, paid.held)}

    @part.internal("handled")
    def _on_handled(self, ctx: Context, me: PurchaseRecord, result: Result) -> Result:
        if not result.ok and (me.state == "paid" or _excess(me)):
            step = "deliver" if me.state == "paid" else "on_refund"
            ctx.log.warning(f"`{step}` has failed, will try again", purchase=me.ref, reason=result.reason)
            self._retry_later(ctx, me, result.reason)
        return result

    @part.internal("acknowledge")
    def _acknowledge(self, ctx: Context, me: PurchaseRecord) -> None:
        ctx.background(
            self._stores[me.store].acknowledge,
            then=self._on_acknowledged,
            transaction=me.token or me.transaction,
            product_id=me.product_id,
            permanent=me.permanent,
        )

    @part.internal("acknowledged")
    def _on_acknowledged(self, ctx: Context, me: PurchaseRecord, result: Result) -> None:
        me.is_acknowledged, me.problem = result.ok, result.reason[:500] or me.problem

    # --- refunds ---

    def _report_refund(self, ctx: Context, store: str, refund: Refund) -> None:
        units = LARGEST_INTEGER if refund.quantity is None else refund.quantity
        ctx.call(self._owner(ctx, store, refund.id), self._forward_refund, units=units, reason=refund.reason)

    @part.internal("forward-refund", create=True)
    def _forward_refund(self, ctx: Context, me: PurchaseOwner, units: int, reason: str) -> None:
        if units > me.refunded:
            me.refunded, me.refund_reason = units, reason
        if me.record is not None:
            ctx.call(me.record, self._refund, missing_ok=True, units=units, reason=reason)

    @part.internal("refund-forwarded")
    def _on_forwarded(self, ctx: Context, me: PurchaseOwner, result: Result) -> None:
        """The `then` of calls that an earlier release has stored."""

    @part.internal("refund")
    def _refund(self, ctx: Context, me: PurchaseRecord, units: int, reason: str) -> None:
        self._note_refund(me, units, reason)
        if _excess(me):
            self.advance(ctx, me)

    def _note_refund(self, record: PurchaseRecord, units: int, reason: str) -> None:
        if min(units, record.quantity) > record.refunded:
            record.refunded, record.refund_reason = min(units, record.quantity), reason
            if record.refunded == record.quantity:
                record.state, record.receipt, record.problem = "refunded", "", ""

    @part.internal("take-back", payment="refund")
    def _take_back(self, ctx: Context, me: Object, record: Ref[Object]) -> None:
        refunded = ctx.objects.get(record, self.Record)
        if refunded is not None and (units := _excess(refunded)):
            refunded.held, refunded.problem = refunded.held - units, ""
            purchase = {**describe(refunded, units), "reason": refunded.refund_reason}
            ctx.tell(me, f"{self.name}.refund", purchase=purchase)
            finished(self._on_refund(ctx, me, purchase))
