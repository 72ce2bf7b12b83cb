"""Purchases and webhooks."""

from typing import Any

from connserver import Context, HttpRequest, Refused, Reply, Result
from connserver.parts import Product, Purchases
from connserver.providers.google import GooglePlay

from .ledger import Player, Vault, mint, plugin, stamp, transfer


def deliver(ctx: Context, me: Player, purchase: dict[str, Any]) -> None:
    stamp(me, f"{purchase['id']}.delivered")
    mint(me, 100)


def revoke(ctx: Context, me: Player, purchase: dict[str, Any]) -> None:
    stamp(me, f"{purchase['id']}.revoked")
    mint(me, -100)


Purchases(
    plugin,
    "shop",
    catalog={"gold": Product(goods={"gold": 100})},
    stores=[GooglePlay("com.example.swarm")],
    deliver=deliver,
    on_refund=revoke,
)


@plugin.http(
    "POST",
    "/pay",
    on=lambda request: request.json()["user"],
    verify=lambda _: True,
    key=lambda request: request.json()["key"],
)
def pay(ctx: Context, me: Player, request: HttpRequest) -> Reply | None:
    body = request.json()
    stamp(me, body["key"])
    mint(me, 30)
    if not body["is_taxed"]:
        return None
    return ctx.call(ctx.objects.named(Vault, "taxes"), collect_tax, payer=me, key=body["key"])


@plugin.internal(create=True)
def collect_tax(ctx: Context, me: Vault, payer: Player, key: str) -> None:
    stamp(me, f"{key}.taxed")
    transfer(payer, me, 0)


@plugin.http(
    "POST",
    "/subscribe",
    on=lambda request: request.json()["user"],
    verify=lambda _: True,
    key=lambda request: request.json()["key"],
)
def subscribe(ctx: Context, me: Player, request: HttpRequest) -> None:
    event = request.json()
    if ctx.now < event.get("refused_until", 0):
        raise Refused("sold_out")
    if "refunds" in event and event["refunds"] not in me.tickets:
        stamp(me, f"{event['key']}.early")
    stamp(me, event["key"])


def verify(request: HttpRequest) -> None:
    request.verify_hmac("the provider's key", "Signature")


def take_step(ctx: Context, holder: Player | Vault, order: dict[str, Any], step: str) -> None:
    if step == order["refused_step"] and ctx.now < order["refused_until"]:
        raise Refused("sold_out")
    stamp(holder, f"{order['key']}.{step}")


@plugin.http(
    "POST",
    "/order",
    on=lambda request: request.json()["user"] or "unknown",
    key=lambda request: request.json()["key"],
    verify=verify,
)
def take_order(ctx: Context, me: Player, request: HttpRequest) -> Reply | None:
    order = request.json()
    take_step(ctx, me, order, "paid")
    if "booked" not in order["steps"]:
        return None
    return ctx.call(ctx.objects.named(Vault, "orders"), book_order, then=thank_buyer, order=order)


@plugin.internal(create=True)
def book_order(ctx: Context, me: Vault, order: dict[str, Any]) -> None:
    take_step(ctx, me, order, "booked")


@plugin.internal
def thank_buyer(ctx: Context, me: Player, result: Result, order: dict[str, Any]) -> Result:
    if result.ok:
        take_step(ctx, me, order, "thanked")
    return result
