"""The kinds that `Purchases` stores for its `stores`. The names of kinds and fields must not change."""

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
UNPAID: Final[tuple[State, ...]] = ("pending", "cancelled")
UNFINISHED: Final[tuple[State, ...]] = ("pending", "paid")
BOUGHT: Final[tuple[State, ...]] = ("paid", "delivered")


@part.kind("purchase", index=["player"], undo="skip")
class PurchaseRecord(Object):
    """One player's purchase. It copies what it needs from the catalog, which can change."""

    player: str
    store: str
    transaction: str
    order_number: str
    product: str
    product_id: str
    permanent: bool
    goods: dict[str, Any]
    quantity: int
    is_sandbox: bool
    at: float
    state: State = "pending"
    receipt: str = sensitive("")
    """Kept while the store has to be asked again."""
    token: str = sensitive("")
    """What the store needs for the acknowledgement, if not the ID."""
    held: int = 0
    """The units that have been delivered and not taken back."""
    refunded: int = 0
    refund_reason: str = ""
    is_acknowledged: bool = False
    problem: str = ""
    """Why the last step failed, for support staff."""
    retry_s: float = 0.0
    """The last delay before a retry. It is 0 for an order that has never been checked."""
    running_checks: int = 0
    is_confirmed: bool = False
    """The store has said that it is paid, so only the claim is left."""
    has_failed: bool = False
    """The store has not accepted this order."""
    is_replaced: bool = False
    """A newer order takes this one's place, unless a check finds it approved."""
    is_shared: bool = False
    buyer: str = ""
    may_restore: bool = False
    """The player has this unlock's receipt or its buyer's identity, so a claim takes it from its holder."""
    # From the owner's `Status`:
    is_restored: bool = False
    is_moved: bool = False
    moves: int = 0
    reversed_at: float = 0.0


@part.kind(
    "owner",
    undo="skip",
    fixed=lambda self: {NEEDED_BY: [f"{self.name}-claim", "stores"], RECEIPTS: self._catalog.shop},
)
class PurchaseOwner(Object):
    """Names the record that has won a purchase. It outlives an erased player, and has no personal data."""

    record: Ref[Object] | None = None
    product_id: str = ""
    quantity: int = 0
    holder: Ref[Object] | None = None
    """The record that has last restored this unlock."""
    is_orphaned: bool = False
    """The holder of this unlock was erased, or has unlinked its buyer's identity."""
    is_moving: bool = False
    moves: int = 0
    refunded: int = 0
    refund_reason: str = ""
    expected_refund: int = 0
    """The units that a receipt shows as refunded."""
    refunded_at: float = 0.0
    reversed_at: float = 0.0
    is_reversible: bool = False
    """False for a refund from an earlier release, whose operators reversed refunds by hand."""
    was_listed: bool = False
    listed_in: Ref[Object] | None = None


@part.kind("refund-feed", undo="skip")
class RefundFeed(TimerOwner):
    """How far a store's refunds have been read. `swept_at`: when those of the last month were read again."""

    store: str = ""
    is_sandbox: bool = False
    read_until: float = 0.0
    swept_at: float = 0.0
    due: float = 0.0
    failures: int = 0
    sales_until: float = 0.0
    is_quiet: bool = False
    """The store has sold nothing yet. It may not be set up, so its failures are only logged."""


def has_goods(record: PurchaseRecord) -> bool:
    """Whether `deliver` runs for a record. Restored and shared unlocks only count as owned."""
    # During an upgrade, an earlier release can deliver a shared one.
    return record.held > 0 or not (record.is_restored or record.is_shared)


def sale_of(record: PurchaseRecord) -> Transaction:
    """Return what a store has said about a record's purchase."""
    names = ("quantity", "order_number", "at", "is_sandbox", "is_shared", "token", "buyer")
    fields = {name: getattr(record, name) for name in names}
    return Transaction(id=record.transaction, product=record.product_id, **fields)


def owner_name(store: str, transaction: str) -> str:
    """Return the name of a purchase's owner."""
    return digest(f"{store} {transaction}")


def digest(text: str) -> str:
    """Return 32 hex digits that stand for a text."""
    return sha256(text.encode()).hexdigest()[:32]


def describe(record: PurchaseRecord, quantity: int) -> dict[str, Any]:
    """Return some units of a purchase as handlers and clients see them."""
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
