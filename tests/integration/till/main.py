"""Players who buy coins. A payment provider reports payments, and a page shows who opened it."""

from threading import Event
from typing import Any

from connserver import Context, HttpRequest, Object, Plugin, Reply, Result, secret

plugin = Plugin("till", "1.0")


@plugin.kind("player")
class Player(Object):
    coins: int = 0
    payments: int = 0


@plugin.kind("book")
class Book(Object):
    """All payments, in the partition of another object."""

    coins: int = 0
    pages: list[str] = []


def verify(request: HttpRequest) -> None:
    request.verify_hmac(secret("TILL_SECRET"), "X-Signature")


def player(request: HttpRequest) -> str:
    return str(request.json()["player"])


def payment(request: HttpRequest) -> str:
    return str(request.json()["id"])


@plugin.http("POST", "/pay", verify=verify, on=player, key=payment, create=True)
def pay(ctx: Context, me: Player, request: HttpRequest) -> Reply:
    coins = request.json()["coins"]
    me.coins += coins
    return ctx.call(ctx.objects.named(Book, "all"), enter, coins=coins, then=paid)


@plugin.internal(create=True)
def enter(ctx: Context, me: Book, coins: int) -> None:
    me.coins += coins


@plugin.internal
def paid(ctx: Context, me: Player, result: Result) -> int:
    me.payments += 1
    return me.payments


@plugin.method("till.coins")
def coins(ctx: Context, me: Player) -> int:
    return me.coins


@plugin.method("till.advance")
def advance(ctx: Context, me: Player) -> Reply:
    me.coins += 1
    return ctx.call(me, check_credit, then=checked)


@plugin.internal
def check_credit(ctx: Context, me: Player) -> Reply:
    return ctx.background(ask_silent_bank)


@plugin.background
def ask_silent_bank() -> None:
    Event().wait()


@plugin.internal
def checked(ctx: Context, me: Player, result: Result) -> dict[str, Any]:
    if not result.ok:
        me.coins -= 1
    return {"code": result.code}


@plugin.http("POST", "/opened", on="all", create=True)
def opened(ctx: Context, me: Book, request: HttpRequest) -> None:
    me.pages.append(request.json())


@plugin.http("GET", "/opened", on="all", create=True)
def pages(ctx: Context, me: Book, request: HttpRequest) -> list[str]:
    return me.pages


@plugin.http("POST", "/leak")
def leak(ctx: Context, request: HttpRequest) -> None:
    print("printed", secret("LEAKED"))
    ctx.log.info("logged", value=secret("LEAKED"))
    raise ValueError(f"raised {secret('LEAKED')!r}")
