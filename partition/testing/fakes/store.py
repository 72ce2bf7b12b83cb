"""`FakeStore`: a store in memory."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace

from connserver.errors import Refused
from connserver.parts.purchases.stores import Order, Refund, Store, Transaction
from connserver.plugin.providers import ProviderUnavailable


class FakeStore(Store):
    """Replaces the store with this `name` in a `TestWorld`, and lets a test act as the buyer.

    * `is_down`: set it to simulate an outage.
    * `currency`: that of every buyer's wallet.
    * `transactions`: each `Transaction`, by receipt.
    * `acknowledged`: the receipts whose delivery the server has acknowledged.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_down = False
        self.currency = "USD"
        self.transactions: dict[str, Transaction] = {}
        self.acknowledged: set[str] = set()
        self._refunds: list[Refund] = []

    def buy(
        self,
        product_id: str,
        quantity: int = 1,
        *,
        account: str = "",
        pending: bool = False,
        sandbox: bool = False,
        shared: bool = False,
    ) -> str:
        """Buy a product as on the App Store or Google Play, and return the receipt.

        `shared` makes a family member's copy. To restore an unlock, redeem its receipt as another player.
        """
        receipt = f"{self.name}-{len(self.transactions) + 1}"
        self.transactions[receipt] = Transaction(
            id=receipt,
            product=product_id,
            state="pending" if pending else "paid",
            quantity=quantity,
            account=account,
            at=time.time(),
            is_sandbox=sandbox,
            is_shared=shared,
        )
        return receipt

    def pay(self, receipt: str) -> None:
        """Complete a pending purchase, or approve an order."""
        self.transactions[receipt] = replace(self.transactions[receipt], state="paid")

    def cancel(self, receipt: str) -> None:
        """Cancel a pending purchase, or decline an order."""
        self.transactions[receipt] = replace(self.transactions[receipt], state="cancelled")

    def refund(self, receipt: str, quantity: int | None = None, *, chargeback: bool = False) -> None:
        """Refund a purchase, or some of its units. The server notices within ten minutes."""
        bought = self.transactions[receipt]
        refunded = bought.quantity if quantity is None else bought.refunded + quantity
        self.transactions[receipt] = replace(bought, refunded=refunded)
        at = len(self._refunds) + 1  # only the order matters
        self._refunds.append(
            Refund(receipt, "chargeback" if chargeback else "refund", refunded, at, bought.buyer)
        )

    def reverse_refund(self, receipt: str) -> None:
        """Withdraw a purchase's refunds, as Apple can after a dispute."""
        self.refund(receipt, -self.transactions[receipt].refunded)

    def _connect(self) -> None:
        if self.is_down:
            raise ProviderUnavailable(self.name)

    def development_settings(self) -> list[str]:
        """See `Provider`."""
        return ["it is a FakeStore; pass fakes only to TestWorld"]

    def create_order(self, order: Order) -> None:
        """See `OrderingStore`."""
        self._connect()
        pending = Transaction(id=order.id, product=order.product_id, state="pending", quantity=order.quantity)
        self.transactions.setdefault(
            order.id, replace(pending, is_sandbox=order.is_sandbox, buyer=order.buyer)
        )

    def verify(self, receipt: str, sandbox: bool) -> Transaction:
        """See `Store`."""
        self._connect()
        if receipt not in self.transactions:
            raise Refused("bad_receipt", f"{self.name} does not know this receipt")
        return self.transactions[receipt]

    def acknowledge(self, transaction_id: str, product_id: str, permanent: bool) -> None:
        """See `Store`."""
        self._connect()
        self.acknowledged.add(transaction_id)

    def refunds(self, since: float, until: float, page: str, sandbox: bool) -> tuple[Sequence[Refund], str]:
        """See `Store`."""
        self._connect()
        end = int(page or 0) + 1000
        return self._refunds[end - 1000 : end], str(end) if end < len(self._refunds) else ""

    def list_sales(self, since: float, until: float, page: str) -> tuple[Sequence[Transaction], str]:
        """See `Store`."""
        self._connect()
        end = int(page or 0) + 1000
        sales = [*self.transactions.values()][end - 1000 : end]
        paid = [sale for sale in sales if sale.state == "paid" and not sale.is_sandbox]
        return paid, str(end) if end < len(self.transactions) else ""

    def find_order(self, order_number: str) -> Sequence[Transaction]:
        """See `Store`."""
        self._connect()
        return [self.transactions[order_number]] if order_number in self.transactions else []

    def wallet_currency(self, buyer: str, sandbox: bool) -> str:
        """See `OrderingStore`."""
        self._connect()
        return self.currency
