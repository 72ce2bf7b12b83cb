"""The kinds that `Purchases` stores for its `stores`, and the facts that follow from their fields.

| Kind | There is one for each | Its main handlers |
|---|---|---|
| `PurchaseRecord` | purchase and player who has ordered or presented it | `fulfillment` |
| `PurchaseOwner` | purchase, in the whole cluster | `owners` |
| `RefundFeed` | store, and one for its sandbox | `refunds` |

A purchase can give two things. Its *goods* go to one player, through the game's `deliver`. A permanent
product is also an *unlock*, which moves to the last player who has presented the receipt. For example, Ann
buys a crown with 100 gems, reinstalls the game as the guest Bob, and restores her purchases:

* Ann's record is the owner's `record`. She keeps the gems, but her record `is_moved`.
* Bob's record is the owner's `holder`. It `is_restored`, so he has the crown and gets no gems.

The names of kinds and fields are stored, and must not change. A new field needs a default that is right for
existing objects, and an entry in `tests/compatibility/names/parts.txt`.
"""

from __future__ import annotations

from copy import deepcopy
from hashlib import sha256
from typing import Any, Final, Literal

from connserver import Object, Ref, sensitive
from connserver.parts import part
from connserver.parts.lost_timers import TimerOwner
from connserver.parts.purchases.stores import Transaction
from connserver.plugin.fixed_options import NEEDED_BY, RECEIPTS

State = Literal["pending", "paid", "delivered", "cancelled", "refunded"]
"""How far a record is. It normally goes through the first three in order.

* `pending`: the store has not confirmed the payment, or the owner has not yet granted the record's claim.
* `paid`: the claim is granted, and the delivery is due.
* `delivered`: the player has received it. A partial refund leaves it in this state.
* `cancelled`: it was not paid, or its claim was refused. A late payment makes it `pending` again.
* `refunded`: all units are refunded. If the store reverses a refund, the record becomes `paid` again.
"""
UNPAID: Final[tuple[State, ...]] = ("pending", "cancelled")
"""The states before a claim has succeeded."""
UNFINISHED: Final[tuple[State, ...]] = ("pending", "paid")
"""The states in which the server is working toward a delivery."""
BOUGHT: Final[tuple[State, ...]] = ("paid", "delivered")
"""The states in which the player has the product, or is about to get it."""


@part.kind("purchase", index=["player"], undo="skip")
class PurchaseRecord(Object):
    """One player's purchase, in that player's partition. It is erased with the player."""

    # --- what was bought; the product is copied from the catalog, which can change ---

    player: str
    """The login name."""
    store: str
    """The store's name, such as "apple"."""
    transaction: str
    """The store's ID of the purchase. It can be provisional until the purchase is paid."""
    order_number: str
    """The number on the buyer's invoice, or else `transaction`."""
    product: str
    """The key in the catalog. `Catalog.product_of` also finds a product that was renamed since."""
    product_id: str
    """The store's ID of the product."""
    permanent: bool
    """Whether it was sold as an unlock. `Catalog.is_unlock` also knows products that became one later."""
    goods: dict[str, Any]
    """What one unit contains."""
    quantity: int
    """The number of units that were bought, including refunded ones."""
    is_sandbox: bool
    """Whether it is a test purchase, which costs nothing."""
    at: float
    """When this record was created, in Unix seconds."""

    # --- payment, delivery and refunds ---

    state: State = "pending"
    receipt: str = sensitive("")
    """What a *check* presents to the store to ask about a pending purchase. It is cleared afterwards."""
    token: str = sensitive("")
    """What the store needs for the acknowledgement, if that is not `transaction`."""
    held: int = 0
    """The units that `deliver` has given, and `on_refund` has not taken back."""
    refunded: int = 0
    """The units for which the store has returned the money."""
    refund_reason: str = ""
    """Either "refund" or "chargeback", once there is one."""
    is_acknowledged: bool = False
    """Whether the store knows of the delivery."""
    problem: str = ""
    """Why the last step failed, for support staff. `Fulfillment.is_uncharged` also depends on it."""
    retry_s: float = 0.0
    """The last delay before a retry, which the next one doubles. It is 0 in a new record."""
    running_checks: int = 0
    """The checks that are at the store now. In an `OrderingStore`, each one may be charging the player."""
    is_confirmed: bool = False
    """Whether the store has said that it is paid. The record stays `pending` until its claim succeeds."""

    # --- orders in an `OrderingStore` ---

    has_failed: bool = False
    """Whether creating the order has failed. Such an order does not count toward `MAX_UNPAID_ORDERS`."""
    is_replaced: bool = False
    """Whether a newer order takes this one's place, unless a check finds that the player has approved it."""

    # --- unlocks ---

    is_shared: bool = False
    """Whether it is a family member's copy, which unlocks the product but has no goods."""
    buyer: str = ""
    """The player's ID in an `OrderingStore`. Orders have no receipt to restore, so unlocks follow this ID."""
    may_restore: bool = False
    """Whether a claim takes the unlock from its holder, because this player has the receipt or buyer's ID."""

    # --- copies of what the owner has decided; see `owners.Status` ---

    is_restored: bool = False
    """Whether the goods went to another record, or were delivered by the game's former shop."""
    is_moved: bool = False
    """Whether another record has taken the unlock."""
    moves: int = 0
    """The version of `is_moved`: the owner's `moves` in the newest status that has arrived."""
    reversed_at: float = 0.0
    """The version of `refunded`: the owner's `reversed_at` in the newest status that has arrived."""


def _reload_rules(owners: Any) -> dict[str, Any]:
    """Return the `fixed` options of the part `Owners`, which refuse reloads that would deliver twice."""
    return {
        # While owners exist, the shop cannot go back from `stores` to `verify`, which would ignore them.
        NEEDED_BY: [f"{owners.name}-claim", "stores"],
        # A renamed shop or store would not find these owners, nor would another shop with these products.
        RECEIPTS: owners._catalog.shop,
    }


@part.kind("owner", undo="skip", fixed=_reload_rules)
class PurchaseOwner(Object):
    """Decides between the records of one purchase. It is not a player, despite its stored name.

    Records and the store's reports reach it by `owner_name`. It outlives an erased player, so that the
    receipt cannot be redeemed again, and must therefore have no personal data.
    """

    # --- the goods ---

    record: Ref[Object] | None = None
    """The first record that has claimed the purchase, or None while its goods have no player."""
    product_id: str = ""
    """Copied from `record`, like `quantity`, to describe a chargeback after the player's erasure."""
    quantity: int = 0
    """The number of units that were bought. It is 0 until the purchase is claimed or listed."""

    # --- the unlock ---

    holder: Ref[Object] | None = None
    """The record that has last restored the unlock, or None if it never moved. See `current_holder`."""
    is_orphaned: bool = False
    """Whether the player who holds the unlock was erased, or has unlinked the buyer's identity."""
    is_moving: bool = False
    """Whether the holder is being told to release the unlock. Other claims must wait meanwhile."""
    moves: int = 0
    """Increases when a move begins and when it ends, so that records can ignore an outdated status."""

    # --- refunds ---

    refunded: int = 0
    """The refunded units. `LARGEST_INTEGER` stands for all, because a report need not give a number."""
    refund_reason: str = ""
    """Either "refund" or "chargeback", once there is one."""
    expected_refund: int = 0
    """The units that a receipt or sale shows as refunded. They wait for `owners.REASON_WAIT_S`."""
    refunded_at: float = 0.0
    """The store's time of the latest refund, if it gives one. An earlier reversal is ignored."""
    reversed_at: float = 0.0
    """The store's time of the latest reversal of a refund. An earlier refund is ignored."""
    is_reversible: bool = False
    """False for a refund from an earlier release, whose operators reversed refunds by hand."""

    # --- while no player has the purchase; see `unclaimed` ---

    was_listed: bool = False
    """Whether it was ever listed. Polls repeat sales, and must not list one that an operator has removed."""
    listed_in: Ref[Object] | None = None
    """The list to which it was added, and from which a claim or a full refund removes it."""


@part.kind("refund-feed", undo="skip")
class RefundFeed(TimerOwner):
    """How far a store's reports of refunds and sales have been polled. Times are in Unix seconds."""

    store: str = ""
    """The store's name. It is empty until polling has begun."""
    is_sandbox: bool = False
    """Whether this feed reads the reports about test purchases."""
    read_until: float = 0.0
    """The refunds up to this time have been read."""
    swept_at: float = 0.0
    """When a poll last read the refunds of a whole `refunds.SWEEP_S` again."""
    due: float = 0.0
    """When the next poll begins or, during a poll, when that was last known to be running."""
    failures: int = 0
    """The polls that have failed in a row."""
    sales_until: float = 0.0
    """The sales up to this time have been read. It is 0 in a feed from a release that read none."""
    is_quiet: bool = False
    """Whether the store has sold nothing yet. It may not be set up, so its failures are only logged."""


def has_goods(record: PurchaseRecord) -> bool:
    """Whether `deliver` runs for a record. Restored and shared unlocks only count as owned."""
    if record.held > 0:  # an earlier release may have delivered the goods of a shared purchase
        return True
    return not record.is_restored and not record.is_shared


def is_owned(record: PurchaseRecord) -> bool:
    """Whether a purchase is delivered, and no other player has restored it since."""
    return record.state == "delivered" and not record.is_moved


def units_to_deliver(record: PurchaseRecord) -> int:
    """Return the units that are neither refunded nor with the player."""
    return max(0, record.quantity - record.refunded - record.held)


def units_to_take_back(record: PurchaseRecord) -> int:
    """Return the refunded units that the player still has."""
    return max(0, record.held + record.refunded - record.quantity)


def current_holder(owner: PurchaseOwner) -> Ref[Object] | None:
    """Return the record that has an unlock: the last one to restore it, or else the first to claim it."""
    return owner.holder or owner.record


def sale_of(record: PurchaseRecord) -> Transaction:
    """Describe a record's purchase as a store would, as paid and without its refunds."""
    return Transaction(
        id=record.transaction,
        product=record.product_id,
        quantity=record.quantity,
        order_number=record.order_number,
        at=record.at,
        is_sandbox=record.is_sandbox,
        is_shared=record.is_shared,
        token=record.token,
        buyer=record.buyer,
    )


def describe(record: PurchaseRecord, quantity: int) -> dict[str, Any]:
    """Return some units of a purchase as the game's handlers and clients see them."""
    return {
        "store": record.store,
        "id": record.transaction,
        "product": record.product,
        "goods": deepcopy(record.goods) if has_goods(record) else {},
        "quantity": quantity,
        "is_sandbox": record.is_sandbox,
        "is_restored": record.is_restored,
        "is_shared": record.is_shared,
    }


def owner_name(store: str, transaction: str) -> str:
    """Return the name of a purchase's owner. If it changed, every receipt could be redeemed again."""
    return digest(f"{store} {transaction}")


def digest(text: str) -> str:
    """Return a hash of 32 hex digits. Stored names and account tokens depend on it, so it must not change."""
    return sha256(text.encode()).hexdigest()[:32]
