"""What a shop sells in which store, and who may buy there without paying."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, get_args
from uuid import UUID

from connserver import Context, Object, Plugin, Refused
from connserver.parts.purchases.kinds import PurchaseRecord, digest
from connserver.parts.purchases.store_jobs import StoreJobs
from connserver.parts.purchases.stores import OrderingStore, Product, SandboxAccess, Store
from connserver.plugin.fixed_options import Shop
from connserver.plugin.providers import cluster_name, is_dev
from connserver.plugin.values import outgoing_fields

Buyer = Callable[[Context, Any, str], str]

TAG_BITS: Final = 16
"""An order ID ends in a hash of the cluster's name, because a store also reports other clusters' orders."""


def account_token(player: str) -> str:
    """Return the token with which a store ties a purchase to a player. The App Store requires a UUID."""
    return str(UUID(digest(f"purchases {player}"), version=4))


def new_order_id(ctx: Context, player: str) -> str:
    """Return a positive 63-bit number. A counter would repeat after a restore."""
    unique = digest(f"{player} {ctx.now} {ctx.random.random()}")  # a game can seed `ctx.random`
    largest = 2 ** (63 - TAG_BITS) - 1
    return _tagged(1 + int(unique, 16) % largest)


def is_own_order(order_id: str) -> bool:
    """Whether `new_order_id` has made this ID in a cluster of this name."""
    return order_id.isdecimal() and order_id == _tagged(int(order_id) >> TAG_BITS)


def _tagged(number: int) -> str:
    tag = int(digest(f"{cluster_name()} {number}"), 16) % 2**TAG_BITS
    return str((number << TAG_BITS) | tag)


class Catalog:
    """The validated options of a `Purchases` with stores."""

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        products: Mapping[str, Product],
        stores: Sequence[Store],
        *,
        buyer: Buyer | None,
        tester_role: str,
        not_before: float,
        restore_unlocks: bool,
        reconcile: bool,
    ) -> None:
        if not 0 <= not_before < 1e11:
            raise ValueError(f"purchases {name}: `not_before` must be in Unix seconds, not {not_before}")
        for key, product in products.items():
            if not isinstance(product, Product):
                raise ValueError(f"purchases {name}: write the product {key} as Product(goods=…)")
            outgoing_fields({"goods": dict(product.goods)}, f"the product {key}")
        self.products = products
        self.not_before = not_before
        self.restores_unlocks = restore_unlocks
        self.reconciles = reconcile
        self._buyer = buyer
        self._tester_role = tester_role
        self.stores: dict[str, StoreJobs] = {}
        for store in stores:
            jobs = StoreJobs(plugin, name, store, products)
            if store.name in self.stores:
                raise ValueError(f"purchases {name}: two stores have the name {store.name}; remove one")
            self.stores[store.name] = jobs
            if jobs.takes_orders and buyer is None:
                raise ValueError(f"purchases {name}: {store.name} needs `buyer`, such as `accounts.subject`")
        self._access = {store.name: self._sandbox_access(name, store) for store in stores}
        other_shops_stores = [provider.name for provider in plugin.providers if isinstance(provider, Store)]
        if shared := self.stores.keys() & other_shops_stores:
            raise ValueError(
                f"purchases {name}: another `Purchases` has the store {min(shared)}, and both would deliver "
                "its receipts; merge their catalogs"
            )
        plugin.providers += stores
        sold = (
            f"{product_id} in {store._receipt_scope or store.name}"
            for store in stores
            for product_id in self.stores[store.name].products
        )
        self.shop = Shop(name, frozenset(sold), not_before, stores=frozenset(self.stores))

    def _sandbox_access(self, shop: str, store: Store) -> SandboxAccess:
        access = store.sandbox_access
        takes_orders = isinstance(store, OrderingStore)
        if access is None:  # a role for another store's testers must not make orders free
            return "nobody" if takes_orders and len(self.stores) > 1 else "testers"
        option = f"purchases {shop}: {store.name}: sandbox_access={access!r}"
        if access not in get_args(SandboxAccess):
            raise ValueError(f'{option} is invalid; use "nobody", "testers" or "everyone"')
        if access == "everyone" and takes_orders:
            raise ValueError(f'{option} would make every order free; use "testers"')
        if access == "testers" and not self._tester_role:
            raise ValueError(f"{option} needs the option `tester_role` of `Purchases`")
        return access

    def store(self, name: str) -> StoreJobs:
        """Return the store that a client has named."""
        if name not in self.stores:
            raise Refused("unknown_store", f"`store` must be one of: {', '.join(self.stores)}")
        return self.stores[name]

    def takes_orders(self, store: str) -> bool:
        """Whether this is an `OrderingStore`. The plugin may no longer have it."""
        return store in self.stores and self.stores[store].takes_orders

    def buyer(self, ctx: Context, me: Object, store: str) -> str:
        """Return a player's ID in an `OrderingStore`, or ""."""
        if not self._buyer or not self.takes_orders(store):
            return ""
        return self._buyer(ctx, me, store)

    def may_test(self, ctx: Context, me: Object, store: str) -> bool:
        """Whether a player's test purchases count in a store."""
        access = self._access.get(store)
        is_tester = access == "testers" and self._tester_role in ctx.roles_of(me)
        return is_tester or access == "everyone" or is_dev()

    def product_of(self, record: PurchaseRecord) -> str:
        """Return a purchase's key in the catalog, in which it may have been renamed."""
        if record.product in self.products or record.store not in self.stores:
            return record.product
        return self.stores[record.store].products.get(record.product_id, record.product)

    def is_unlock(self, record: PurchaseRecord) -> bool:
        """Whether a purchase's product was permanent, or has been made so since."""
        if record.permanent:
            return True
        product = self.products.get(self.product_of(record))
        return product is not None and product.permanent

    def in_effect(self, ctx: Context, me: Object, records: Iterable[PurchaseRecord]) -> list[PurchaseRecord]:
        """Leave out unlocks that have moved to another player, and test purchases that no longer count."""
        unmoved = (record for record in records if not record.is_moved)
        return [record for record in unmoved if not record.is_sandbox or self.may_test(ctx, me, record.store)]
