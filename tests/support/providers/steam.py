"""A local Steamworks Web API: ISteamUserAuth, ISteamMicroTxn and its sandbox.

Valve does not document the error for an unknown or repeated order ID. This server assumes 3.
"""

from __future__ import annotations

import os
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from tests.support.providers.server import ProviderServer, Reply, Request

APP_ID = 1234560
KEY = "FEDCBA9876543210FEDCBA9876543210"
TIME_FORMAT = "%Y-%m-%dT%H:%M:%SZ"


@dataclass
class SteamUser:
    currency: str = "USD"
    status: str = "Active"
    is_online: bool = True
    is_banned: bool = False
    borrowed_from: str = ""


@dataclass
class SteamOrder:
    """`amount` is the total. `refunded` counts units."""

    id: str
    buyer: str
    changed_at: float
    item: int = 1
    quantity: int = 1
    amount: int = 199
    currency: str = "USD"
    status: str = "Init"
    is_sandbox: bool = False
    is_charged: bool = False
    refunded: int = 0

    def json(self) -> dict[str, Any]:
        lines = {self.status: self.quantity}
        if self.status == "PartialRefund":
            lines = {"Refunded": self.refunded, "Succeeded": self.quantity - self.refunded}
        price = self.amount // self.quantity
        return {
            **self.ids(),
            "steamid": self.buyer,
            "status": self.status,
            "currency": self.currency,
            "time": datetime.fromtimestamp(self.changed_at, UTC).strftime(TIME_FORMAT),
            "country": "US",
            "items": [
                {"itemid": self.item, "qty": count, "amount": price * count, "vat": 0, "itemstatus": status}
                for status, count in lines.items()
            ],
        }

    def ids(self) -> dict[str, str]:
        return {"orderid": self.id, "transid": str(2**64 - 1 - int(self.id))}


def success(**params: Any) -> Reply:
    return Reply({"response": {"result": "OK", "params": params}})


def failure(code: int, description: str = "Failed") -> Reply:
    return Reply({"response": {"result": "Failure", "error": {"errorcode": code, "errordesc": description}}})


class SteamServer(ProviderServer):
    """The controls can be called from any thread. `clock` dates the orders.

    Like Steam, it refuses a second open order of a user (unless `one_open_order` is cleared), may cut reports
    short (at `report_limit`), and throttles a client that keeps sending a wrong key.
    """

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        super().__init__()
        self.clock = clock
        self.users: defaultdict[str, SteamUser] = defaultdict(SteamUser)
        self.orders: dict[str, SteamOrder] = {}
        self.one_open_order = True
        self.report_limit = 50_000
        self._tickets: dict[str, tuple[str, str, int]] = {}
        self._wrong_keys = 0

    def ticket(self, steam_id: str, identity: str = "connserver", app_id: int = APP_ID) -> str:
        ticket = os.urandom(2560).hex()
        self._tickets[ticket] = steam_id, identity, app_id
        return ticket

    def approve(self, order_id: str) -> None:
        self._change(order_id, "Approved", "Init")

    def deny(self, order_id: str) -> None:
        self._change(order_id, "Failed", "Init")

    def refund(self, order_id: str, units: int | None = None, status: str = "Refunded") -> None:
        """Refund a charged order. `units` is the total refunded so far, by default all."""
        with self.lock:
            order = self.orders[order_id]
            units = units or order.quantity
            status = "PartialRefund" if units < order.quantity else status
            self._change(order_id, status, "Succeeded", "PartialRefund")
            order.refunded = units

    def charge_back(self, order_id: str) -> None:
        self.refund(order_id, status="Chargedback")

    def charged(self, buyer: str = "") -> list[SteamOrder]:
        """Return the orders for which real money was taken, even if it was refunded."""
        with self.lock:
            orders = [order for order in self.orders.values() if buyer in ("", order.buyer)]
            return [order for order in orders if order.is_charged and not order.is_sandbox]

    def answer(self, request: Request) -> Reply:
        fields = request.form if request.method == "POST" else request.query
        if request.headers.get("x-webapi-key", fields.get("key")) != KEY or fields.get("appid") != str(
            APP_ID
        ):
            self._wrong_keys += 1
            if self._wrong_keys >= 5:
                self.quota = 0
            return Reply(b"<h1>Forbidden</h1>", 403)
        routes = {
            "/ISteamUserAuth/AuthenticateUserTicket/v1/": ("GET", self._authenticate),
            "/ISteamMicroTxn/GetUserInfo/v2/": ("GET", self._user_info),
            "/ISteamMicroTxn/InitTxn/v3/": ("POST", self._initiate),
            "/ISteamMicroTxn/QueryTxn/v3/": ("GET", self._query),
            "/ISteamMicroTxn/FinalizeTxn/v2/": ("POST", self._finalize),
            "/ISteamMicroTxn/GetReport/v5/": ("GET", self._report),
        }
        if (path := request.path.replace("TxnSandbox/", "Txn/")) not in routes:
            return Reply(status=404)
        method, handler = routes[path]
        try:
            return handler(fields, path != request.path) if method == request.method else Reply(status=405)
        except KeyError, ValueError:
            return Reply(b"<h1>Bad Request</h1>", 400)

    def _change(self, order_id: str, status: str, *expected: str) -> None:
        with self.lock:
            order = self.orders[order_id]
            assert order.status in expected, f"{order} cannot become {status}"
            order.status, order.changed_at = status, self.clock()

    def _authenticate(self, fields: dict[str, str], sandbox: bool) -> Reply:
        steam_id, identity, app_id = self._tickets.get(fields["ticket"].lower(), ("", "", APP_ID))
        if not steam_id or app_id != APP_ID or fields.get("identity", identity) != identity:
            code = 101 if app_id == APP_ID else 102
            return Reply({"response": {"error": {"errorcode": code, "errordesc": "Invalid ticket"}}})
        user = self.users[steam_id]
        params = {"result": "OK", "steamid": steam_id, "ownersteamid": user.borrowed_from or steam_id}
        return Reply(
            {"response": {"params": params | {"vacbanned": False, "publisherbanned": user.is_banned}}}
        )

    def _user_info(self, fields: dict[str, str], sandbox: bool) -> Reply:
        user = self.users[fields["steamid"]]
        return success(state="WA", country="US", currency=user.currency, status=user.status)

    def _initiate(self, fields: dict[str, str], sandbox: bool) -> Reply:
        order_id, buyer, currency = fields["orderid"], fields["steamid"], fields["currency"]
        item, quantity, amount = (int(fields[f"{name}[0]"]) for name in ("itemid", "qty", "amount"))
        is_valid = (
            fields["itemcount"] == "1"
            and fields["language"]
            and 0 < quantity < 2**15
            and 0 < len(fields["description[0]"]) <= 128
        )
        if not is_valid or order_id in self.orders:
            return failure(3)
        if not self.users[buyer].is_online:
            return failure(7)
        open_orders = (order for order in self.orders.values() if order.status == "Init")
        if self.one_open_order and any(order.buyer == buyer for order in open_orders):
            return failure(107)
        order = SteamOrder(
            order_id, buyer, self.clock(), item, quantity, amount, currency, is_sandbox=sandbox
        )
        self.orders[order_id] = order
        return success(**order.ids())

    def _query(self, fields: dict[str, str], sandbox: bool) -> Reply:
        order = self.orders.get(fields.get("orderid") or str(2**64 - 1 - int(fields["transid"])))
        return success(**order.json()) if order and order.is_sandbox == sandbox else failure(3)

    def _finalize(self, fields: dict[str, str], sandbox: bool) -> Reply:
        order = self.orders.get(fields["orderid"])
        if not order or order.is_sandbox != sandbox:
            return failure(3)
        if order.status != "Approved":
            return failure({"Init": 5, "Failed": 10}.get(order.status, 6))
        self._change(order.id, "Succeeded", "Approved")
        order.is_charged = True
        return success(**order.ids())

    def _report(self, fields: dict[str, str], sandbox: bool) -> Reply:
        start = datetime.strptime(fields["time"], TIME_FORMAT).replace(tzinfo=UTC).timestamp()
        orders = sorted(self.orders.values(), key=lambda order: order.changed_at)
        orders = [order for order in orders if order.changed_at >= start and order.is_sandbox == sandbox]
        del orders[min(int(fields.get("maxresults", 1000)), self.report_limit) :]
        return success(count=len(orders), orders=[order.json() for order in orders])
