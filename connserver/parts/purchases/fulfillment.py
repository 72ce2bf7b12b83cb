"""The record's half of a purchase's state machine: payment, delivery, acknowledgement and refund.

Every step can run twice or late, so each one reads the record's state first. Steps return their errors,
because raising would roll back what they have recorded.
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
    if record.state == "delivered" and record.is_moved:
        return refusal("receipt_taken")
    return refusal("already_redeemed" if record.state == "delivered" else record.state)


def _is_final(result: Result) -> bool:
    return result.error == "refused" and result.retry_after_ms is None


def _excess(record: PurchaseRecord) -> int:
    """The refunded units that the player still has."""
    return max(0, record.held + record.refunded - record.quantity)


def _unlocks(record: PurchaseRecord) -> bool:
    return record.state == "delivered" and not record.is_moved


def _note_refund(record: PurchaseRecord, units: int, reason: str) -> None:
    if min(units, record.quantity) > record.refunded:
        record.refunded, record.refund_reason = min(units, record.quantity), reason
        if record.refunded == record.quantity:
            record.state, record.receipt, record.problem = "refunded", "", ""
    elif reason == "chargeback":
        record.refund_reason = reason


def _apply(record: PurchaseRecord, status: Status) -> None:
    """Adopt what is new in an owner's status."""
    record.is_restored |= status.is_restored
    if status.moves > record.moves:
        record.moves, record.is_moved = status.moves, status.is_moved
    if status.reversed_at > record.reversed_at:
        if record.refunded and record.state not in UNPAID:
            record.state = "paid"
        record.reversed_at, record.refunded, record.refund_reason = status.reversed_at, 0, ""
    if status.reversed_at == record.reversed_at:
        _note_refund(record, status.refunded, status.refund_reason)


class Fulfillment(part.Part):
    """The handlers of `PurchaseRecord`. Only the game's handlers run on the player."""

    Record = PurchaseRecord
    restores: Restores
    """Set by the checkout, because it depends on this class."""

    def __init__(self, plugin: Plugin, name: str, catalog: Catalog, handlers: Handlers) -> None:
        self._catalog, self._stores, self._handlers = catalog, catalog.stores, handlers
        super().__init__(plugin, name)
        self.owners = Owners(plugin, name, catalog, self._on_status)
        restart_lost_timers(plugin, name, self.owners.feeds.Feed, self._advance_all)

    def _advance_all(self, ctx: Context, feed: Object) -> None:
        ctx.each(self.Record, self.advance)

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
        if _excess(me):
            ctx.call(player, self._take_back, then=self._on_handled, record=me.ref)
        elif me.state in UNFINISHED and me.store not in self._stores:
            self._retry_later(ctx, me, f"the plugin no longer has the store {me.store}")
            return Result.of(None, refusal("pending"))
        elif me.state == "paid" and has_goods(me) and me.held + me.refunded < me.quantity:
            return ctx.call(player, self._deliver, then=self._on_handled, record=me.ref)
        elif me.state == "paid":
            self._finish(ctx, me)
            self._announce(ctx, me)
            return self._without_goods(me)
        elif me.state == "pending" and me.is_confirmed:
            return self._claim(ctx, me)
        elif me.state == "pending" and me.running_checks < MAX_RUNNING_CHECKS:
            me.running_checks += 1
            job = self._stores[me.store].check
            return ctx.background(job, then=self._on_checked, receipt=me.receipt, sandbox=me.is_sandbox)
        return Result.of(None, _state_error(me))

    def watch(self, ctx: Context, record: PurchaseRecord, after_s: float = FIRST_STEP_S) -> None:
        """Advance a new record later, in case its first step fails, which only its client would learn."""
        ctx.timer("next", on=record).set(self._on_timer, after_s=after_s)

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
        ctx.timer("next", on=record).set(self._on_timer, after_s=UNPAID_S)

    def is_uncharged(self, record: PurchaseRecord) -> bool:
        """Whether a record is an open order for which no check, running or failed, can have charged."""
        may_be_paid = record.is_confirmed or record.running_checks or record.problem
        return record.state == "pending" and self._catalog.takes_orders(record.store) and not may_be_paid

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
            me.has_failed = not (result.ok or me.running_checks or me.retry_s)
            (self._cancel if me.has_failed else self._retry_later)(ctx, me, result.reason)
        return Result({"receipt": me.transaction}) if result.ok else result

    @part.internal("checked")
    def _on_checked(self, ctx: Context, me: PurchaseRecord, result: Result) -> Reply | Result:
        me.running_checks -= 1
        transaction: Any = result.value
        if result.ok:
            return self.update(ctx, me, transaction)
        if me.state == "pending":  # even a refusal can be a glitch, and the player may have paid
            me.is_replaced &= _is_final(result)  # this check may have charged
            is_over = _is_final(result) and self._has_expired(ctx, me)
            (self._cancel if is_over else self._retry_later)(ctx, me, result.reason)
        return result

    def _has_expired(self, ctx: Context, record: PurchaseRecord) -> bool:
        if record.running_checks:  # one of them may be charging the player
            return False
        limit_s = ORDER_EXPIRY_S if self._catalog.takes_orders(record.store) else UNPAID_S
        return not record.is_confirmed and (record.is_replaced or ctx.now - record.at > limit_s)

    @part.internal("update")
    def update(self, ctx: Context, me: PurchaseRecord, transaction: dict[str, Any]) -> Reply | Result:
        """Continue with what a receipt, a check or a report has said, and answer like `advance`."""
        sale = Transaction(**transaction)
        if sale.state == "cancelled" and me.state not in UNPAID and not self._catalog.takes_orders(me.store):
            sale = replace(sale, refunded=sale.quantity)
        if sale.refunded > me.refunded:
            self.owners.report(ctx, me.store, sale)
            if not me.held:  # the owner decides when to take goods back
                was_unlocked = _unlocks(me)
                _note_refund(me, sale.refunded, "refund")
                if was_unlocked:
                    self._announce(ctx, me)
            if sale.refunded >= me.quantity:
                self._identify(me, sale)
                return Result.of(None, refusal("refunded"))
        if me.state in UNPAID:
            return self._update_unpaid(ctx, me, sale)
        may_be_reversed = sale.refunded < me.refunded
        if sale.state == "paid" and (may_be_reversed or (me.is_moved and me.state != "refunded")):
            return self._claim(ctx, me)
        return self.advance(ctx, me)

    def _identify(self, record: PurchaseRecord, sale: Transaction) -> None:
        if sale.state != "pending":  # a late reply must not bring back a provisional ID
            if record.order_number == record.transaction:
                record.order_number = sale.id
            record.transaction, record.token, record.buyer = sale.id, sale.token, sale.buyer
        record.order_number = sale.order_number or record.order_number

    def _update_unpaid(self, ctx: Context, me: PurchaseRecord, sale: Transaction) -> Reply | Result:
        self._identify(me, sale)
        if sale.state == "cancelled":
            self._cancel(ctx, me, "the store has cancelled it")
        elif sale.is_sandbox and not me.is_sandbox:
            self._cancel(ctx, me, "it has turned out to be a test purchase")
        elif sale.state == "paid":
            me.state, me.is_confirmed = "pending", True
            return self._claim(ctx, me)
        elif self._has_expired(ctx, me):
            self._cancel(
                ctx, me, "a new order has replaced it" if me.is_replaced else "it was not paid in time"
            )
        elif me.state == "pending":
            self._retry_later(ctx, me)
        return Result.of(None, _state_error(me))

    # --- the claim ---

    def _claim(self, ctx: Context, record: PurchaseRecord) -> Reply:
        claim = named_id(f"{self.name}-claim", digest(record.transaction))
        return ctx.call(claim, self._refuse_claimed, then=self._request_claim)

    @part.internal("refuse-claimed")
    def _refuse_claimed(self, ctx: Context, me: Object) -> None:
        """Runs only if the purchase was redeemed while the part had a `verify` function."""
        raise refusal("too_old")

    @part.internal("request-owner")
    def _request_claim(self, ctx: Context, me: PurchaseRecord, result: Result) -> Reply | Result:
        if result.code == "too_old" and me.may_restore:
            me.is_restored = True
        elif result.error != "not_found":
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
            if me.state == "pending":
                (self._cancel if _is_final(result) else self._retry_later)(ctx, me, result.reason)
            return result
        if me.state in UNPAID:
            me.state, me.receipt, me.retry_s = "paid", "", 0.0
            self.owners.feeds.watch(ctx, me.store, me.is_sandbox)
        status: Any = result.value
        if self._adopt(ctx, me, Status(**status)) and _unlocks(me):  # it has come back
            return self._without_goods(me)
        return self.advance(ctx, me)

    @part.internal("refund")
    def _on_status(
        self, ctx: Context, me: PurchaseRecord, units: int, reason: str, status: Status | None = None
    ) -> None:
        """Follow a refund, a reversal or a move. An earlier release sends no `status`."""
        was_paid = me.state == "paid"
        self._adopt(ctx, me, status or Status(units, reason))
        if _excess(me) or (me.state == "paid" and not was_paid):
            self.advance(ctx, me)

    def _adopt(self, ctx: Context, record: PurchaseRecord, status: Status) -> bool:
        """Apply a status, and return whether the player has gained or lost an unlock by it."""
        was_unlocked = _unlocks(record)
        _apply(record, status)
        if has_changed := _unlocks(record) != was_unlocked:
            self._announce(ctx, record)
        return has_changed

    # --- delivery ---

    @part.internal("fulfill", payment=True)
    def _deliver(self, ctx: Context, me: Object, record: Ref[Object]) -> RedeemedPurchase:
        paid = ctx.objects.get(record, self.Record)
        if paid is None or paid.state != "paid":
            raise _state_error(paid) if paid else refusal("cancelled")
        units = paid.quantity - paid.refunded - paid.held  # after a reversal, some can still be held
        self._finish(ctx, paid)
        if units <= 0:
            return {"purchase": describe(paid, 0)}
        paid.held += units
        self.restores.record_delivery(ctx, paid)
        raise_returned_error(self._handlers.deliver(ctx, me, describe(paid, units)))
        ctx.tell(me, f"{self.name}.purchase", purchase=describe(paid, units))
        if self._catalog.is_unlock(paid):
            self._on_unlock(ctx, me, self._catalog.product_of(paid))
        return {"purchase": describe(paid, units)}

    def _finish(self, ctx: Context, record: PurchaseRecord) -> None:
        record.state, record.problem, record.retry_s = "delivered", "", 0.0
        ctx.timer("next", on=record).cancel()
        if not record.is_acknowledged:
            ctx.call(record, self._acknowledge)

    def _without_goods(self, record: PurchaseRecord) -> Result:
        if record.is_moved:  # another player has restored it meanwhile
            return Result.of(None, _state_error(record))
        purchase = describe(record, record.quantity) | {
            "goods": {},
            "is_restored": record.is_restored or record.moves > 0,
        }
        return Result({"purchase": purchase})

    def _announce(self, ctx: Context, record: PurchaseRecord) -> None:
        if self._catalog.is_unlock(record):
            product = self._catalog.product_of(record)
            ctx.call(ctx.objects.user(record.player), self._on_unlock, missing_ok=True, product=product)

    @part.internal("unlock", payment="refund")  # `on_payment` could repeat a bonus
    def _on_unlock(self, ctx: Context, me: Object, product: str) -> None:
        is_owned = product in self.owned(ctx, me)
        for order in self.records(ctx, me.named, product=product) if is_owned else ():
            self.cancel_uncharged(ctx, order, "the player has got this unlock elsewhere")
        ctx.tell(me, f"{self.name}.unlock", product=product, owned=is_owned)
        if self._handlers.on_unlock:
            raise_returned_error(self._handlers.on_unlock(ctx, me, product, is_owned))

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

    @part.internal("take-back", payment="refund")
    def _take_back(self, ctx: Context, me: Object, record: Ref[Object]) -> None:
        refunded = ctx.objects.get(record, self.Record)
        if refunded is not None and (units := _excess(refunded)):
            purchase = {**describe(refunded, units), "reason": refunded.refund_reason}
            refunded.held, refunded.problem = refunded.held - units, ""
            self.restores.record_refund(ctx, refunded)
            ctx.tell(me, f"{self.name}.refund", purchase=purchase)
            raise_returned_error(self._handlers.on_refund(ctx, me, purchase))
