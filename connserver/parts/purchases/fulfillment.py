"""The record's half of a purchase's state machine: payment, delivery, acknowledgement and refund.

Every step can run twice or late, so each one reads the record's state first. Steps return their errors,
because raising would roll back what they have recorded.

An unfinished purchase is continued after `FIRST_RETRY_S`, and then at doubling intervals up to `MAX_RETRY_S`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final, TypedDict

from connserver import Context, Object, Plugin, Ref, Refused, Reply, Result
from connserver.parts import part
from connserver.parts.lost_timers import restart_lost_timers
from connserver.parts.purchases.catalog import Catalog
from connserver.parts.purchases.kinds import (
    UNFINISHED,
    UNPAID,
    PurchaseRecord,
    describe,
    digest,
    has_goods,
    is_owned,
    units_to_deliver,
    units_to_take_back,
)
from connserver.parts.purchases.owners import Owners, Status
from connserver.parts.purchases.refusals import refusal
from connserver.parts.purchases.stores import Transaction
from connserver.parts.schedules import DAY_S
from connserver.plugin.verdicts import raise_returned_error
from connserver.protocol.ids import named_id

if TYPE_CHECKING:
    from connserver.parts.purchases.restores import Restores

Handler = Callable[[Context, Any, dict[str, Any]], object]

FIRST_STEP_S: Final = 300.0
FIRST_RETRY_S: Final = 10.0
MAX_RETRY_S: Final = 3600.0
MAX_RUNNING_CHECKS: Final = 2
MAX_PROBLEM_CHARS: Final = 500
ORDER_EXPIRY_S: Final = 3600.0
UNPAID_S: Final = 30 * DAY_S
"""How long a payment can be pending, and how long a cancelled purchase is kept."""


@dataclass(frozen=True)
class Handlers:
    """The game's handlers; see `Purchases`."""

    deliver: Handler
    on_refund: Handler
    on_unlock: Callable[[Context, Any, str, bool], None] | None


class PlacedOrder(TypedDict):
    """The receipt to redeem once the player has approved an order."""

    receipt: str


class RedeemedPurchase(TypedDict):
    """A delivered purchase. With the game's own `verify`, it has the fields which that returned."""

    purchase: dict[str, Any]


def _state_error(record: PurchaseRecord) -> Refused:
    """Return why a record in this state delivers nothing now."""
    if record.state != "delivered":
        return refusal(record.state)
    if record.is_moved:
        return refusal("receipt_taken")
    return refusal("already_redeemed")


def _is_final(result: Result) -> bool:
    """Whether a step was refused for good, as opposed to failing or asking for a retry."""
    return result.error == "refused" and result.retry_after_ms is None


def _note_refund(record: PurchaseRecord, units: int, reason: str) -> None:
    """Raise the total of refunded units to `units`."""
    units = min(units, record.quantity)
    if units <= record.refunded:
        if reason == "chargeback":  # a receipt may have shown this refund first, without its reason
            record.refund_reason = reason
        return
    record.refunded = units
    record.refund_reason = reason
    if record.refunded == record.quantity:
        record.state = "refunded"
        record.receipt = ""
        record.problem = ""


def _apply_status(record: PurchaseRecord, status: Status) -> None:
    """Adopt what is new in an owner's status."""
    if status.is_restored:
        record.is_restored = True
    if status.moves > record.moves:
        record.moves = status.moves
        record.is_moved = status.is_moved
    if status.reversed_at < record.reversed_at:
        return  # this status was overtaken by one that has reversed its refund
    if status.reversed_at > record.reversed_at:
        if record.refunded and record.state not in UNPAID:
            record.state = "paid"  # so that the units which were taken back are delivered again
        record.reversed_at = status.reversed_at
        record.refunded = 0
        record.refund_reason = ""
    _note_refund(record, status.refunded, status.refund_reason)


def _adopt_ids(record: PurchaseRecord, sale: Transaction) -> None:
    """Copy the IDs that a store may assign only with the payment."""
    if sale.state != "pending":  # a late reply must not bring back a provisional ID
        has_own_order_number = record.order_number != record.transaction
        if not has_own_order_number:
            record.order_number = sale.id
        record.transaction = sale.id
        record.token = sale.token
        record.buyer = sale.buyer
    if sale.order_number:
        record.order_number = sale.order_number


class Fulfillment(part.Part):
    """The handlers of `PurchaseRecord`. Only the game's handlers run on the player."""

    Record = PurchaseRecord
    restores: Restores
    """Set by the checkout, because it depends on this class."""

    def __init__(self, plugin: Plugin, name: str, catalog: Catalog, handlers: Handlers) -> None:
        self._catalog = catalog
        self._stores = catalog.stores
        self._handlers = handlers
        super().__init__(plugin, name)
        self.owners = Owners(plugin, name, catalog, self._on_status)
        restart_lost_timers(plugin, name, self.owners.feeds.Feed, self._advance_all)

    def _advance_all(self, ctx: Context, feed: Object) -> None:
        ctx.each(self.Record, self.advance, refusal_ok=True)

    def records(self, ctx: Context, player: str, **fields: Any) -> list[PurchaseRecord]:
        """Return a player's records with these values."""
        return ctx.objects.where(self.Record, **fields, player=player)

    def owned(self, ctx: Context, me: Object) -> set[str]:
        """Return the permanent products that a player has."""
        unlocks = filter(self._catalog.is_unlock, self.records(ctx, me.named, state="delivered"))
        return set(map(self._catalog.product_of, self._catalog.in_effect(ctx, me, unlocks)))

    def create(
        self, ctx: Context, me: Object, store: str, product: str, transaction: str, **fields: Any
    ) -> PurchaseRecord:
        """Create a pending record."""
        entry = self._catalog.products[product]
        record = ctx.objects.create(
            self.Record,
            player=me.named,
            store=store,
            transaction=transaction,
            order_number=transaction,
            product=product,
            product_id=str(entry.ids.get(store, product)),
            permanent=entry.permanent,
            goods=dict(entry.goods),
            at=ctx.now,
            **fields,
        )
        self.watch(ctx, record)
        return record

    # --- choosing the next step ---

    @part.internal("advance")
    def advance(self, ctx: Context, me: PurchaseRecord) -> Reply | Result:
        """Start the next step, and answer with the delivery or the reason why there is none."""
        player = ctx.objects.user(me.player)
        if units_to_take_back(me):
            if me.state == "paid":
                # A refund was reversed, and a larger one has arrived before those units were delivered again.
                self._mark_delivered(ctx, me)
                self._announce_unlock(ctx, me)
            ctx.call(player, self._take_back, then=self._on_handled, record=me.ref)
            return Result.of(None, _state_error(me))
        if me.state not in UNFINISHED:
            return Result.of(None, _state_error(me))
        if me.store not in self._stores:
            self._retry_later(ctx, me, f"the plugin no longer has the store {me.store}")
            return Result.of(None, refusal("pending"))
        if me.state == "pending":
            return self._advance_pending(ctx, me)
        if has_goods(me) and units_to_deliver(me):
            return ctx.call(player, self._deliver, then=self._on_handled, record=me.ref)
        # It is a restored or shared unlock, or its refund was reversed before the goods were taken back.
        self._mark_delivered(ctx, me)
        self._announce_unlock(ctx, me)
        return self._reply_without_goods(me)

    def _advance_pending(self, ctx: Context, record: PurchaseRecord) -> Reply | Result:
        """Claim a purchase that is known to be paid, or else check it at its store."""
        if record.is_confirmed:
            return self._claim(ctx, record)
        if record.running_checks >= MAX_RUNNING_CHECKS:
            return Result.of(None, refusal("pending"))
        record.running_checks += 1
        job = self._stores[record.store].check
        return ctx.background(job, then=self._on_checked, receipt=record.receipt, sandbox=record.is_sandbox)

    def watch(self, ctx: Context, record: PurchaseRecord, after_s: float = FIRST_STEP_S) -> None:
        """Advance a new record later, in case its first step fails, which only its client would learn."""
        ctx.timer("next", on=record).set(self._on_timer, after_s=after_s)

    def _retry_later(self, ctx: Context, record: PurchaseRecord, problem: str = "") -> None:
        record.problem = problem[:MAX_PROBLEM_CHARS]
        if record.retry_s:
            record.retry_s = min(2 * record.retry_s, MAX_RETRY_S)
        else:
            record.retry_s = FIRST_RETRY_S
        ctx.timer("next").set(self._on_timer, after_s=record.retry_s)

    @part.internal("retry")
    def _on_timer(self, ctx: Context, me: PurchaseRecord) -> None:
        if me.state == "cancelled":
            ctx.objects.delete(me)
        else:
            self.advance(ctx, me)

    def _cancel(self, ctx: Context, record: PurchaseRecord, problem: str) -> None:
        record.state = "cancelled"
        record.problem = problem[:MAX_PROBLEM_CHARS]
        record.receipt = ""
        ctx.timer("next", on=record).set(self._on_timer, after_s=UNPAID_S)

    def is_uncharged(self, record: PurchaseRecord) -> bool:
        """Whether a record is an open order for which no check, running or failed, can have charged."""
        if record.state != "pending" or not self._catalog.takes_orders(record.store):
            return False
        has_failed_check = bool(record.problem)
        may_be_paid = record.is_confirmed or record.running_checks or has_failed_check
        return not may_be_paid

    def cancel_uncharged(self, ctx: Context, record: PurchaseRecord, problem: str) -> None:
        """Cancel a record if it `is_uncharged`."""
        if self.is_uncharged(record):
            self._cancel(ctx, record, problem)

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
            may_be_checked = bool(me.running_checks or me.retry_s)
            me.has_failed = not result.ok and not may_be_checked
            if me.has_failed:
                self._cancel(ctx, me, result.reason)
            else:
                self._retry_later(ctx, me, result.reason)  # also after a success, to await the approval
        if not result.ok:
            return result
        return Result({"receipt": me.transaction})

    @part.internal("checked")
    def _on_checked(self, ctx: Context, me: PurchaseRecord, result: Result) -> Reply | Result:
        me.running_checks -= 1
        transaction: Any = result.value
        if result.ok:
            return self.update(ctx, me, transaction)
        if me.state != "pending":
            return result
        if not _is_final(result):
            me.is_replaced = False  # this check may have charged, so no newer order may take its place
            self._retry_later(ctx, me, result.reason)
        elif self._has_expired(ctx, me):
            self._cancel(ctx, me, result.reason)
        else:  # even a refusal can be a glitch, and the player may have paid
            self._retry_later(ctx, me, result.reason)
        return result

    def _has_expired(self, ctx: Context, record: PurchaseRecord) -> bool:
        """Whether to stop waiting for the payment."""
        if record.running_checks:  # one of them may be charging the player
            return False
        if record.is_confirmed:
            return False
        if record.is_replaced:
            return True
        limit_s = ORDER_EXPIRY_S if self._catalog.takes_orders(record.store) else UNPAID_S
        return ctx.now - record.at > limit_s

    @part.internal("update")
    def update(self, ctx: Context, me: PurchaseRecord, transaction: dict[str, Any]) -> Reply | Result:
        """Continue with what a receipt, a check or a report has said, and answer like `advance`."""
        sale = Transaction(**transaction)
        is_cancelled_after_payment = sale.state == "cancelled" and me.state not in UNPAID
        if is_cancelled_after_payment and not self._catalog.takes_orders(me.store):
            sale = replace(sale, refunded=sale.quantity)  # Google Play shows a full refund this way
        if sale.refunded > me.refunded:
            self._report_refund(ctx, me, sale)
            if sale.refunded >= me.quantity:
                _adopt_ids(me, sale)
                return Result.of(None, refusal("refunded"))
        if me.state in UNPAID:
            return self._update_unpaid(ctx, me, sale)
        if sale.state == "paid":
            may_be_reversed = sale.refunded < me.refunded
            wants_unlock_back = me.is_moved and me.state != "refunded"
            if may_be_reversed or wants_unlock_back:  # the owner decides both, and a claim asks it
                return self._claim(ctx, me)
        return self.advance(ctx, me)

    def _report_refund(self, ctx: Context, record: PurchaseRecord, sale: Transaction) -> None:
        """Tell the owner of a refund that a sale shows, and keep those units from being delivered."""
        self.owners.report(ctx, record.store, sale)
        if record.held:
            return  # the owner waits for the refund's reason before it has the goods taken back
        was_owned = is_owned(record)
        _note_refund(record, sale.refunded, "refund")
        if was_owned:
            self._announce_unlock(ctx, record)

    def _update_unpaid(self, ctx: Context, me: PurchaseRecord, sale: Transaction) -> Reply | Result:
        _adopt_ids(me, sale)
        if sale.state == "cancelled":
            self._cancel(ctx, me, "the store has cancelled it")
        elif sale.is_sandbox and not me.is_sandbox:
            self._cancel(ctx, me, "it has turned out to be a test purchase")
        elif sale.state == "paid":
            me.state = "pending"  # it may have been cancelled before the payment arrived
            me.is_confirmed = True
            return self._claim(ctx, me)
        elif self._has_expired(ctx, me):
            problem = "a new order has replaced it" if me.is_replaced else "it was not paid in time"
            self._cancel(ctx, me, problem)
        elif me.state == "pending":
            self._retry_later(ctx, me)
        return Result.of(None, _state_error(me))

    # --- the claim ---

    def _claim(self, ctx: Context, record: PurchaseRecord) -> Reply:
        """Ask the owner for a purchase, after looking for a `Purchases.Claim` from the shop's `verify`."""
        former_claim = named_id(f"{self.name}-claim", digest(record.transaction))
        return ctx.call(former_claim, self._refuse_claimed, then=self._request_claim)

    @part.internal("refuse-claimed")
    def _refuse_claimed(self, ctx: Context, me: Object) -> None:
        """Runs only if the purchase was redeemed while the part had a `verify` function."""
        raise refusal("too_old")

    @part.internal("request-owner")
    def _request_claim(self, ctx: Context, me: PurchaseRecord, result: Result) -> Reply | Result:
        if result.code == "too_old" and me.may_restore:
            me.is_restored = True  # `verify` has delivered its goods, so only the unlock is left
        elif result.error != "not_found":  # normally there is no former claim
            return self._on_claimed(ctx, me, result)
        return ctx.call(
            self.owners.owner_of(ctx, me.store, me.transaction),
            self.owners.claim,
            then=self._on_claimed,
            record=me.ref,
            may_restore=me.may_restore,
            product_id=me.product_id,
            quantity=me.quantity,
        )

    @part.internal("owned")
    def _on_claimed(self, ctx: Context, me: PurchaseRecord, result: Result) -> Reply | Result:
        if not result.ok:
            if me.state != "pending":
                return result
            if _is_final(result):
                self._cancel(ctx, me, result.reason)
            else:
                self._retry_later(ctx, me, result.reason)
            return result
        if me.state in UNPAID:
            me.state = "paid"
            me.receipt = ""
            me.retry_s = 0.0
            self.owners.feeds.watch(ctx, me.store, me.is_sandbox)
        status: Any = result.value
        was_owned = is_owned(me)
        self._adopt_status(ctx, me, Status(**status))
        if is_owned(me) and not was_owned:  # the unlock has come back from another player
            return self._reply_without_goods(me)
        return self.advance(ctx, me)

    @part.internal("refund")
    def _on_status(
        self, ctx: Context, me: PurchaseRecord, units: int, reason: str, status: Status | None = None
    ) -> None:
        """Follow a refund, a reversal or a move. A stored call can lack `status`."""
        was_paid = me.state == "paid"
        self._adopt_status(ctx, me, status or Status(units, reason))
        is_refund_reversed = me.state == "paid" and not was_paid
        if units_to_take_back(me) or is_refund_reversed:
            self.advance(ctx, me)

    def _adopt_status(self, ctx: Context, record: PurchaseRecord, status: Status) -> None:
        """Apply a status, and tell the player if they have gained or lost an unlock by it."""
        was_owned = is_owned(record)
        _apply_status(record, status)
        if is_owned(record) != was_owned:
            self._announce_unlock(ctx, record)

    # --- delivery ---

    @part.internal("fulfill", payment=True)
    def _deliver(self, ctx: Context, me: Object, record: Ref[Object]) -> RedeemedPurchase:
        paid = ctx.objects.get(record, self.Record)
        if paid is None:
            raise refusal("cancelled")
        if paid.state != "paid":  # another delivery or a refund has come first
            raise _state_error(paid)
        units = units_to_deliver(paid)
        self._mark_delivered(ctx, paid)
        if not units:  # after a reversal, the player can still have all that are paid for
            return {"purchase": describe(paid, 0)}
        paid.held += units
        self.restores.record_delivery(ctx, paid)
        raise_returned_error(self._handlers.deliver(ctx, me, describe(paid, units)))
        ctx.tell(me, f"{self.name}.purchase", purchase=describe(paid, units))
        if self._catalog.is_unlock(paid):
            self._on_unlock(ctx, me, self._catalog.product_of(paid))
        return {"purchase": describe(paid, units)}

    def _mark_delivered(self, ctx: Context, record: PurchaseRecord) -> None:
        record.state = "delivered"
        record.problem = ""
        record.retry_s = 0.0
        ctx.timer("next", on=record).cancel()
        if not record.is_acknowledged:
            ctx.call(record, self._acknowledge)

    def _reply_without_goods(self, record: PurchaseRecord) -> Result:
        if record.is_moved:  # another player has restored it meanwhile
            return Result.of(None, _state_error(record))
        purchase = describe(record, record.quantity)
        purchase["goods"] = {}
        purchase["is_restored"] = record.is_restored or record.moves > 0
        return Result({"purchase": purchase})

    def _announce_unlock(self, ctx: Context, record: PurchaseRecord) -> None:
        if self._catalog.is_unlock(record):
            product = self._catalog.product_of(record)
            ctx.call(ctx.objects.user(record.player), self._on_unlock, missing_ok=True, product=product)
            if is_owned(record):
                self.restores.record_unlock(ctx, record)

    @part.internal("unlock", payment="refund")  # `on_payment` could repeat a bonus
    def _on_unlock(self, ctx: Context, me: Object, product: str) -> None:
        has_unlock = product in self.owned(ctx, me)
        if has_unlock:
            for order in self.records(ctx, me.named, product=product):
                self.cancel_uncharged(ctx, order, "the player has got this unlock elsewhere")
        ctx.tell(me, f"{self.name}.unlock", product=product, owned=has_unlock)
        if self._handlers.on_unlock:
            raise_returned_error(self._handlers.on_unlock(ctx, me, product, has_unlock))

    @part.internal("handled")
    def _on_handled(self, ctx: Context, me: PurchaseRecord, result: Result) -> Result:
        is_still_due = me.state == "paid" or units_to_take_back(me) > 0
        if not result.ok and is_still_due:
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
        me.is_acknowledged = result.ok
        if result.reason:
            me.problem = result.reason[:MAX_PROBLEM_CHARS]

    @part.internal("take-back", payment="refund")
    def _take_back(self, ctx: Context, me: Object, record: Ref[Object]) -> None:
        refunded = ctx.objects.get(record, self.Record)
        if refunded is None:
            return
        units = units_to_take_back(refunded)
        if not units:  # another call has taken them, or the refund was reversed
            return
        purchase = {**describe(refunded, units), "reason": refunded.refund_reason}
        refunded.held -= units
        refunded.problem = ""
        self.restores.record_refund(ctx, refunded)
        ctx.tell(me, f"{self.name}.refund", purchase=purchase)
        raise_returned_error(self._handlers.on_refund(ctx, me, purchase))
