"""Calls one store in background jobs. Each store has its own threads, so its outage delays no other."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict
from typing import Any, Final

from connserver import Plugin, Refused
from connserver.errors import ConnServerError
from connserver.parts import part
from connserver.parts.purchases.stores import Order, OrderingStore, Product, Store, Transaction
from connserver.plugin.providers import resolve

THREADS: Final = 8
ACKNOWLEDGE_RETRIES: Final = 20
"""About seven hours, which leaves an operator two of the three days after which Google Play refunds."""


@contextmanager
def _quietly(is_quiet: bool) -> Iterator[None]:
    """Turn an outage, or a missing or rejected key, into a refusal, without an incident or a retry."""
    try:
        yield
    except ConnServerError as error:
        if is_quiet:
            raise Refused("not_set_up", str(error)) from None
        raise


class StoreJobs(part.Part):
    """The jobs of a store. `products` has the catalog key of each product ID that it sells."""

    def __init__(self, plugin: Plugin, shop: str, store: Store, catalog: Mapping[str, Product]) -> None:
        if not isinstance(store, Store) or not re.fullmatch(r"[a-z][a-z0-9_-]{0,31}", store.name):
            raise ValueError(f"purchases {shop}: a store must be a `Store` with a lower-case `name`")
        self.takes_orders = isinstance(store, OrderingStore)
        self.lists_sales = type(store).list_sales is not Store.list_sales
        self.products: dict[str, str] = {}
        self._store = store
        self._catalog = catalog
        for key, product in catalog.items():
            is_for_orders = bool(product.prices) or store.name in product.ids
            if self.takes_orders and not is_for_orders:
                continue  # only the stores with a catalog of their own sell it
            product_id = str(product.ids.get(store.name, key))
            try:
                store.check_product(product_id, product)
                if product_id in self.products:
                    other = self.products[product_id]
                    raise ValueError(f"{other} has the same ID in {store.name}; change its `ids`")
                self.products[product_id] = key
            except ValueError as error:
                raise ValueError(f"purchases {shop}: product {key}: {error}") from None
        super().__init__(plugin, f"{shop}.{store.name}")

    def _queue(self) -> str:
        return self.name

    @part.background("verify", queue=_queue, threads=THREADS)
    def verify(self, receipt: str, sandbox: bool, **for_then: Any) -> dict[str, Any]:
        """Read a new receipt. This is not durable, so that invalid receipts are never stored."""
        return self._checked("verify", resolve(self._store).verify(receipt, sandbox))

    def _checked(self, method: str, transaction: Transaction) -> dict[str, Any]:
        if not (isinstance(transaction, Transaction) and transaction.id and transaction.quantity >= 1):
            raise TypeError(f"{self.name}: `{method}` must return a `Transaction` with an ID and a quantity")
        return asdict(transaction) | {"id": str(transaction.id), "product": str(transaction.product)}

    @part.background("check", durable=True, queue=_queue, threads=THREADS)
    def check(self, receipt: str, sandbox: bool) -> dict[str, Any]:
        """Ask about a pending purchase, which can charge the player. Its record's timer does the retries."""
        return self.verify(receipt, sandbox)

    @part.background("order", durable=True, queue=_queue, threads=THREADS)
    def create_order(self, product: str, order: dict[str, Any]) -> None:
        """Show an order to its player. A retry could come as a surprise, so there is none."""
        if product not in self._catalog or not isinstance(self._store, OrderingStore):
            raise Refused("unknown_product", f"{product} is no longer for sale")
        resolve(self._store).create_order(Order(product=self._catalog[product], **order))

    @part.background("acknowledge", durable=True, retries=ACKNOWLEDGE_RETRIES, park=True)
    def acknowledge(self, transaction: str, product_id: str, permanent: bool) -> None:
        """Tell the store about a delivery."""
        resolve(self._store).acknowledge(transaction, product_id, permanent)

    @part.background("refunds", durable=True, retries=4, backoff_s=5, timeout_s=300)
    def refunds(
        self, since: float, until: float, page: str, sandbox: bool, is_quiet: bool = False
    ) -> dict[str, Any]:
        """Read a page of refunds."""
        with _quietly(is_quiet):
            refunds, next_page = resolve(self._store).refunds(since, until, page, sandbox)
        return {
            "refunds": [[str(refund.id), refund.reason, refund.quantity] for refund in refunds],
            "details": [[refund.at, refund.buyer] for refund in refunds],
            "page": self._next_page("refunds", page, next_page),
        }

    @part.background("sales", durable=True, retries=4, backoff_s=5, timeout_s=300)
    def sales(self, since: float, until: float, page: str) -> dict[str, Any]:
        """Read a page of sales."""
        sales, next_page = resolve(self._store).list_sales(since, until, page)
        rows = [self._checked("list_sales", sale) for sale in sales]
        return {"sales": rows, "page": self._next_page("list_sales", page, next_page)}

    def _next_page(self, method: str, page: str, next_page: str) -> str:
        if page and next_page == page:
            raise ValueError(f"{self.name}: `{method}` has returned the same page again")
        return str(next_page or "")

    @part.background("find", durable=True, queue=_queue, threads=THREADS)
    def find_order(self, order_number: str) -> dict[str, Any]:
        """Look up an order for an operator."""
        sales = resolve(self._store).find_order(order_number)
        return {"sales": [self._checked("find_order", sale) for sale in sales]}

    @part.background("currency", queue=_queue, threads=THREADS)
    def currency(self, buyer: str, sandbox: bool, **for_then: Any) -> dict[str, str]:
        """Look up a buyer's wallet."""
        if not isinstance(self._store, OrderingStore):
            return {"currency": ""}
        return {"currency": resolve(self._store).wallet_currency(buyer, sandbox)}
