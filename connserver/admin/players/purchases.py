"""Lists and recovers the paid purchases that no player has, through the internal methods of `Purchases`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from connserver.admin.client import Admin
from connserver.admin.entities import read_object
from connserver.admin.methods import call_method, find_parts, part_name
from connserver.admin.objects import list_objects
from connserver.admin.operations import Effect, Name, Text, operation
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.admin.times import iso_time
from connserver.cluster.admin_api.base import AdminRecord
from connserver.errors import ClusterError, NotFound
from connserver.protocol.ids import named_id, parse_oid
lazy from connserver.parts.purchases.kinds import owner_name

UNCLAIMED: Final = ("listed", "waiting", "unlock")


class SaleRow(AdminRecord):
    """A store's purchase. `cs-cluster purchase list --help` explains each `state`."""

    store: str
    id: str
    order_number: str
    product: str
    quantity: int
    at: str | None
    state: str
    player: str = ""


class SaleList(AdminRecord):
    """Purchases, oldest first."""

    purchases: list[SaleRow]


@operation("purchase.list", VIEWER, Effect.READS, in_console=False)
def list_unclaimed(admin: Admin) -> SaleList:
    """List the paid purchases that no player has received, and what erased players have left."""
    rows = [_listed_row(entry) for shop in _shops(admin) for entry in _entries(admin, shop)]
    return SaleList(sorted(rows, key=lambda row: row.at or ""))


@operation("purchase.recover", OPERATOR, Effect.CHANGES, in_console=False)
def recover_order(admin: Admin, store: Name, order: Name, user: Text = "") -> SaleList:
    """Look up an order, and give what nobody has received to `user`, or else keep it for its buyer."""
    shop = shop_of(admin, store)
    sales = _look_up(admin, shop, store, order)
    is_from_store = bool(sales)
    if not is_from_store:  # the store's search does not find it, but the game may have it on its list
        sales = [entry["sale"] for entry in _find_listed(admin, shop, store, order)]
    if not sales:
        raise NotFound(f"{store} has no order {order} for this game; copy the number from the invoice")
    return SaleList(
        [_recover_sale(admin, shop, store, sale, user, is_from_store=is_from_store) for sale in sales]
    )


def _recover_sale(
    admin: Admin, shop: str, store: str, sale: dict[str, Any], user: str, *, is_from_store: bool
) -> SaleRow:
    owner = f"{part_name(shop)}-owner", owner_name(store, sale["id"])
    reply = _call(admin, *owner, f"{shop}.report-sale", store=store, sale=sale, is_requested=is_from_store)
    state = reply["result"]
    if user and state in UNCLAIMED:
        _call(admin, "user", user, f"{shop}.assign", store=store, transaction=sale["id"])
        state = "delivered"
    player = ""
    record = _call(admin, *owner, f"{shop}.find-holder")["record"]
    if record:
        with suppress(NotFound):  # the player was erased
            player = read_object(admin, parse_oid(record)).fields["player"]
    return replace(_row(store, sale, state), player=player)


@operation("purchase.dismiss", OPERATOR, Effect.CHANGES, in_console=False)
def dismiss_order(admin: Admin, store: Name, order: Name) -> SaleList:
    """Take an order off the list, so that the server does not deliver it by itself."""
    shop = shop_of(admin, store)
    entries = _find_listed(admin, shop, store, order)
    if not entries:  # Apple's reports lack the invoice's number, so ask the store for the sales' IDs
        for sale in _look_up(admin, shop, store, order):
            entries += _find_listed(admin, shop, store, sale["id"])
    if not entries:
        raise NotFound(f"the order {order} of {store} is not in `cs-cluster purchase list`")
    for entry in entries:
        call_method(admin, parse_oid(entry["list"]), f"{shop}.remove-unclaimed", {"key": entry["key"]})
    return SaleList([_row(store, entry["sale"], "dismissed") for entry in entries])


def shop_of(admin: Admin, store: str) -> str:
    """Return `PLUGIN.NAME` of the `Purchases` that has a store."""
    parts = (part.rpartition(".") for part in find_parts(admin, 0, "find-order"))
    shops = {name: shop for shop, _, name in parts}
    if store not in shops:
        _shops(admin)  # raises a better error if the game has no stores at all
        raise ClusterError(f"the game has no store named {store}; use one of: {', '.join(shops)}")
    return shops[store]


def _call(admin: Admin, kind: str, name: str, method: str, /, **fields: Any) -> Any:
    return call_method(admin, named_id(kind, name), method, fields, name, awaits_reply=True)


def _look_up(admin: Admin, shop: str, store: str, order: str) -> Any:
    feed = f"{part_name(shop)}-refund-feed"
    method = f"{shop}.{store}.find-order"
    return _call(admin, feed, store, method, order_number=order)["sales"]


def _shops(admin: Admin) -> list[str]:
    if not (shops := find_parts(admin, 0, "read-unclaimed")):
        raise ClusterError("no attached plugin has a `Purchases` with `stores`")
    return shops


def _entries(admin: Admin, shop: str, search: str = "") -> Iterator[dict[str, Any]]:
    after = ""
    while True:
        page = list_objects(admin, f"{part_name(shop)}-unclaimed", search, after)
        for stored in page.rows:
            for key, entry in stored.fields["entries"].items():
                yield {**entry, "key": key, "list": stored.oid}
        if not (after := page.next):
            return


def _find_listed(admin: Admin, shop: str, store: str, order: str) -> list[dict[str, Any]]:
    entries = (entry for entry in _entries(admin, shop, order) if entry["store"] == store)
    return [entry for entry in entries if order in (entry["sale"]["id"], entry["sale"]["order_number"])]


def _listed_row(entry: dict[str, Any]) -> SaleRow:
    return _row(entry["store"], entry["sale"], entry["state"])


def _row(store: str, sale: dict[str, Any], state: str) -> SaleRow:
    at = iso_time(sale["at"]) if sale["at"] else None
    return SaleRow(
        store, sale["id"], sale["order_number"] or sale["id"], sale["product"], sale["quantity"], at, state
    )
