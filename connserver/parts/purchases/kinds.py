"""The kinds that `Purchases` stores for its `stores`. The names of kinds and fields must not change."""

from __future__ import annotations

from copy import deepcopy
from hashlib import sha256
from typing import Any, Final, Literal

from connserver import Object, Ref, sensitive
from connserver.parts import part
from connserver.parts.lost_timers import TimerOwner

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


@part.kind("owner", undo="skip")
class PurchaseOwner(Object):
    """Names the record that has won a purchase. It outlives an erased player, and has no personal data."""

    record: Ref[Object] | None = None
    refunded: int = 0
    refund_reason: str = ""


@part.kind("refund-feed", undo="skip")
class RefundFeed(TimerOwner):
    """How far a store's refunds have been read. `swept_at`: when those of the last month were read again."""

    store: str = ""
    is_sandbox: bool = False
    read_until: float = 0.0
    swept_at: float = 0.0
    due: float = 0.0
    failures: int = 0


@part.kind("throttle", index=["player"], undo="skip")
class Throttle(Object):
    """Counts a player's requests to the stores, whose quotas all players share."""

    player: str
    until: float
    count: int = 0


def digest(text: str) -> str:
    """Return 32 hex digits that stand for a text."""
    return sha256(text.encode()).hexdigest()[:32]


def describe(record: PurchaseRecord, quantity: int) -> dict[str, Any]:
    """Return some units of a purchase as handlers and clients see them."""
    return {
        "store": record.store,
        "id": record.transaction,
        "product": record.product,
        "goods": deepcopy(record.goods),
        "quantity": quantity,
        "is_sandbox": record.is_sandbox,
    }
