"""Requests to the App Store Server API and to `verifyReceipt`. Apple's client takes no other transport."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import jwt
import msgspec
from appstoreserverlibrary.api_client import APIError
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey

from connserver.errors import Refused
from connserver.plugin.providers import ProviderError, ProviderUnavailable
from connserver.plugin.secrets import secret
from connserver.providers.http import MAX_RETRY_S, RETRY_S, HttpService, Response
from connserver.providers.pasted import read_private_key, trim

TITLE: Final = "the App Store"
API_URLS: Final = {False: "https://api.storekit.apple.com", True: "https://api.storekit-sandbox.apple.com"}
RECEIPT_URLS: Final = {False: "https://buy.itunes.apple.com", True: "https://sandbox.itunes.apple.com"}
HISTORY_S: Final = {False: 179 * 86_400.0, True: 29.5 * 86_400.0}
"""How far back notifications are requested. As for the URLs, the key says whether it is the sandbox."""
TOKEN_LIFETIME_S: Final = 300
NOT_FOUND: Final = (APIError.TRANSACTION_ID_NOT_FOUND, APIError.INVALID_TRANSACTION_ID)
RETRYABLE: Final = (
    APIError.ACCOUNT_NOT_FOUND_RETRYABLE,
    APIError.APP_NOT_FOUND_RETRYABLE,
    APIError.ORIGINAL_TRANSACTION_ID_NOT_FOUND_RETRYABLE,
    APIError.PAGINATION_TOKEN_EXPIRED,  # the next poll starts from the first page
)
# The statuses of verifyReceipt. Any other is an outage.
VALID: Final = 0
WRONG_SHARED_SECRET: Final = 21004
FROM_SANDBOX: Final = 21007
INVALID: Final = (21002, 21003, 21010)


class NotReleased(ProviderUnavailable):
    """Only the sandbox accepts the key, as before an app's first release, which includes its review."""


class ReceiptItem(msgspec.Struct):
    transaction_id: str
    original_transaction_id: str
    product_id: str
    cancellation_date: str = ""


class AppReceipt(msgspec.Struct):
    """A verified StoreKit 1 receipt. It lists a customer's unlocks and unfinished consumables."""

    bundle_id: str
    in_app: tuple[ReceiptItem, ...] = ()
    is_sandbox: bool = False


class ServerApi:
    """Calls Apple for one app. It returns signed data without verifying it."""

    def __init__(
        self, bundle_id: str, key_id: str, issuer_id: str, key_secret: str, url: str, timeout_s: float
    ) -> None:
        self.bundle_id = trim(bundle_id)
        self._issuer_id = trim(issuer_id).lower()
        self._key_id = trim(key_id).removeprefix("SubscriptionKey_").removesuffix(".p8")
        self._key_secret = key_secret
        test_urls = {False: url, True: f"{url}/sandbox"}
        self._api_urls = test_urls if url else API_URLS
        self._receipt_urls = test_urls if url else RECEIPT_URLS
        # Each endpoint has its own rate limit in each environment.
        self._http: dict[tuple[str, bool], HttpService] = defaultdict(lambda: _Service(TITLE, timeout_s))

    def check_settings(self) -> None:
        """Raise `ProviderError` unless Apple accepts the key for the bundle ID."""
        self.transaction("0", sandbox=True)

    def transaction(self, transaction_id: str, sandbox: bool, bundle_id: str = "") -> str | None:
        """Return a signed transaction, or None if Apple does not know it. `bundle_id` names another app."""
        reply = self._request("GET", f"transactions/{transaction_id}", sandbox, bundle_id)
        if reply is None:
            return None
        return reply.get("signedTransactionInfo") or ""

    def order(self, order_id: str) -> Sequence[str]:
        """Return the signed transactions on an invoice."""
        reply = self._request("GET", f"lookup/{order_id}", sandbox=False)
        if reply is None:
            return ()
        return reply.get("signedTransactions") or ()

    def notifications(
        self, kinds: Sequence[str], since: float, until: float, page: str, sandbox: bool
    ) -> tuple[Sequence[Any], str]:
        """Return a page of the history. A query has one kind, so the pages go through `kinds` in turn."""
        now = time.time()
        since = min(max(since, now - HISTORY_S[sandbox]), now - 60)
        # A pagination token belongs to one query, so the page carries the query's dates.
        page = page or f"{kinds[0]} {since * 1000:.0f} {max(until, now) * 1000:.0f} "
        kind, start, end, token = page.split(" ", 3)
        query = {"notificationType": kind, "startDate": int(start), "endDate": int(end)}
        params = {"paginationToken": token} if token else {}
        reply = self._request("POST", "notifications/history", sandbox, params=params, json=query) or {}
        records = reply.get("notificationHistory") or ()
        if reply.get("hasMore"):
            return records, f"{kind} {start} {end} {reply['paginationToken']}"
        if kind == kinds[-1]:
            return records, ""
        next_kind = kinds[kinds.index(kind) + 1]
        return records, f"{next_kind} {start} {end} "

    def verify_app_receipt(self, receipt: str, password_secret: str) -> AppReceipt | None:
        """Return the contents of any app's StoreKit 1 receipt, or None if Apple does not confirm it."""
        body = {"receipt-data": receipt}
        if password_secret:
            body["password"] = trim(secret(password_secret))
        for sandbox in (False, True):
            http = self._http["verifyReceipt", sandbox]
            url = self._receipt_urls[sandbox]
            reply = http.json(http.request("POST", f"{url}/verifyReceipt", json=body))
            if (status := reply.get("status")) != FROM_SANDBOX:
                break
        if status in INVALID:
            return None
        if status == WRONG_SHARED_SECRET:  # not an incident, because another app's receipt can cause it
            raise Refused(
                "unsupported_receipt",
                "the App Store needs the shared secret for this receipt; check AppStore's shared_secret",
            )
        if status == VALID:
            with suppress(msgspec.ValidationError):
                contents = msgspec.convert(reply.get("receipt"), AppReceipt)
                return msgspec.structs.replace(contents, is_sandbox=sandbox)
        raise ProviderUnavailable(TITLE, "has failed to verify a StoreKit 1 receipt")

    def _request(
        self, method: str, path: str, sandbox: bool, bundle_id: str = "", **options: Any
    ) -> dict[str, Any] | None:
        http = self._http[path.partition("/")[0], sandbox]
        url = self._api_urls[sandbox]
        headers = {"Authorization": f"Bearer {self._token(bundle_id or self.bundle_id)}"}
        response = http.request(method, f"{url}/inApps/v1/{path}", headers=headers, **options)
        reply = {} if response.status_code == 401 else http.json(response)  # a 401 is not JSON
        if response.status_code == 200:
            return reply
        code = reply["errorCode"] if isinstance(reply.get("errorCode"), int) else response.status_code
        if code in NOT_FOUND:
            return None
        if code in RETRYABLE:
            raise ProviderUnavailable(TITLE, f"has failed with error {code}")
        if code == 401 and not sandbox and not bundle_id:
            self.check_settings()  # this raises if the sandbox rejects the key too
            raise NotReleased(TITLE, "accepts only sandbox requests, as it does until an app's first release")
        raise ProviderError(
            f"{TITLE} has rejected a request with error {code}; check AppStore's bundle_id "
            f"({self.bundle_id!r}), key_id and issuer_id, and the secret {self._key_secret}"
        )

    def _token(self, bundle_id: str) -> str:
        name = self._key_secret
        now = int(time.time())
        key = read_private_key(secret(name))
        if not isinstance(key, EllipticCurvePrivateKey) or key.curve.name != "secp256r1":
            raise ProviderError(
                f"the secret {name} is not an App Store key; run `cs-cluster secret set {name} --file KEY.p8`"
            )
        claims = {"iss": self._issuer_id, "aud": "appstoreconnect-v1", "bid": bundle_id}
        return jwt.encode({**claims, "exp": now + TOKEN_LIFETIME_S}, key, "ES256", {"kid": self._key_id})


class _Service(HttpService):
    def retry_after_s(self, response: Response) -> float:
        """Apple's Retry-After is a Unix time in milliseconds."""
        value = response.headers.get("Retry-After", "")
        if not value.isdecimal():
            return RETRY_S
        wait_s = float(value) / 1000 - time.time()
        return min(max(wait_s, 1.0), MAX_RETRY_S)
