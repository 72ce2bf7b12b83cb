"""In-app purchases on Google Play."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from types import SimpleNamespace
from typing import Any, Final, Literal, NoReturn
from urllib.parse import quote

from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
from google.auth.crypt import RSASigner
from google.oauth2.service_account import Credentials

from connserver import telemetry
from connserver.errors import Refused
from connserver.parts.purchases.kinds import digest
from connserver.parts.purchases.stores import Refund, SandboxAccess, Store, Transaction
from connserver.plugin.providers import ProviderError, ProviderUnavailable
from connserver.plugin.secrets import secret
from connserver.providers.http import TIMEOUT_S, HttpService
from connserver.providers.pasted import read_json_key, read_private_key, trim
from connserver.providers.receipts import unwrap

TITLE: Final = "Google Play"
API_URL: Final = "https://androidpublisher.googleapis.com"
OAUTH_URL: Final = "https://oauth2.googleapis.com"
SCOPE: Final = "https://www.googleapis.com/auth/androidpublisher"
HISTORY_S: Final = 30 * 86_400 - 3600
"""Google's limit, less a margin for clock skew."""
MIN_TOKEN_CHARS: Final = 32
"""Real tokens have over 100 characters."""
CHARGEBACK: Final = "7"
QUOTA_REASONS: Final = ("quotaExceeded", "dailyLimitExceeded", "rateLimitExceeded", "userRateLimitExceeded")
STATES: Final[dict[str, Literal["paid", "cancelled"]]] = {"PURCHASED": "paid", "CANCELLED": "cancelled"}

is_token: Final = re.compile(r"[\w-][\w.-]{0,2047}", re.ASCII).fullmatch
"""Accepts only a single path segment that no URL parser rewrites."""
log = telemetry.get_logger(__name__)


@dataclass(frozen=True)
class _Rejection:
    """Google does not accept the arguments of a request."""

    status: int
    reason: str


class GooglePlay(Store):
    """The store `"google"`. A receipt is a purchase token, or a [plugin's JSON](google-play.md#the-client).

    * `key_secret`: names the secret with a service account's JSON key.
    * `sandbox_access`: who can make test purchases, by default testers.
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
        self._receipt_scope = f"google {trim(package)}"
        self._package = quote(trim(package), safe="")
        self._may_report_package = True  # until a purchase confirms it, or it has been reported
        self._url = url.rstrip("/")
        self._http = HttpService(TITLE, timeout_s)
        self._voided_http = HttpService(TITLE, timeout_s)  # its small quota must not pause purchases
        self._signed_in: tuple[str, Any] = "", None  # the key and its credentials, replaced atomically

    def development_settings(self) -> list[str]:
        return ["`url` is a test server; remove that option"] if self._url else []

    def verify(self, receipt: str, sandbox: bool) -> Transaction:
        fields = unwrap(receipt)
        token = fields.get("purchasetoken") or fields["receipt"]
        is_order_number = token.startswith("GPA.")
        if is_order_number or not is_token(token):
            raise Refused(
                "unsupported_receipt",
                "this contains no Google Play purchase token; send the token, or the purchase as JSON",
            )
        purchase = self._purchase(token)
        if isinstance(purchase, _Rejection):
            self._refuse(token, fields.get("packagename", self._package), purchase)
        self._may_report_package = False
        return _supported_transaction(token, purchase)

    def acknowledge(self, transaction_id: str, product_id: str, permanent: bool) -> None:
        token = transaction_id
        action = "acknowledge" if permanent else "consume"
        path = f"purchases/products/{quote(product_id, safe='')}/tokens/{quote(token, safe='')}:{action}"
        reply = self._request(self._http, "POST", path, json={} if permanent else None)
        if not isinstance(reply, _Rejection):
            return
        # Google can reject a repetition after a lost reply, with the same error as a premature request.
        purchase = self._purchase(token)
        if isinstance(purchase, _Rejection):
            if purchase.status == 404:  # Google would refund it if we gave up
                raise ProviderUnavailable(TITLE, "does not list the purchase yet")
            return
        if _transaction(token, purchase).state == "cancelled":
            return
        is_acknowledged = purchase.get("acknowledgementState") == "ACKNOWLEDGEMENT_STATE_ACKNOWLEDGED"
        is_consumed = _offer(purchase).get("consumptionState") == "CONSUMPTION_STATE_CONSUMED"
        if permanent and is_acknowledged:
            return
        if not is_consumed:
            raise ProviderUnavailable(TITLE, f"cannot {action} the purchase yet")

    def refunds(self, since: float, until: float, page: str, sandbox: bool) -> tuple[Sequence[Refund], str]:
        now = time.time()
        params = {  # endTime defaults to Google's clock, and is rejected if ours is ahead
            "startTime": int(1000 * min(max(since, now - HISTORY_S), now - 60)),
            "includeQuantityBasedPartialRefund": "true",
            "token": page or None,
        }
        reply = self._request(self._voided_http, "GET", "purchases/voidedpurchases", params=params)
        if isinstance(reply, _Rejection) and page:  # the next poll starts from the first page
            raise ProviderUnavailable(TITLE, "has rejected a page token")
        if isinstance(reply, _Rejection):
            raise ProviderError(
                f"{TITLE} does not list refunds; check the package name and this machine's clock"
            )
        refunds = list(filter(None, map(self._refund, reply.get("voidedPurchases", ()))))
        return refunds, reply.get("tokenPagination", {}).get("nextPageToken", "")

    def find_order(self, order_number: str) -> Sequence[Transaction]:
        number = trim(order_number).upper()
        if not is_token(number):
            return []
        order = self._request(self._http, "GET", f"orders/{number}")
        if isinstance(order, _Rejection):
            return []
        token = order.get("purchaseToken", "")
        purchase = self._purchase(token)  # an order lacks the account token
        if isinstance(purchase, _Rejection) or "testPurchaseContext" in purchase:
            return []
        return [_supported_transaction(token, purchase)]

    def _refuse(self, token: str, package: str, rejection: _Rejection) -> NoReturn:
        """Refuse a token that Google has rejected. `package` is the app that the client has named."""
        if self._may_report_package and package != self._package and self._can_read(package, token):
            self._may_report_package = False
            raise ProviderError(
                f"this purchase is from {package}, but GooglePlay's package is {self._package}; correct it, "
                "unless that app is not meant to use this server"
            )
        if rejection.reason == "purchaseTokenDoesNotMatchPackageName":
            raise Refused(
                "unsupported_receipt", f"this purchase is not from {self._package}, GooglePlay's package"
            )
        if rejection.status == 404:
            raise Refused("unknown_receipt", "Google Play does not know this purchase yet; try again later")
        if rejection.status == 410:
            raise Refused("unsupported_receipt", "Google Play no longer keeps this purchase")
        if len(token) < MIN_TOKEN_CHARS:
            raise Refused("bad_receipt", "Google Play has not issued this token")
        raise Refused(
            "unsupported_receipt",
            "Google Play has no one-time purchase with this token; it may be damaged, or a subscription's",
        )

    def _can_read(self, package: str, token: str) -> bool:
        """Whether a token is from another app to which the service account has access."""
        if not is_token(package):
            return False
        url = self._app_url(package, f"purchases/productsv2/tokens/{token}")
        headers = {"Authorization": f"Bearer {self._access_token(renew=False)}"}
        return self._http.request("GET", url, headers=headers).status_code == 200

    def _app_url(self, package: str, path: str) -> str:
        return f"{self._url or API_URL}/androidpublisher/v3/applications/{package}/{path}"

    def _refund(self, voided: dict[str, Any]) -> Refund | None:
        transaction_id = voided.get("orderId")  # a promo code has none
        quantity = voided.get("voidedQuantity") or None  # None stands for all units
        token = voided.get("purchaseToken", "")
        if quantity or not transaction_id:
            purchase = self._purchase(token)
            if not isinstance(purchase, _Rejection):
                current = _transaction(token, purchase)
                transaction_id = current.id
                # voidedQuantity counts only this refund, and earlier ones may be outside the time window.
                # If nothing is left, the last refund has an entry too, which must report its own reason.
                if quantity and current.refunded < current.quantity:
                    quantity = max(quantity, current.refunded)
        if not transaction_id:
            log.warning("purchases.refund_unreadable", store=self.name)
            return None
        is_chargeback = str(voided.get("voidedReason")) == CHARGEBACK
        return Refund(transaction_id, "chargeback" if is_chargeback else "refund", quantity)

    def _purchase(self, token: str) -> dict[str, Any] | _Rejection:
        if not is_token(token):
            return _Rejection(400, "invalid")
        purchase = self._request(self._http, "GET", f"purchases/productsv2/tokens/{token}")
        if isinstance(purchase, dict) and not purchase.get("productLineItem"):
            raise ProviderUnavailable(TITLE, "has sent a purchase without a product")
        return purchase

    def _request(
        self, http: HttpService, method: str, path: str, **options: Any
    ) -> dict[str, Any] | _Rejection:
        url = self._app_url(self._package, path)
        for renew in (False, True):  # an access token can be revoked before it expires
            headers = {"Authorization": f"Bearer {self._access_token(renew)}"}
            response = http.request(method, url, headers=headers, **options)
            if (status := response.status_code) != 401:
                break
        if status < 300:
            return http.json(response) if method == "GET" else {}
        reply = http.json(response)
        reason = ""
        with suppress(LookupError, TypeError):
            reason = reply["error"]["errors"][0]["reason"]
        if reason in QUOTA_REASONS:
            raise ProviderUnavailable(TITLE, "is limiting this server's requests", 60)
        if status == 409:
            raise ProviderUnavailable(TITLE, "is updating the purchase")
        if status in (400, 404, 410) and reason != "applicationNotFound":
            return _Rejection(status, reason)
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
        file = read_json_key(key)
        private_key = read_private_key(str(file.get("private_key")))
        email = file.get("client_email")
        if not (isinstance(private_key, RSAPrivateKey) and email):
            raise self._key_error("is not a service account's JSON key")
        # The file's other fields could direct the library to other hosts.
        signer = RSASigner(private_key, file.get("private_key_id"))  # type: ignore[no-untyped-call]
        token_url = f"{self._url or OAUTH_URL}/token"
        return Credentials(signer, trim(email), token_url, scopes=[SCOPE])  # type: ignore[no-untyped-call]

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


def _supported_transaction(token: str, purchase: dict[str, Any]) -> Transaction:
    transaction = _transaction(token, purchase)
    if len(purchase["productLineItem"]) > 1 or _offer(purchase).get("rentOfferDetails") is not None:
        raise Refused(
            "unsupported_receipt",
            f"order {transaction.id} is a rental or has several products, which is not supported",
        )
    return transaction


def _transaction(token: str, purchase: dict[str, Any]) -> Transaction:
    product = purchase["productLineItem"][0]["productId"]
    offer = _offer(purchase)
    state = STATES.get(purchase.get("purchaseStateContext", {}).get("purchaseState"))
    order = purchase.get("orderId")
    paid_at = purchase.get("purchaseCompletionTime")
    quantity = offer.get("quantity", 1)
    # Google neither echoes a token nor promises that it has only one spelling, so the ID of a paid purchase
    # comes from the reply.
    if order:
        transaction_id = order
    elif paid_at:  # a promo code has no order
        transaction_id = f"{product}/{purchase.get('regionCode', '')}/{paid_at}"
    else:  # this ID is provisional, until the purchase is paid
        transaction_id = digest(token)
    refunded = 0
    if paid_at and state == "cancelled":
        refunded = quantity
    elif paid_at and order:
        refunded = quantity - offer.get("refundableQuantity", quantity)
    return Transaction(
        id=transaction_id,
        token=token,
        product=product,
        state=state or "pending",
        quantity=quantity,
        refunded=refunded,
        account=purchase.get("obfuscatedExternalAccountId", ""),
        at=datetime.fromisoformat(paid_at).timestamp() if paid_at else None,
        is_sandbox="testPurchaseContext" in purchase,
    )
