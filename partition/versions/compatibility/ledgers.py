"""Refuses plugins with which a receipt or the idempotency key of a payment would pay again.

A *ledger* records what has been paid: the kind in which a shop claims receipts, or the scope of a route's
keys. One that takes over from another starts empty, and so pays again. A group remembers every ledger that it
has run, because the old one may have gone many reloads before the new one appears.

For example, the shop "shop" has sold "gems", and a reload renames it to "store". Every player could now
redeem their old receipts in "store", unless its `not_before` excludes them. These ledgers are unrelated to
`partition.features.ledger`, which records what must outlast a restore.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import product
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from connserver.errors import DeliversAgain
from connserver.plugin.fixed_options import RECEIPTS, Shop
from partition.declared.plugin_table import PluginTable

ANY_PRODUCT: Final = "any product"
BUILT_IN_STORES: Final = frozenset(["apple", "google", "steam"])
"""Their names are fixed, so one that disappears has not been renamed."""


class Ledger(Struct):
    """What a group remembers of a ledger. This is a storage format.

    * `shop`: the name of its shop, or "" for a route's keys.
    * `products`: what it sells now. A shop with a `verify` function lists none.
    * `not_before`: the Unix time before which it accepts no purchase.

    * `sold`: all products that it has ever had.
    * `peers`: the ledgers in whose presence it was accepted. A game that runs so can still be reloaded.
    * `stores`: the names of its stores when it last gained one.
    """

    shop: str = ""
    products: frozenset[str] = frozenset()
    not_before: float = 0.0
    sold: frozenset[str] = frozenset()
    peers: frozenset[str] = frozenset()
    is_running: bool = True
    stores: frozenset[str] = frozenset()


def updated_ledgers(before: Mapping[str, Ledger], plugins: PluginTable) -> dict[str, Ledger]:
    """Return the ledgers, by kind or scope, once these plugins run."""
    routes = [route for route in plugins.http_routes.values() if route.run.payment]
    ledgers = {route.key_scope: Ledger() for route in routes}
    if any(route.key_scope not in before and not route.declares_scope for route in routes):
        # `refuse_moved_routes` has let it pass, so the dropped routes have left no keys.
        before = {name: old for name, old in before.items() if old.shop or name in ledgers}
    for name, shop in _shops(plugins).items():
        former = before.get(name, Ledger())
        ledgers[name] = Ledger(
            shop=shop.name,
            products=shop.products,
            not_before=shop.not_before,
            sold=shop.products | former.sold,
            stores=former.stores if shop.stores <= former.stores else shop.stores,
        )
    for ledger in ledgers.values():
        ledger.peers = frozenset([*before, *ledgers])
    # A ledger that is gone misses the payments of those that start after it. They are not its peers, so it is
    # checked against them if it returns.
    started = {name for name in ledgers if name not in before or not before[name].is_running}
    stopped = {
        name: replace(old, peers=old.peers - started, is_running=False) for name, old in before.items()
    }
    return stopped | ledgers


def refuse_moved_shops(new: PluginTable, before: Mapping[str, Ledger], in_use: Collection[str]) -> None:
    """Raise DeliversAgain if a shop would accept the receipts of another. `in_use`: kinds with objects."""
    shops = _shops(new)
    after = updated_ledgers(before, new)
    kinds_with_receipts = sorted(before.keys() & in_use)
    for (own_kind, shop), kind in product(shops.items(), kinds_with_receipts):
        former = before.get(own_kind, Ledger())
        if kind == own_kind:
            _refuse_renamed_store(shop, former)
            continue
        is_only_kept = kind in new.kinds.by_name and kind not in shops
        if is_only_kept and before[kind].shop != shop.name:
            continue  # another shop has moved from `verify` to stores, and is still there
        other = after[kind]
        repeated = _repeated(after[own_kind], other)
        is_peer = kind in former.peers
        if is_peer:
            repeated -= _repeated(former, other)  # the game already runs with this overlap
        if shop.not_before <= former.not_before:
            # A product moves here, and `not_before` is still that of an earlier move.
            repeated |= (shop.products - former.sold) & other.sold
        has_same_verify = kind in shops and shop.verify is not None and shop.verify == shops[kind].verify
        if repeated or (has_same_verify and not is_peer):
            raise DeliversAgain(
                f"purchases {shop.name}: the receipts of {other.shop} are stored as {kind}, and this version "
                f"would deliver their purchases again ({min(repeated, default=ANY_PRODUCT)}); "
                f"{_remedy(shop, other)}"
            )


def _refuse_renamed_store(shop: Shop, former: Ledger) -> None:
    """Receipts are claimed under their store's name, so a store with a new name would accept them again."""
    added = shop.stores - former.stores
    dropped = former.stores - shop.stores - BUILT_IN_STORES
    if added and dropped and shop.not_before <= former.not_before:
        old, new = min(dropped), min(added)
        raise DeliversAgain(
            f"purchases {shop.name}: receipts are stored under the name of the store {old}, and if {new} "
            f"replaces it, this version would deliver their purchases again; keep the name {old}, or set "
            f"`not_before` to the Unix time of the move. If they are unrelated, keep {old} in the version "
            f"that adds {new}"
        )


def _repeated(new: Ledger, old: Ledger) -> frozenset[str]:
    """Return the products that `new` would deliver for the receipts of `old`."""
    if new.not_before > old.not_before:
        # Earlier receipts are excluded, but later ones count twice for what both shops go on selling.
        return new.products & old.products if old.is_running else frozenset()
    if new.products and old.sold:
        return new.products & old.sold
    # What a `verify` function accepts is unknown, so only a shop beside the old one counts as unrelated.
    return frozenset() if old.is_running else frozenset([ANY_PRODUCT])


def _remedy(shop: Shop, old: Ledger) -> str:
    if shop.name == old.shop and shop.products:
        return "set `not_before` to the Unix time of the switch to `stores`, and leave it there"
    if shop.products:
        return f"sell it only in {old.shop}, or only here with `not_before` at the Unix time of the move"
    return f"keep {old.shop} as it was; an unrelated shop can be added beside it, with its own `verify`"


def _shops(plugins: PluginTable) -> dict[str, Shop]:
    kinds = plugins.kinds.by_name.values()
    return {kind.name: kind.fixed[RECEIPTS] for kind in kinds if RECEIPTS in kind.fixed}
