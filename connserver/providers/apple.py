"""In-app purchases on Apple's App Store."""

from __future__ import annotations

import re
import time
from base64 import b64decode
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache
from hashlib import sha256
from math import ceil
from typing import Any, Final

import jwt
import requests
from appstoreserverlibrary.api_client import APIError, BaseAppStoreServerAPIClient
from appstoreserverlibrary.models.Environment import Environment
from appstoreserverlibrary.models.JWSTransactionDecodedPayload import JWSTransactionDecodedPayload as Payload
from appstoreserverlibrary.signed_data_verifier import SignedDataVerifier, VerificationException

from connserver import telemetry
from connserver.errors import Refused
from connserver.parts.purchases.stores import Refund, SandboxAccess, Store, Transaction
from connserver.plugin.providers import ProviderError, ProviderUnavailable
from connserver.plugin.secrets import secret
from connserver.providers.http import MAX_RETRY_S, RETRY_S, TIMEOUT_S, HttpService

TITLE: Final = "the App Store"
APPLE_ROOT_CA_G3: Final = "63343abfb89a6a03ebb57e9b3f5fa7be7c4f5c756f3017b3a8c488c3653e9179"
MAX_RECEIPT_CHARS: Final = 16_384
ENVIRONMENTS: Final = {False: Environment.PRODUCTION, True: Environment.SANDBOX}
"""By `sandbox`. Never add Xcode or LocalTesting, for which Apple's verifier skips the signature."""
RETRYABLE: Final = (
    APIError.ACCOUNT_NOT_FOUND_RETRYABLE,
    APIError.APP_NOT_FOUND_RETRYABLE,
    APIError.ORIGINAL_TRANSACTION_ID_NOT_FOUND_RETRYABLE,
    APIError.PAGINATION_TOKEN_EXPIRED,  # the next poll starts from the first page
)
ONE_TIME_TYPES: Final = ("Consumable", "Non-Consumable")
REFUND_KINDS: Final = ("REFUND", "REVOKE", "REFUND_REVERSED")
NOT_FOUND: Final = (APIError.TRANSACTION_ID_NOT_FOUND, APIError.INVALID_TRANSACTION_ID)
MALFORMED: Final = (jwt.PyJWTError, LookupError, TypeError, ValueError)

log = telemetry.get_logger(__name__)


class AppStore(Store):
    """The store `"apple"`. A receipt is the `jwsRepresentation` of a StoreKit 2 transaction.

    * `key_id`, `issuer_id`: identify an In-App Purchase key from App Store Connect.
    * `key_secret`: the name of the secret that holds the key's `.p8` file.
    * `roots`: the SHA-256 fingerprints of the trusted root certificates, in hexadecimal.
    * `sandbox_access`: who can make test purchases; see `Store`.
    * `url`: a test server to use instead of Apple's, with its sandbox under `/sandbox`.
    """

    name = "apple"

    def __init__(
        self,
        bundle_id: str,
        *,
        key_id: str,
        issuer_id: str,
        key_secret: str = "APP_STORE_KEY",
        sandbox_access: SandboxAccess | None = None,
        roots: Sequence[str] = (APPLE_ROOT_CA_G3,),
        url: str = "",
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self._roots = {root.replace(":", "").lower() for root in roots}
        if {len(root) for root in self._roots} != {64}:
            raise ValueError("AppStore: roots must be a list of SHA-256 fingerprints in hexadecimal")
        self.secrets = (key_secret,)
        self.sandbox_access = sandbox_access
        self._bundle_id, self._key_id, self._issuer_id = bundle_id, key_id, issuer_id
        self._url = url.rstrip("/")
        # Each endpoint has its own rate limit in each environment.
        self._http: dict[tuple[str, bool], HttpService] = defaultdict(lambda: _Service(TITLE, timeout_s))

    def development_settings(self) -> list[str]:
        return ["`url` is a test server; remove that option"] if self._url else []

    def verify(self, receipt: str, sandbox: bool) -> Transaction:
        signed = self._decode(receipt)
        if signed is None:
            raise Refused("bad_receipt", "this is not a transaction that the App Store signed for this app")
        is_sandbox = signed.environment == Environment.SANDBOX
        if is_sandbox and not sandbox:
            raise Refused("sandbox", "only testers can redeem test purchases")
        if signed.rawType not in ("Consumable", "Non-Consumable"):
            raise Refused("bad_receipt", "subscriptions are not supported")
        # The receipt may have been signed before a refund. A restored copy has the state of its original.
        reply = self._request("GET", f"transactions/{signed.originalTransactionId}", is_sandbox)
        current = self._decode(reply.get("signedTransactionInfo", ""), online=True)
        if current is None:  # the verifier reports most OCSP outages like an invalid signature
            raise ProviderUnavailable(TITLE, "or its OCSP responder has not confirmed the purchase")
        return _transaction(current)

    def refunds(self, since: float, until: float, page: str, sandbox: bool) -> tuple[Sequence[Refund], str]:
        records, page = self._history(REFUND_KINDS, since, until, page, sandbox)
        refunds = []
        for kind, at, transaction in self._read_notifications(records):
            if kind == "REFUND_REVERSED":
                refunds.append(Refund(transaction.id, quantity=0, at=at))
            elif transaction.refunded:
                refunds.append(Refund(transaction.id, quantity=transaction.refunded, at=at))
        return refunds, page

    def list_sales(self, since: float, until: float, page: str) -> tuple[Sequence[Transaction], str]:
        records, page = self._history(("ONE_TIME_CHARGE",), since, until, page, sandbox=False)
        return [transaction for _, _, transaction in self._read_notifications(records)], page

    def find_order(self, order_number: str) -> Sequence[Transaction]:
        number = order_number.strip().upper()
        if not re.fullmatch("[0-9A-Z]{1,40}", number):
            return []
        if number.isdecimal():
            reply = self._request("GET", f"transactions/{number}", False)
            signed = self._decode(reply.get("signedTransactionInfo", ""))
            return [_transaction(signed)] if signed else []
        reply = self._request("GET", f"lookup/{number}", False)
        items = filter(None, map(self._decode, reply.get("signedTransactions") or ()))
        return [replace(_transaction(signed), order_number=number) for signed in items]

    def _history(
        self, kinds: Sequence[str], since: float, until: float, page: str, sandbox: bool
    ) -> tuple[Sequence[Any], str]:
        """Return a page of notifications. A query has one kind, so the pages go through `kinds` in turn."""
        now = time.time()
        since = min(max(since, now - (29.5 if sandbox else 179) * 86_400), now - 60)
        # A pagination token belongs to one query, so the page carries the query's dates.
        page = page or f"{kinds[0]} {since * 1000:.0f} {max(until, now) * 1000:.0f} "
        kind, start, end, token = page.split(" ", 3)
        query = {"notificationType": kind, "startDate": int(start), "endDate": int(end)}
        params = {"paginationToken": token} if token else {}
        reply = self._request("POST", "notifications/history", sandbox, params=params, json=query)
        records = reply.get("notificationHistory") or ()
        if reply.get("hasMore"):
            return records, f"{kind} {start} {end} {reply['paginationToken']}"
        return records, "" if kind == kinds[-1] else f"{kinds[kinds.index(kind) + 1]} {start} {end} "

    def _read_notifications(self, records: Sequence[Any]) -> Iterator[tuple[str, float, Transaction]]:
        """Yield the kind, the time and the transaction of each notification about a one-time purchase."""
        for record in records:
            signed = None
            with suppress(*MALFORMED):
                notification = _unverified(record["signedPayload"])  # its transaction has its own signature
                kind, at = notification["notificationType"], notification["signedDate"] / 1000
                signed = self._decode(notification["data"]["signedTransactionInfo"])
            if signed is None:
                log.warning("purchases.refund_unreadable", store=self.name)
            elif signed.rawType in ONE_TIME_TYPES:
                yield kind, at, _transaction(signed)

    def _decode(self, jws: str, online: bool = False) -> Payload | None:
        """Verify a transaction. `online` is only for new ones, as it rejects an expired chain."""
        with suppress(VerificationException, RecursionError, *MALFORMED):
            if len(jws) > MAX_RECEIPT_CHARS:
                return None
            root = b64decode(jwt.get_unverified_header(jws)["x5c"][2])
            if sha256(root).hexdigest() in self._roots:
                sandbox = _unverified(jws)["environment"] == "Sandbox"
                verifier = _verifier(root, self._bundle_id, sandbox, online)
                return verifier.verify_and_decode_signed_transaction(jws)
        return None

    def _request(self, method: str, path: str, sandbox: bool, **options: Any) -> dict[str, Any]:
        url, headers = self._endpoint(sandbox)
        http = self._http[method, sandbox]
        response = http.request(method, f"{url}/inApps/v1/{path}", headers=headers, **options)
        reply = {} if response.status_code == 401 else http.json(response)  # a 401 is not JSON
        if response.status_code == 200:
            return reply
        code = reply["errorCode"] if isinstance(reply.get("errorCode"), int) else response.status_code
        if code in NOT_FOUND:
            return {}
        if code in RETRYABLE:
            raise ProviderUnavailable(TITLE, f"has failed with error {code}")
        remedy = f"check AppStore's bundle_id, key_id and issuer_id, and the secret {self.secrets[0]}"
        raise ProviderError(f"{TITLE} has rejected a request with error {code}; {remedy}")

    def _endpoint(self, sandbox: bool) -> tuple[str, dict[str, str]]:
        """Return the API's URL and signed headers. Apple's client cannot be given another transport."""
        name = self.secrets[0]
        key, environment = secret(name).encode(), ENVIRONMENTS[sandbox]
        with suppress(*MALFORMED):
            client = BaseAppStoreServerAPIClient(
                key, self._key_id, self._issuer_id, self._bundle_id, environment
            )
            url = self._url + ("/sandbox" if sandbox else "") if self._url else client._get_full_url("")
            return url, client._get_headers()
        raise ProviderError(
            f"the secret {name} is not an App Store key; run `cs-cluster secret set {name} --file KEY.p8`"
        )


class _Service(HttpService):
    def retry_after_s(self, response: requests.Response) -> float:
        """Apple's Retry-After is a Unix time in milliseconds."""
        value = response.headers.get("Retry-After", "")
        return min(max(float(value) / 1000 - time.time(), 1.0), MAX_RETRY_S) if value.isdecimal() else RETRY_S


@cache  # a verifier remembers OCSP results for 15 minutes
def _verifier(root: bytes, bundle_id: str, sandbox: bool, online: bool) -> SignedDataVerifier:
    # The app's numeric ID is a required argument, but transactions do not contain it.
    return SignedDataVerifier([root], online, ENVIRONMENTS[sandbox], bundle_id, app_apple_id=0)


def _unverified(jws: str) -> dict[str, Any]:
    return jwt.decode(jws, options={"verify_signature": False})


def _transaction(signed: Payload) -> Transaction:
    assert signed.originalTransactionId and signed.productId
    quantity = signed.quantity or 1
    revoked = (signed.revocationPercentage or 100_000) if signed.revocationDate else 0  # in 0.001 %
    is_sandbox = signed.environment == Environment.SANDBOX
    is_shared = signed.rawInAppOwnershipType == "FAMILY_SHARED"
    return Transaction(
        id=("sandbox-" if is_sandbox else "") + signed.originalTransactionId,  # their numbers could collide
        product=signed.productId,
        quantity=quantity,
        refunded=ceil(round(quantity * revoked / 100_000, 3)),  # 66.667 % of three units are two
        account="" if is_shared else signed.appAccountToken or "",  # a family member is not the buyer
        at=signed.purchaseDate / 1000 if signed.purchaseDate else None,
        is_sandbox=is_sandbox,
        is_shared=is_shared,
    )
