"""In-app purchases on Google Play."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from types import SimpleNamespace
from typing import Any, Final, Literal
from urllib.parse import quote

from google.oauth2.service_account import Credentials

from connserver import telemetry
from connserver.errors import Refused
from connserver.parts.purchases.kinds import digest
from connserver.parts.purchases.stores import Refund, SandboxAccess, Store, Transaction
from connserver.plugin.providers import ProviderError, ProviderUnavailable
from connserver.plugin.secrets import secret
from connserver.providers.http import TIMEOUT_S, HttpService

TITLE: Final = "Google Play"
API_URL: Final = "https://androidpublisher.googleapis.com"
OAUTH_URL: Final = "https://oauth2.googleapis.com"
SCOPE: Final = "https://www.googleapis.com/auth/androidpublisher"
HISTORY_S: Final = 30 * 86_400 - 3600
"""Google's limit, less a margin for clock skew."""
CHARGEBACK: Final = "7"
QUOTA_REASONS: Final = ("quotaExceeded", "dailyLimitExceeded", "rateLimitExceeded", "userRateLimitExceeded")
STATES: Final[dict[str, Literal["paid", "cancelled"]]] = {"PURCHASED": "paid", "CANCELLED": "cancelled"}

is_token: Final = re.compile(r"[\w-][\w.-]{0,2047}", re.ASCII).fullmatch
"""Accepts only a single path segment that no URL parser rewrites."""
log = telemetry.get_logger(__name__)


class GooglePlay(Store):
    """The store `"google"`. A receipt is a purchase token from the Play Billing Library.

    * `package`: the app's package name.
    * `key_secret`: the name of the secret that holds a service account's JSON key.
    * `sandbox_access`: who can make test purchases; see `Store`.
    * `url`: a test server to use instead of Google's, with its OAuth endpoint at `/token`.
    """

    name = "google"

    def __init__(
        self,
        package: str,
        *,
        key_secret: str = "GOOGLE_PLAY_KEY",
        sandbox_access: SandboxAccess | None = None,
        url: str = "",
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self.secrets = (key_secret,)
        self.sandbox_access = sandbox_access
        self._package = quote(package, safe="")
        self._url = url.rstrip("/")
        self._http = HttpService(TITLE, timeout_s)
        self._voided_http = HttpService(TITLE, timeout_s)  # its small quota must not pause purchases
        self._signed_in: tuple[str, Any] = "", None  # the key and its credentials, replaced atomically

    def development_settings(self) -> list[str]:
        return ["`url` is a test server; remove that option"] if self._url else []

    def verify(self, receipt: str, sandbox: bool) -> Transaction:
        purchase = self._purchase(receipt)
        if purchase is None:
            raise Refused("bad_receipt", "Google Play has no one-time purchase with this token in this app")
        if len(purchase["productLineItem"]) > 1 or _offer(purchase).get("rentOfferDetails") is not None:
            raise Refused(
                "bad_receipt", "rentals and purchases of several products at once are not supported"
            )
        return _transaction(receipt, purchase)

    def acknowledge(self, transaction_id: str, product_id: str, permanent: bool) -> None:
        token, action = transaction_id, "acknowledge" if permanent else "consume"
        path = f"purchases/products/{quote(product_id, safe='')}/tokens/{quote(token, safe='')}:{action}"
        if self._request(self._http, "POST", path, json={} if permanent else None) is not None:
            return
        # Google can reject a repetition after a lost reply, with the same error as a premature request.
        purchase = self._purchase(token)
        if purchase is None or _transaction(token, purchase).state == "cancelled":
            return
        is_acknowledged = purchase.get("acknowledgementState") == "ACKNOWLEDGEMENT_STATE_ACKNOWLEDGED"
        is_consumed = _offer(purchase).get("consumptionState") == "CONSUMPTION_STATE_CONSUMED"
        if not (is_consumed or (permanent and is_acknowledged)):
            raise ProviderUnavailable(TITLE, f"cannot {action} the purchase yet")

    def refunds(self, since: float, until: float, page: str, sandbox: bool) -> tuple[Sequence[Refund], str]:
        now = time.time()
        params = {  # endTime defaults to Google's clock, and is rejected if ours is ahead
            "startTime": int(1000 * min(max(since, now - HISTORY_S), now - 60)),
            "includeQuantityBasedPartialRefund": "true",
            "token": page or None,
        }
        reply = self._request(self._voided_http, "GET", "purchases/voidedpurchases", params=params)
        if reply is None and page:  # the next poll starts from the first page
            raise ProviderUnavailable(TITLE, "has rejected a page token")
        if reply is None:
            raise ProviderError(
                f"{TITLE} does not list refunds; check the package name and this machine's clock"
            )
        refunds = list(filter(None, map(self._refund, reply.get("voidedPurchases", ()))))
        return refunds, reply.get("tokenPagination", {}).get("nextPageToken", "")

    def find_order(self, order_number: str) -> Sequence[Transaction]:
        number = order_number.strip().upper()
        order = self._request(self._http, "GET", f"orders/{number}") if is_token(number) else None
        token = (order or {}).get("purchaseToken", "")
        purchase = self._purchase(token)  # an order lacks the account token
        if purchase is None or "testPurchaseContext" in purchase:
            return []
        return [_transaction(token, purchase)]

    def _refund(self, voided: dict[str, Any]) -> Refund | None:
        id, quantity = voided.get("orderId"), voided.get("voidedQuantity") or None
        token = voided.get("purchaseToken", "")
        # voidedQuantity counts only this refund, and earlier ones may be outside the time window.
        if (quantity or not id) and (purchase := self._purchase(token)):
            current = _transaction(token, purchase)
            id = current.id
            if quantity and current.refunded < current.quantity:  # the last refund reports its own reason
                quantity = max(quantity, current.refunded)
        if not id:
            log.warning("purchases.refund_unreadable", store=self.name)
            return None
        return Refund(
            id, "chargeback" if str(voided.get("voidedReason")) == CHARGEBACK else "refund", quantity
        )

    def _purchase(self, token: str) -> dict[str, Any] | None:
        purchase = (
            self._request(self._http, "GET", f"purchases/productsv2/tokens/{token}")
            if is_token(token)
            else None
        )
        if purchase is not None and not purchase.get("productLineItem"):
            raise ProviderUnavailable(TITLE, "has sent a purchase without a product")
        return purchase

    def _request(self, http: HttpService, method: str, path: str, **options: Any) -> dict[str, Any] | None:
        """Return the reply, or None if Google rejects the request's arguments."""
        url = f"{self._url or API_URL}/androidpublisher/v3/applications/{self._package}/{path}"
        for renew in (False, True):  # an access token can be revoked before it expires
            headers = {"Authorization": f"Bearer {self._access_token(renew)}"}
            response = http.request(method, url, headers=headers, **options)
            if (status := response.status_code) != 401:
                break
        if status < 300:
            return http.json(response) if method == "GET" else {}
        reply, reason = http.json(response), ""
        with suppress(LookupError, TypeError):
            reason = reply["error"]["errors"][0]["reason"]
        if reason in QUOTA_REASONS:
            raise ProviderUnavailable(TITLE, "is limiting this server's requests", 60)
        if status == 409:
            raise ProviderUnavailable(TITLE, "is updating the purchase")
        if status in (400, 404, 410) and reason != "applicationNotFound":
            return None
        raise ProviderError(
            f"{TITLE} has denied access to {self._package} (HTTP {status}); check the package name, enable "
            f"the Google Play Android Developer API, and let the service account in {self.secrets[0]} view "
            "financial data and manage orders in Play Console"
        )

    def _access_token(self, renew: bool) -> str:
        key = secret(self.secrets[0])
        cached_key, credentials = self._signed_in
        if renew or key != cached_key or credentials.expired:
            credentials = self._credentials(key)
            credentials.refresh(self._send_assertion)  # unlike before_request, this makes no other lookups
            self._signed_in = key, credentials
        return str(credentials.token)

    def _credentials(self, key: str) -> Any:
        with suppress(LookupError, TypeError, ValueError):  # these can contain the key
            file = json.loads(key)
            # The file's other fields could direct the library to other hosts.
            info = {field: file[field] for field in ("client_email", "private_key", "private_key_id")}
            info["token_uri"] = f"{self._url or OAUTH_URL}/token"
            return Credentials.from_service_account_info(info, scopes=[SCOPE])  # type: ignore[no-untyped-call]
        raise self._key_error("is not a service account's JSON key")

    def _send_assertion(self, url: str, method: str, body: bytes, headers: Any, **_: Any) -> SimpleNamespace:
        """The transport of google-auth. It passes on only successes, as its errors quote replies."""
        response = self._http.request(method, url, data=body, headers=headers)
        reply = self._http.json(response)
        if response.status_code == 200 and reply.get("access_token"):
            return SimpleNamespace(status=200, headers=response.headers, data=response.content)
        if reply.get("error") in (None, "internal_failure", "server_error", "temporarily_unavailable"):
            raise ProviderUnavailable(TITLE, "has not issued an access token")
        raise self._key_error("was rejected by Google, or this machine's clock is wrong")

    def _key_error(self, problem: str) -> ProviderError:
        name = self.secrets[0]
        return ProviderError(
            f"the secret {name} {problem}; run `cs-cluster secret set {name} --file KEY.json`"
        )


def _offer(purchase: dict[str, Any]) -> Any:
    return purchase["productLineItem"][0].get("productOfferDetails", {})


def _transaction(token: str, purchase: dict[str, Any]) -> Transaction:
    product, offer = purchase["productLineItem"][0]["productId"], _offer(purchase)
    state = STATES.get(purchase.get("purchaseStateContext", {}).get("purchaseState"))
    order, paid_at = purchase.get("orderId"), purchase.get("purchaseCompletionTime")
    quantity = offer.get("quantity", 1)
    kept = 0 if state == "cancelled" else offer.get("refundableQuantity", quantity) if order else quantity
    return Transaction(
        # Google neither echoes a token nor promises that it has only one spelling, so the ID of a paid
        # purchase comes from the reply. A promo code has no order.
        id=order or (f"{product}/{purchase.get('regionCode', '')}/{paid_at}" if paid_at else digest(token)),
        token=token,
        product=product,
        state=state or "pending",
        quantity=quantity,
        refunded=quantity - kept if paid_at else 0,
        account=purchase.get("obfuscatedExternalAccountId", ""),
        at=datetime.fromisoformat(paid_at).timestamp() if paid_at else None,
        is_sandbox="testPurchaseContext" in purchase,
    )
