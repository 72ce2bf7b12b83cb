"""The interface between `Purchases` and a store."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, get_args

from connserver.plugin.providers import Provider

PaymentState = Literal["pending", "paid", "cancelled"]
SandboxAccess = Literal["nobody", "testers", "everyone"]


@dataclass(frozen=True, kw_only=True)
class Product:
    """An entry in the catalog of `Purchases`.

    * `goods`: what one unit contains, for your handlers. A purchase keeps a copy, so a refund takes back what
      was delivered even if the catalog has changed.
    * `permanent`: an unlock that a player buys once. Other products are consumables.
    * `ids`: the product's ID in each store, by the store's name. The default is its key in the catalog.
    * `title`, `prices`: for a store that has no catalog of its own, such as Steam. Prices are in hundredths
      of each currency: `{"USD": 499, "JPY": 70000}`.
    """

    goods: Mapping[str, Any] = field(default_factory=dict)
    permanent: bool = False
    ids: Mapping[str, str | int] = field(default_factory=dict)
    title: str = ""
    prices: Mapping[str, int] = field(default_factory=dict)

    def currency_for(self, wallet: str) -> str:
        """Return the key in `prices` for a wallet's currency: itself, or else USD, or else the first."""
        return next((code for code in (wallet, "USD", *self.prices) if code in self.prices), "")


@dataclass(frozen=True, kw_only=True)
class Transaction:
    """What a store currently says about a purchase.

    * `id`: identifies the purchase in this store, whichever receipt was presented for it. It can change
      until the purchase is paid.
    * `product`: the store's ID of the product.
    * `state`: `"pending"` until it is `"paid"`, or `"cancelled"` if it is void.
    * `refunded`: how many units of `quantity` have been refunded or revoked.
    * `account`: the account token that the client passed to the store, if any.
    * `order_number`: the number on the buyer's invoice, for support staff. The default is `id`.
    * `at`: when it was bought, in Unix seconds. `Purchases` needs it for `not_before`.
    * `is_sandbox`: it is a test purchase, for which nobody has paid.
    * `token`: what `Store.acknowledge` receives instead of `id`, if the store needs something else.
    * `is_shared`: it is a family member's copy, which unlocks the product but delivers no goods.
    * `is_guessable`: the receipt was a bare number, so only the player of its `account` can redeem it.
    * `buyer`: in an `OrderingStore`, the `buyer` of the `Order`.
    """

    id: str
    product: str
    state: PaymentState = "paid"
    quantity: int = 1
    refunded: int = 0
    account: str = ""
    order_number: str = ""
    at: float | None = None
    is_sandbox: bool = False
    token: str = ""
    is_shared: bool = False
    is_guessable: bool = False
    buyer: str = ""

    def __post_init__(self) -> None:
        if self.state not in get_args(PaymentState):
            raise ValueError(f"Transaction: `state` must be pending, paid or cancelled, not {self.state!r}")


@dataclass(frozen=True)
class Refund:
    """The store has taken back the money for the `Transaction` with this `id`.

    * `quantity`: the total number of units refunded so far, or None for all.
    * `at`: when it happened, in Unix seconds. A store that can reverse refunds sets it in all of them, and
      reports a reversal with the `quantity` 0.
    * `buyer`: as in `Transaction`.
    """

    id: str
    reason: Literal["refund", "chargeback"] = "refund"
    quantity: int | None = None
    at: float | None = None
    buyer: str = ""


@dataclass(frozen=True, kw_only=True)
class Order:
    """What a player wants to buy from an `OrderingStore`.

    `id` is a new positive 63-bit number in decimal. It becomes both the receipt and the ID of the
    `Transaction`. `product_id` and `buyer` are the store's IDs of the product and the player.
    """

    id: str
    product: Product
    product_id: str
    quantity: int
    buyer: str
    language: str
    is_sandbox: bool


class Store(Provider, ABC):
    """A store for `Purchases`. To add your own, implement at least `verify` and `refunds`.

    After a crash or a timeout, any method can be called again.

    `sandbox_access` says who can make [test purchases](purchases.md#test-purchases): `"nobody"`, `"testers"`
    or `"everyone"`.
    """

    role = "store"
    sandbox_access: SandboxAccess | None = None
    _receipt_scope = ""  # the store and app whose receipts it accepts, if `name` does not say

    def check_product(self, product_id: str, product: Product) -> None:
        """Raise `ValueError` if the store cannot sell a product. Runs when the plugin is loaded."""

    @abstractmethod
    def verify(self, receipt: str, sandbox: bool) -> Transaction:
        """Ask the store about a receipt.

        Clients discard it after `Refused("bad_receipt")`. If somebody may have paid for it, raise
        `Refused("unknown_receipt")` or `Refused("unsupported_receipt")` instead.

        `sandbox` says whether the player may make test purchases. `Purchases` checks the result's player,
        product, state and environment.
        """

    def acknowledge(self, transaction_id: str, product_id: str, permanent: bool) -> None:
        """Tell the store that a purchase was delivered, if it needs to know."""

    @abstractmethod
    def refunds(self, since: float, until: float, page: str, sandbox: bool) -> tuple[Sequence[Refund], str]:
        """Return up to 1,000 of the refunds between two Unix times, and the next `page`.

        `page` is empty for the first page, and after the last. Duplicates and earlier refunds are harmless.
        """

    def list_sales(self, since: float, until: float, page: str) -> tuple[Sequence[Transaction], str]:
        """Return a page of the real, paid purchases, like `refunds`. It finds those that a restore lost."""
        return (), ""

    def find_order(self, order_number: str) -> Sequence[Transaction]:
        """Return the real purchases with this number on their invoice, or this ID. It must not charge."""
        return ()


class OrderingStore(Store):
    """A store in which the server begins each purchase, as on Steam.

    `verify` gets only the IDs of this cluster's orders, with their `is_sandbox`. It must charge the player
    for an order that they have approved.
    """

    @abstractmethod
    def create_order(self, order: Order) -> None:
        """Ask the player to approve an order. If this fails, the order is cancelled."""

    def wallet_currency(self, buyer: str, sandbox: bool) -> str:
        """Return the currency in which a buyer pays, or "" if it is unknown."""
        return ""
