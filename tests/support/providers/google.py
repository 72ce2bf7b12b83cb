"""A local Google Play Developer API, with its OAuth endpoint."""

from __future__ import annotations

import json
import re
import time
from datetime import UTC, datetime
from functools import cache
from secrets import token_urlsafe
from typing import Any
from urllib.parse import unquote

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.support.providers.server import ProviderServer, Reply, Request

PACKAGE, EMAIL = "com.example.game", "server@example.com"
AUDIENCE, SCOPE = "https://oauth2.googleapis.com/token", "https://www.googleapis.com/auth/androidpublisher"


def error(status: int, reason: str) -> Reply:
    errors = [{"domain": "androidpublisher", "reason": reason, "message": reason}]
    return Reply({"error": {"code": status, "message": reason, "errors": errors}}, status)


@cache
def _key(number: int) -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, 2048)


class GoogleServer(ProviderServer):
    """Serves `GooglePlay(**server.options)` in a game that has `server.secrets`.

    `acknowledged` maps receipts to "consume" or "acknowledge". Where Google documents nothing, this server
    takes the inconvenient choice: it rejects a repeated acknowledgement, and ignores the case of a token.
    """

    rate_limited = error(429, "rateLimitExceeded")

    def __init__(self) -> None:
        super().__init__()
        self.options: dict[str, Any] = {"package": PACKAGE, "url": self.url}
        self.secrets: dict[str, str] = {}
        self.purchases: dict[str, dict[str, Any]] = {}
        self.acknowledged: dict[str, str] = {}
        self.voided: list[dict[str, Any]] = []
        self.pages: dict[str, list[dict[str, Any]]] = {}  # the remaining records of each unexpired token
        self.access_tokens: dict[str, float] = {}  # with their expiry times
        self.token_lifetime_s = 3599
        self.apps = {PACKAGE}  # those to which the service account has access
        self._packages: dict[str, str] = {}
        self._key_number = self._paid_ms = 0
        self.replace_key()

    def replace_key(self) -> None:
        self._key_number += 1
        pem = _key(self._key_number).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
        file = {"type": "service_account", "client_email": EMAIL, "token_uri": f"{self.url}/unused"}
        file |= {"private_key": pem, "private_key_id": str(self._key_number)}
        self.secrets["GOOGLE_PLAY_KEY"] = json.dumps(file)

    def buy(
        self,
        product: str,
        *,
        account: str = "",
        quantity: int = 1,
        sandbox: bool = False,
        pending: bool = False,
        package: str = PACKAGE,
    ) -> str:
        """Return the receipt of a new purchase."""
        receipt = f"{token_urlsafe(18)}.{token_urlsafe(90)}".lower()
        offer = {"quantity": quantity, "refundableQuantity": 0}
        offer |= {"consumptionState": "CONSUMPTION_STATE_YET_TO_BE_CONSUMED"}
        with self.lock:
            self.purchases[receipt] = {
                "kind": "androidpublisher#productPurchaseV2",
                "productLineItem": [{"productId": product, "productOfferDetails": offer}],
                "purchaseStateContext": {"purchaseState": "PENDING"},
                "acknowledgementState": "ACKNOWLEDGEMENT_STATE_PENDING",
                "regionCode": "US",
                **({"obfuscatedExternalAccountId": account} if account else {}),
                **({"testPurchaseContext": {"fopType": "TEST"}} if sandbox else {}),
            }
            self._packages[receipt] = package
            if not pending:
                self.pay(receipt)
        return receipt

    def pay(self, receipt: str, promo_code: bool = False) -> None:
        with self.lock:
            purchase, offer = self.purchases[receipt], self.offer(receipt)
            self._paid_ms = max(self._paid_ms + 1, int(time.time() * 1000))
            paid_at = datetime.fromtimestamp(self._paid_ms / 1000, UTC).isoformat(timespec="milliseconds")
            purchase["purchaseCompletionTime"] = paid_at.replace("+00:00", "Z")
            purchase["purchaseStateContext"] = {"purchaseState": "PURCHASED"}
            if not promo_code:
                purchase["orderId"] = f"GPA.3300-{self._paid_ms}"
                offer["refundableQuantity"] = offer["quantity"]

    def cancel(self, receipt: str) -> None:
        with self.lock:
            self.purchases[receipt]["purchaseStateContext"] = {"purchaseState": "CANCELLED"}
            self.offer(receipt)["refundableQuantity"] = 0

    def refund(self, receipt: str, quantity: int | None = None, reason: int = 1) -> None:
        """Refund `quantity` more units, or all that remain."""
        with self.lock:
            record = {"kind": "androidpublisher#voidedPurchase", "purchaseToken": receipt, "voidedSource": 0}
            record |= {"voidedReason": reason, "voidedTimeMillis": str(int(time.time() * 1000))}
            if order := self.purchases[receipt].get("orderId"):
                record["orderId"] = order
            if quantity and quantity < self.offer(receipt)["refundableQuantity"]:
                self.offer(receipt)["refundableQuantity"] -= quantity
                record["voidedQuantity"] = quantity
            else:
                self.cancel(receipt)
            self.voided.append(record)

    def charge_back(self, receipt: str) -> None:
        self.refund(receipt, reason=7)

    def offer(self, receipt: str) -> dict[str, Any]:
        return self.purchases[receipt]["productLineItem"][0]["productOfferDetails"]

    def answer(self, request: Request) -> Reply:
        if (request.method, request.path) == ("POST", "/token"):
            return self._grant(request.form)
        if self.access_tokens.get(request.headers["Authorization"].removeprefix("Bearer "), 0) < time.time():
            return error(401, "authError")
        package, _, path = request.path.removeprefix("/androidpublisher/v3/applications/").partition("/")
        if package not in self.apps:
            return error(404, "applicationNotFound")
        match request.method, [unquote(segment).lower() for segment in re.split("[/:]", path)]:
            case "GET", ["purchases", "voidedpurchases"]:
                return self._list_voided(request.query)
            case "GET", ["purchases", "productsv2", "tokens", token]:
                # The copy is sent after the lock is released.
                return self._token_error(token, package) or Reply(
                    json.loads(json.dumps(self.purchases[token]))
                )
            case "POST", [
                "purchases",
                "products",
                product,
                "tokens",
                token,
                "consume" | "acknowledge" as action,
            ]:
                return self._token_error(token, package) or self._acknowledge(token, product, action)
            case "GET", ["orders", number]:
                return self._order(number.upper())
        return Reply(status=404)

    def _order(self, number: str) -> Reply:
        for token, purchase in self.purchases.items():
            if purchase.get("orderId") == number and self._packages[token] == PACKAGE:
                return Reply({"orderId": number, "purchaseToken": token})
        return error(404, "notFound")

    def _grant(self, form: dict[str, str]) -> Reply:
        if form.get("grant_type") != "urn:ietf:params:oauth:grant-type:jwt-bearer":
            return Reply({"error": "unsupported_grant_type"}, 400)
        key = _key(self._key_number).public_key()
        try:
            claims = jwt.decode(form["assertion"], key, ["RS256"], audience=AUDIENCE, issuer=EMAIL)
        except jwt.PyJWTError:
            claims = None
        if claims is None or claims["exp"] - claims["iat"] > 3600:
            return Reply({"error": "invalid_grant", "error_description": "Invalid JWT Signature."}, 400)
        if claims["scope"] != SCOPE:
            return Reply({"error": "invalid_scope"}, 400)
        token = f"ya29.{token_urlsafe()}"
        self.access_tokens[token] = time.time() + self.token_lifetime_s
        return Reply({"access_token": token, "expires_in": self.token_lifetime_s, "token_type": "Bearer"})

    def _token_error(self, token: str, package: str) -> Reply | None:
        if self._packages.get(token, package) != package:
            return error(400, "purchaseTokenDoesNotMatchPackageName")
        return None if token in self.purchases else error(400, "invalid")

    def _acknowledge(self, token: str, product: str, action: str) -> Reply:
        purchase = self.purchases[token]
        if product != purchase["productLineItem"][0]["productId"]:
            return error(400, "purchaseTokenDoesNotMatchProductId")
        is_paid = purchase["purchaseStateContext"]["purchaseState"] == "PURCHASED"
        if not is_paid or self.acknowledged.get(token) in (action, "consume"):
            return error(400, "invalidPurchaseState")
        self.acknowledged[token] = action
        purchase["acknowledgementState"] = "ACKNOWLEDGEMENT_STATE_ACKNOWLEDGED"
        if action == "consume":
            self.offer(token)["consumptionState"] = "CONSUMPTION_STATE_CONSUMED"
        return Reply(status=204)

    def _list_voided(self, query: dict[str, str]) -> Reply:
        now = int(time.time() * 1000)
        oldest = now - 30 * 86_400_000
        start, end = int(query.get("startTime", oldest)), int(query.get("endTime", now))
        if query.get("token") in self.pages:
            records = self.pages[query["token"]]
        elif "token" in query or not oldest <= start <= end <= now:
            return error(400, "invalid")
        else:
            records = [record for record in self.voided if start <= int(record["voidedTimeMillis"]) <= end]
            if query.get("includeQuantityBasedPartialRefund") != "true":
                records = [record for record in records if "voidedQuantity" not in record]
        size = min(int(query.get("maxResults", 1000)), 1000)
        reply: dict[str, Any] = {"voidedPurchases": records[:size]} if records else {}
        if records[size:]:
            self.pages[token := token_urlsafe()] = records[size:]
            reply["tokenPagination"] = {"nextPageToken": token}
        return Reply(reply)
