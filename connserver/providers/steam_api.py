"""Requests to the Steamworks Web API, and the types of its replies. The key is sent only in a header."""

from __future__ import annotations

import re
import time
from contextlib import suppress
from datetime import datetime
from enum import IntEnum
from typing import Annotated, Any, Final

import msgspec

from connserver.parts import Refund
from connserver.plugin.providers import ProviderError, ProviderUnavailable
from connserver.plugin.secrets import is_secret_name, secret
from connserver.providers.http import HttpService
from connserver.providers.pasted import trim

URL: Final = "https://partner.steam-api.com"
REJECTED_KEY_PAUSE_S: Final = 60.0
REVERSED: Final = ("Refunded", "Chargedback", "RefundedSuspectedFraud", "RefundedFriendlyFraud")


class Code(IntEnum):
    """The error codes that decide what happens next."""

    FAILED = 2
    INVALID_PARAMETER = 3
    INTERNAL_ERROR = 4
    NOT_APPROVED = 5
    COMMITTED = 6
    NO_ACCOUNT = 9
    DENIED = 10
    TOO_LATE = 101
    NOT_ALLOWED = 103


class WebApi:
    """Calls the methods for one app. `permission` is the one that they require of the key."""

    def __init__(self, app_id: int, key_secret: str, permission: str, url: str, timeout_s: float) -> None:
        if not is_unsigned(trim(app_id), 32):
            raise ValueError("app_id is not a Steam app ID; use the number in the URL of your store page")
        if not is_secret_name(key_secret) or re.fullmatch("[0-9A-Fa-f]{32}", key_secret):
            raise ValueError('key_secret must be the name of a secret, such as "STEAM_KEY", and not the key')
        self.app_id = int(trim(app_id))
        self._key_secret = key_secret
        self._permission = permission
        self._url = url.rstrip("/")
        self._http = HttpService("Steam", timeout_s)
        self._rejected_until: dict[int, float] = {}

    def development_settings(self) -> list[str]:
        problems = []
        if self.app_id == 480:
            problems.append("app_id is 480, Valve's example game; use your own")
        if self._url != URL:
            problems.append(f"url is not {URL}; remove the option")
        return problems

    def call[T](self, method: str, path: str, arguments: dict[str, Any], result: type[T]) -> T | Failure:
        """Return the `params` of the reply, or its error. 64-bit numbers arrive as strings."""
        key = trim(secret(self._key_secret))
        attempt = hash((key, path.partition("/")[0]))  # a rejection by the sandbox must not stop real sales
        is_valid_header = re.fullmatch("[!-~]+", key) is not None
        was_just_rejected = time.monotonic() < self._rejected_until.get(attempt, 0)
        if not is_valid_header or was_just_rejected:
            raise self._key_error()
        options: dict[str, Any] = {
            "params" if method == "GET" else "data": {"appid": self.app_id, **arguments}
        }
        response = self._http.request(
            method, f"{self._url}/{path}/", headers={"x-webapi-key": key}, **options
        )
        if response.status_code in (401, 403):  # Steam throttles an address that keeps sending these
            self._rejected_until[attempt] = time.monotonic() + REJECTED_KEY_PAUSE_S
            raise self._key_error()
        if not response.ok:
            raise ProviderError(
                f"Steam has answered {path} with HTTP {response.status_code}; check app_id and url"
            )
        with suppress(msgspec.ValidationError):
            reply = msgspec.convert(self._http.json(response).get("response"), _Reply, strict=False)
            if reply.error:
                return Failure(reply.error.errorcode, reply.error.errordesc.replace(key, "…")[:200])
            if reply.params.get("result", reply.result) == "OK":  # ISteamUserAuth nests the result
                return msgspec.convert(reply.params, result, strict=False)
        raise ProviderUnavailable("Steam", "has sent an invalid reply")

    def _key_error(self) -> ProviderError:
        return ProviderError(
            f"Steam does not accept the secret {self._key_secret}; run `cs-cluster secret set "
            f"{self._key_secret}` with a publisher Web API key that has the {self._permission} permission "
            f"for app {self.app_id} and allows this machine's IP address"
        )


class Failure(msgspec.Struct):
    errorcode: int
    errordesc: str = ""

    def exception(self, action: str) -> Exception:
        if self.errorcode in (Code.FAILED, Code.INTERNAL_ERROR, Code.COMMITTED, Code.NO_ACCOUNT):
            return ProviderUnavailable("Steam", f"has failed to {action} (error {self.errorcode})")
        return ProviderError(
            f"Steam refuses to {action} (error {self.errorcode}: {self.errordesc!r}); check app_id, the "
            "catalog and the app's settings in Steamworks"
        )


class _Reply(msgspec.Struct):
    result: str = ""
    params: dict[str, Any] = msgspec.field(default_factory=dict)
    error: Failure | None = None


class User(msgspec.Struct):
    steamid: Annotated[int, msgspec.Meta(gt=0)]
    ownersteamid: int = 0
    publisherbanned: bool = False


class Wallet(msgspec.Struct):
    currency: str = ""
    status: str = ""


class Accepted(msgspec.Struct):
    orderid: int


class _Item(msgspec.Struct):
    itemid: int
    qty: int
    itemstatus: str = ""


class SteamOrder(msgspec.Struct):
    """`orderid` is 0 for a sale that began in the Steam store. In a report, `time` is its last change."""

    orderid: int
    transid: int
    status: str
    time: Annotated[datetime, msgspec.Meta(tz=True)]
    items: tuple[_Item, ...] = ()
    steamid: int = 0
    timecreated: Annotated[datetime, msgspec.Meta(tz=True)] | None = None

    @property
    def is_from_game(self) -> bool:
        """Whether a game server has placed this order, and it names a product."""
        return bool(self.orderid and self.items)

    @property
    def buyer(self) -> str:
        return str(self.steamid or "")

    @property
    def second(self) -> int:
        return int(self.time.timestamp())

    @property
    def position(self) -> tuple[int, int]:
        return self.second, self.orderid

    @property
    def refunded(self) -> int:
        return sum(item.qty for item in self.items if self.status in REVERSED or item.itemstatus in REVERSED)

    def refund(self) -> Refund:
        quantity = None if self.status in REVERSED else self.refunded
        return Refund(
            str(self.orderid),
            "chargeback" if self.status == "Chargedback" else "refund",
            quantity,
            buyer=self.buyer,
        )


class Report(msgspec.Struct):
    orders: tuple[SteamOrder, ...] = ()


def is_unsigned(text: str, bits: int) -> bool:
    """Whether this is an integer of that size, spelled as Steam spells it."""
    return bool(re.fullmatch("0|[1-9][0-9]{0,19}", text)) and int(text) < 2**bits
