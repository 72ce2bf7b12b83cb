"""Sign-in and purchases through the Steamworks Web API. docs/reference/steam.md has the contracts."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Final, Literal

import msgspec

from connserver.errors import Refused
from connserver.parts import Order, OrderingStore, Product, Refund, SignInProvider, Transaction
from connserver.parts.purchases.stores import SandboxAccess
from connserver.plugin.providers import ProviderError
from connserver.providers.http import TIMEOUT_S
from connserver.providers.pasted import trim
from connserver.providers.steam_api import (
    REVERSED,
    URL,
    Accepted,
    Code,
    Failure,
    Report,
    SteamOrder,
    User,
    Wallet,
    WebApi,
    is_unsigned,
)

MAX_QUANTITY: Final = 2**15 - 1
PAGE_SIZE: Final = 1_000
WALLET_TIMEOUT_S: Final = 2.0
"""A shop screen waits for the currency, and can open without it."""
REPORT_SIZES: Final = (1_000, 10_000, 50_000)
LANGUAGES: Final = (
    "ar bg cs da de el en es es-419 fi fr hu id it ja ko nl no pl pt pt-BR ro ru sv th tr uk vi zh-CN zh-TW"
)
INCREMENTS: Final = {"CRC": 500, "KRW": 1_000, "VND": 50_000} | dict.fromkeys(
    ("CLP", "COP", "IDR", "INR", "JPY", "KZT", "TWD", "UAH", "UYU"), 100
)
STATES: Final[dict[str, Literal["pending", "paid", "cancelled"]]] = {
    "Init": "pending",
    "Approved": "pending",
    "Failed": "cancelled",
    **dict.fromkeys(("Succeeded", "PartialRefund", *REVERSED), "paid"),
}

REFUSALS: Final = {
    7: ("store_offline", "you are not logged in to Steam; start the game from Steam"),
    8: ("wrong_currency", "this product has no price in the currency of your Steam wallet"),
    Code.DENIED: ("cannot_buy", "you have declined the purchase"),
    11: ("cannot_buy", "Steam does not allow purchases from your country"),
    100: ("no_funds", "your Steam wallet has too little money; add funds"),
    102: ("cannot_buy", "your Steam account is disabled; contact Steam Support"),
    Code.NOT_ALLOWED: ("cannot_buy", "your Steam account cannot make purchases; contact Steam Support"),
    104: ("cannot_buy", "Steam has declined the purchase; contact Steam Support"),
    105: ("no_funds", "your Steam account has no payment method; add one"),
    107: ("order_pending", "Steam has another purchase open; answer it in the Steam overlay, or try later"),
}


class SteamSignIn(SignInProvider):
    """Accepts a hexadecimal ticket from `GetAuthTicketForWebApi`. See [Steam](steam.md).

    * `identity`: the string that the client passes to that function.
    * `family_sharing`: whether to accept players who have borrowed the game. They sign in as themselves.
    * `key_secret`: names the secret with your publisher Web API key.

    Example:

        from connserver.providers.steam import SteamSignIn

        accounts = Accounts(plugin, "account", providers=[SteamSignIn(app_id=480)])
    """

    name = "steam"

    def __init__(
        self,
        app_id: int,
        *,
        identity: str = "connserver",
        family_sharing: bool = True,
        key_secret: str = "STEAM_KEY",
        url: str = URL,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        if not identity:  # Steam would accept a ticket that the player has given to another service
            raise ValueError("SteamSignIn: identity is empty; use the argument of GetAuthTicketForWebApi")
        self.identity = identity
        self.family_sharing = family_sharing
        self.secrets = [key_secret]
        self._api = WebApi(app_id, key_secret, "General", url, timeout_s)

    def development_settings(self) -> list[str]:
        return self._api.development_settings()

    def subject(self, token: str) -> str:
        if not re.fullmatch(r"(?:[0-9A-Fa-f]{2}){1,2560}", token):
            raise Refused("bad_token", "a Steam ticket has up to 2,560 bytes, as two hexadecimal digits each")
        arguments = {"ticket": token, "identity": self.identity}
        user = self._api.call("GET", "ISteamUserAuth/AuthenticateUserTicket/v1", arguments, User)
        if isinstance(user, Failure):
            if user.errorcode in (Code.FAILED, Code.INTERNAL_ERROR):
                raise user.exception("check a ticket")
            raise Refused(
                "bad_token",
                f"Steam has rejected the ticket (error {user.errorcode}); get a new one for app "
                f"{self._api.app_id} and the identity {self.identity!r}",
            )
        if user.publisherbanned:
            raise Refused("publisher_banned", "the publisher has banned this Steam account")
        is_borrowed = user.ownersteamid not in (0, user.steamid)
        if is_borrowed and not self.family_sharing:
            raise Refused("borrowed_game", "this game does not support Family Sharing; buy your own copy")
        return str(user.steamid)


class SteamStore(OrderingStore):
    """Sells products for money from the player's Steam wallet. See [Steam](steam.md).

    Each `Product` needs a `title`, `prices` and a number of your choice in `ids`. `key_secret` is as in
    `SteamSignIn`. With `sandbox_access="testers"`, testers' orders are free.

    Example:

        from connserver.providers.steam import SteamStore

        gems = Product(goods={"gems": 100}, title="100 gems", prices={"USD": 199}, ids={"steam": 1})
        stores = [SteamStore(app_id=480)]
    """

    name = "steam"

    def __init__(
        self,
        app_id: int,
        *,
        key_secret: str = "STEAM_KEY",
        sandbox_access: SandboxAccess | None = None,
        url: str = URL,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self.sandbox_access = sandbox_access
        self._receipt_scope = f"steam {app_id}"
        self.secrets = [key_secret]
        self._api = WebApi(app_id, key_secret, "Microtransactions", url, timeout_s)
        self._quick_api = WebApi(
            app_id, key_secret, "Microtransactions", url, min(timeout_s, WALLET_TIMEOUT_S)
        )

    def development_settings(self) -> list[str]:
        return self._api.development_settings()

    def check_product(self, product_id: str, product: Product) -> None:
        if not is_unsigned(product_id, 32):
            raise ValueError(f'Steam needs a 32-bit item ID, not {product_id!r}; set ids={{"steam": 1}}')
        if not 1 <= len(product.title) <= 128:
            raise ValueError(f"Steam item {product_id} needs a title of 1 to 128 characters")
        if not product.prices:
            raise ValueError(f'Steam item {product_id} has no price; set prices={{"USD": 199}} for $1.99')
        for currency, price in product.prices.items():
            if not re.fullmatch("[A-Z]{3}", currency):
                raise ValueError(f"Steam item {product_id} has the currency {currency!r}; use ISO 4217 codes")
            increment = INCREMENTS.get(currency, 1)
            if type(price) is not int or not 0 < price * MAX_QUANTITY < 2**63 or price % increment:
                raise ValueError(
                    f"Steam item {product_id} has the price {price!r} in {currency}; use a positive integer "
                    f"number of hundredths, in steps of {increment}"
                )

    def create_order(self, order: Order) -> None:
        if not is_unsigned(order.buyer, 64):
            raise ProviderError("the buyer is not a Steam ID; pass buyer=accounts.subject to Purchases")
        if not 1 <= order.quantity <= MAX_QUANTITY:
            raise Refused("bad_quantity", f"Steam sells 1 to {MAX_QUANTITY:,} units at a time")
        if (failure := self._initiate(order)) is None:
            return
        # An attempt that was lost in a crash may have created the order, whatever this one's error is.
        try:
            if self._query(order.id, order.is_sandbox):
                return
        except Refused, ProviderError:
            if failure.errorcode not in REFUSALS:  # those tell the player more
                raise
        if failure.errorcode in REFUSALS:
            raise Refused(*REFUSALS[failure.errorcode])
        raise failure.exception(f"create an order for item {order.product_id}")

    def verify(self, receipt: str, sandbox: bool) -> Transaction:
        order = None
        if is_unsigned(receipt, 64):
            order = self._query(receipt, sandbox)
        if order is None or not order.items:
            raise Refused("bad_receipt", "Steam does not know this order")
        if order.status == "Approved":
            order = self._finalize(order, sandbox)
        return _transaction(order, sandbox)

    def wallet_currency(self, buyer: str, sandbox: bool) -> str:
        if not is_unsigned(buyer, 64):
            return ""
        wallet = self._quick_api.call("GET", _path("GetUserInfo/v2", sandbox), {"steamid": buyer}, Wallet)
        return "" if isinstance(wallet, Failure) else wallet.currency

    def refunds(self, since: float, until: float, page: str, sandbox: bool) -> tuple[Sequence[Refund], str]:
        orders, page = self._list_orders(since, until, page, sandbox, lambda order: order.refunded > 0)
        return [order.refund() for order in orders], page

    def list_sales(self, since: float, until: float, page: str) -> tuple[Sequence[Transaction], str]:
        orders, page = self._list_orders(
            since, until, page, False, lambda order: STATES.get(order.status) == "paid"
        )
        return [_transaction(order, False) for order in orders], page

    def find_order(self, order_number: str) -> Sequence[Transaction]:
        number = trim(order_number)
        if not is_unsigned(number, 64):
            return []
        order = self._query(number, sandbox=False, by="transid")  # the number on the invoice
        if order is None:
            order = self._query(number, sandbox=False, by="orderid")
        if order is None or not order.is_from_game:
            return []
        return [_transaction(order, sandbox=False)]

    def _list_orders(
        self, since: float, until: float, page: str, sandbox: bool, matches: Callable[[SteamOrder], bool]
    ) -> tuple[Sequence[SteamOrder], str]:
        # A page is a second, and the last order ID that has been returned of that second.
        second, last_id = int(since), 0
        if page:
            second, last_id = map(int, page.split(":"))
        orders = sorted(self._report(second, sandbox), key=lambda order: order.position)
        if not orders:
            return [], ""
        next_page = max(orders[-1].second, second + 1), 0  # a report may end within its last second
        unread = [order for order in orders if (second, last_id) < order.position < next_page]
        matching = [order for order in unread if order.is_from_game and matches(order)]
        if len(matching) > PAGE_SIZE:
            next_page = matching[PAGE_SIZE - 1].position
        next_second, next_id = next_page
        if next_second > until:
            return matching[:PAGE_SIZE], ""
        return matching[:PAGE_SIZE], f"{next_second}:{next_id}"

    def _initiate(self, order: Order) -> Failure | None:
        buyer = {"steamid": order.buyer}
        wallet = self._api.call("GET", _path("GetUserInfo/v2", order.is_sandbox), buyer, Wallet)
        if isinstance(wallet, Failure):
            return wallet
        if wallet.status.startswith("Locked"):
            return Failure(Code.NOT_ALLOWED)
        currency = order.product.currency_for(wallet.currency)
        languages = (order.language, order.language.partition("-")[0], "en")
        arguments = buyer | {
            "orderid": order.id,
            "language": next(code for code in languages if code in LANGUAGES.split()),
            "currency": currency,
            "itemcount": 1,
            "itemid[0]": order.product_id,
            "qty[0]": order.quantity,
            "amount[0]": order.product.prices[currency] * order.quantity,
            "description[0]": order.product.title,
        }
        reply = self._api.call("POST", _path("InitTxn/v3", order.is_sandbox), arguments, Accepted)
        return reply if isinstance(reply, Failure) else None

    def _query(self, order_id: str, sandbox: bool, by: str = "orderid") -> SteamOrder | None:
        reply = self._api.call("GET", _path("QueryTxn/v3", sandbox), {by: order_id}, SteamOrder)
        if not isinstance(reply, Failure):
            return reply
        if reply.errorcode == Code.INVALID_PARAMETER:  # no other error may make a paid order look unknown
            return None
        raise reply.exception(f"look up order {order_id}")

    def _finalize(self, order: SteamOrder, sandbox: bool) -> SteamOrder:
        """Charge for an order. If the reply is lost, the next `verify` finds that it has succeeded."""
        reply = self._api.call("POST", _path("FinalizeTxn/v2", sandbox), {"orderid": order.orderid}, Accepted)
        if not isinstance(reply, Failure):
            return msgspec.structs.replace(order, status="Succeeded")
        order = self._query(str(order.orderid), sandbox) or order
        if order.status != "Approved":  # a concurrent attempt may have charged
            return order
        if reply.errorcode in (Code.DENIED, Code.TOO_LATE):
            return msgspec.structs.replace(order, status="Failed")
        if reply.errorcode in (Code.NOT_APPROVED, *REFUSALS):
            return order  # it stays pending: the player can, for example, still add funds
        raise reply.exception(f"charge for order {order.orderid}")

    def _report(self, second: int, sandbox: bool) -> Sequence[SteamOrder]:
        """Return all orders that last changed in this second, and some later ones if there are any."""
        start = f"{datetime.fromtimestamp(second, UTC):%Y-%m-%dT%H:%M:%SZ}"
        for size in REPORT_SIZES:  # Steam pages only by time, so one report must hold the whole second
            arguments = {"type": "SETTLEMENT", "time": start, "maxresults": size}
            reply = self._api.call("GET", _path("GetReport/v5", sandbox), arguments, Report)
            if isinstance(reply, Failure):
                raise reply.exception("list orders")
            orders = reply.orders
            if not orders or any(order.second > second for order in orders):
                break
        return orders


def _transaction(order: SteamOrder, sandbox: bool) -> Transaction:
    if order.status not in STATES:
        raise ProviderError(f"Steam reports the unknown status {order.status!r}; upgrade ConnServer")
    return Transaction(
        id=str(order.orderid),
        product=str(order.items[0].itemid),
        state=STATES[order.status],
        quantity=sum(item.qty for item in order.items),
        refunded=order.refunded,
        order_number=str(order.transid),
        at=int((order.timecreated or order.time).timestamp()),
        is_sandbox=sandbox,
        buyer=order.buyer,
    )


def _path(method: str, sandbox: bool) -> str:
    return f"ISteamMicroTxn{'Sandbox' if sandbox else ''}/{method}"
