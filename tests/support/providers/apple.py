"""A local App Store Server API, with a certificate chain and an OCSP responder for Apple's verifier."""

from __future__ import annotations

import json
import os
import time
from base64 import b64encode
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509 import ocsp

from tests.support.providers.server import ProviderServer, Reply, Request

BUNDLE_ID, KEY_ID, ISSUER_ID = "com.example.game", "ABCDE12345", "00000000-0000-4000-8000-000000000001"
INTERMEDIATE_OID, LEAF_OID = "1.2.840.113635.100.6.2.1", "1.2.840.113635.100.6.11.1"
PAGE_SIZE = 20


def now_ms() -> int:
    return int(time.time() * 1000)


def error(code: int, headers: dict[str, str] | None = None) -> Reply:
    return Reply({"errorCode": code, "errorMessage": "An error occurred."}, code // 10_000, headers or {})


def claims(jws: str) -> dict[str, Any]:
    return jwt.decode(jws, options={"verify_signature": False})


class Signer:
    """A key with its certificate: a root, or else an intermediate or a leaf, as Apple's marker `oid` says."""

    def __init__(self, url: str, issuer: Signer | None = None, oid: str = "", days_left: int = 30) -> None:
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name.from_rfc4514_string(f"CN=Test {oid or 'root'}")
        self.issuer = issuer or self
        now, is_ca, public = datetime.now(UTC), oid != LEAF_OID, self.key.public_key()
        validity = now - timedelta(days=365), now + timedelta(days=days_left)
        builder = x509.CertificateBuilder(
            self.issuer.name, self.name, public, x509.random_serial_number(), *validity
        )
        responder = x509.AccessDescription(x509.OID_OCSP, x509.UniformResourceIdentifier(f"{url}/ocsp"))
        for extension in (
            x509.BasicConstraints(is_ca, None),
            x509.KeyUsage(True, False, False, False, False, is_ca, is_ca, False, False),
            x509.SubjectKeyIdentifier.from_public_key(public),
            x509.AuthorityKeyIdentifier.from_issuer_public_key(self.issuer.key.public_key()),
            x509.AuthorityInformationAccess([responder]),
            *([x509.UnrecognizedExtension(x509.ObjectIdentifier(oid), b"\x05\x00")] if oid else []),
        ):
            builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
        self.certificate = builder.sign(self.issuer.key, SHA256())
        self.chain = [b64encode(self.certificate.public_bytes(Encoding.DER)).decode()]
        self.chain += issuer.chain if issuer else []

    def sign(self, payload: dict[str, Any]) -> str:
        return jwt.encode({"signedDate": now_ms(), **payload}, self.key, "ES256", {"x5c": self.chain})


class AppleServer(ProviderServer):
    """Serves `AppStore(**server.options)` in a game that has `server.secrets`."""

    def __init__(self) -> None:
        super().__init__()
        root = Signer(self.url)
        self.leaf = Signer(self.url, Signer(self.url, root, INTERMEDIATE_OID), LEAF_OID)
        self.options: dict[str, Any] = {"bundle_id": BUNDLE_ID, "key_id": KEY_ID, "issuer_id": ISSUER_ID}
        self.options |= {"url": self.url, "roots": [root.certificate.fingerprint(SHA256()).hex()]}
        self.options["sandbox_access"] = "everyone"  # as in the setup guide
        self.apps = {BUNDLE_ID}  # those of the key's developer
        self.is_released = True
        self.shared_secret: str | None = None
        self._app_receipts: dict[str, list[dict[str, Any]]] = {}
        self._notified_ms = 0
        self.secrets: dict[str, str] = {}
        self.retry_after_s = 1
        self.transactions: dict[str, dict[str, Any]] = {}
        self.notifications: list[tuple[str, str, int, str]] = []  # environment, type, time, payload
        self.pages: dict[str, tuple[Any, int]] = {}  # the query and the offset of each unexpired token
        self.replace_key()

    @property
    def rate_limited(self) -> Reply:
        return error(4290000, {"Retry-After": str(now_ms() + 1000 * self.retry_after_s)})

    def replace_key(self) -> None:
        key = ec.generate_private_key(ec.SECP256R1())
        self._public_key = key.public_key()
        self.secrets["APP_STORE_KEY"] = key.private_bytes(
            Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()
        ).decode()

    def buy(
        self, product: str, *, account: str = "", quantity: int = 1, sandbox: bool = False, **fields: Any
    ) -> str:
        """Return the receipt of a new purchase. `fields` replace those of its transaction."""
        with self.lock:
            id = str(2_000_000_000_000 + len(self.transactions))
            self.transactions[id] = {
                "transactionId": id,
                "originalTransactionId": id,
                "bundleId": BUNDLE_ID,
                "productId": product,
                "purchaseDate": now_ms(),
                "quantity": quantity,
                "type": "Consumable",
                "inAppOwnershipType": "PURCHASED",
                "environment": "Sandbox" if sandbox else "Production",
                **({"appAccountToken": account} if account else {}),
                **fields,
            }
            receipt = self.leaf.sign(transaction := self.transactions[id])
            if transaction["originalTransactionId"] == id:
                self.notify("ONE_TIME_CHARGE", receipt, transaction["environment"])
            return receipt

    def app_receipt(self, *receipts: str) -> str:
        """Return a StoreKit 1 receipt that lists these purchases. Only this server can read it."""
        data = b64encode(b"\x30\x82" + os.urandom(5000 + 400 * len(receipts))).decode()
        self._app_receipts[data] = [claims(receipt) for receipt in receipts]
        return data

    def order_number(self, receipt: str) -> str:
        """Return the order ID on the buyer's invoice."""
        return f"M{claims(receipt)['originalTransactionId']}"

    def restore(self, receipt: str) -> str:
        """Return the receipt that another device gets for the same purchase."""
        fields = claims(receipt)
        del fields["transactionId"]
        return self.buy(fields["productId"], **fields)

    def refund(self, receipt: str, percent: float = 100) -> None:
        """Refund a purchase, or revoke it if it is a family member's."""
        signed = claims(receipt)
        is_shared = signed["inAppOwnershipType"] == "FAMILY_SHARED"
        cause = "FAMILY_REVOKE" if is_shared else "REFUND_FULL" if percent == 100 else "REFUND_PRORATED"
        revocation = {"revocationDate": now_ms(), "revocationType": cause}
        revocation["revocationPercentage"] = round(percent * 1000)
        with self.lock:
            self.transactions[signed["originalTransactionId"]] |= revocation
            kind = "REVOKE" if is_shared else "REFUND"
            self.notify(kind, self.leaf.sign(signed | revocation), signed["environment"])

    def reverse_refund(self, receipt: str) -> None:
        with self.lock:
            transaction = self.transactions[claims(receipt)["originalTransactionId"]]
            for field in ("revocationDate", "revocationType", "revocationPercentage"):
                del transaction[field]
            self.notify("REFUND_REVERSED", self.leaf.sign(transaction), transaction["environment"])

    def notify(self, kind: str, transaction: str, environment: str = "Production") -> None:
        data = {"bundleId": BUNDLE_ID, "environment": environment, "signedTransactionInfo": transaction}
        payload = {"notificationType": kind, "notificationUUID": str(uuid4()), "version": "2.0", "data": data}
        with self.lock:
            payload["signedDate"] = self._notified_ms = max(self._notified_ms + 1, now_ms())
            self.notifications.append((environment, kind, now_ms(), self.leaf.sign(payload)))

    def answer(self, request: Request) -> Reply:
        if request.path == "/ocsp":
            return self._certificate_status(ocsp.load_der_ocsp_request(request.body))
        if request.path in ("/verifyReceipt", "/sandbox/verifyReceipt"):
            return self._verify_receipt(json.loads(request.body), "sandbox" in request.path)
        prefix, _, path = request.path.partition("/inApps/v1/")
        environment = {"": "Production", "/sandbox": "Sandbox"}[prefix]
        app = self._authorized_app(request)
        if app not in self.apps or not (self.is_released or environment == "Sandbox"):
            return Reply(b"Unauthenticated", 401)
        match request.method, path.split("/"):
            case "GET", ["transactions", id]:
                transaction = self.transactions.get(id, {})
                if (transaction.get("environment"), transaction.get("bundleId")) != (environment, app):
                    return error(4040010 if id.isdecimal() else 4000006)
                return Reply({"signedTransactionInfo": self.leaf.sign(self.transactions[id])})
            case "GET", ["lookup", number] if environment == "Production":
                transaction = self.transactions.get(number.removeprefix("M"), {})
                if transaction.get("environment") != environment:
                    return Reply({"status": 1})
                return Reply({"status": 0, "signedTransactions": [self.leaf.sign(transaction)]})
            case "POST", ["notifications", "history"]:
                return self._history(
                    environment, json.loads(request.body), request.query.get("paginationToken")
                )
        return Reply(status=404)

    def _verify_receipt(self, body: dict[str, str], sandbox: bool) -> Reply:
        if not (transactions := self._app_receipts.get(body["receipt-data"])):
            return Reply({"status": 21003})
        if (transactions[0]["environment"] == "Sandbox") != sandbox:
            return Reply({"status": 21008 if sandbox else 21007})
        if body.get("password") != self.shared_secret:
            return Reply({"status": 21004})
        items = [
            {
                "transaction_id": transaction["transactionId"],
                "original_transaction_id": transaction["originalTransactionId"],
                "product_id": transaction["productId"],
                "quantity": str(transaction["quantity"]),
            }
            for transaction in transactions
        ]
        return Reply({"status": 0, "receipt": {"bundle_id": transactions[0]["bundleId"], "in_app": items}})

    def _authorized_app(self, request: Request) -> str:
        token = request.headers.get("Authorization", "").removeprefix("Bearer ")
        try:
            payload = jwt.decode(
                token, self._public_key, ["ES256"], audience="appstoreconnect-v1", issuer=ISSUER_ID
            )
        except jwt.PyJWTError:
            return ""
        is_valid = jwt.get_unverified_header(token)["kid"] == KEY_ID and payload["exp"] <= time.time() + 3600
        return payload["bid"] if is_valid else ""

    def _history(self, environment: str, query: dict[str, Any], token: str | None) -> Reply:
        start, end = query["startDate"], min(query["endDate"], now_ms())
        if token is not None and token not in self.pages:
            return error(4000017)
        first_query, offset = self.pages[token] if token else (query, 0)
        if query != first_query:
            return error(4000014)
        if start < now_ms() - (30 if environment == "Sandbox" else 180) * 86_400_000:
            return error(4000012)
        if start >= end:
            return error(4000013)
        records = [
            {"signedPayload": payload, "sendAttempts": [{"attemptDate": at, "sendAttemptResult": "SUCCESS"}]}
            for where, kind, at, payload in self.notifications
            if where == environment and query.get("notificationType", kind) == kind and start <= at <= end
        ][offset:]
        reply: dict[str, Any] = {
            "notificationHistory": records[:PAGE_SIZE],
            "hasMore": len(records) > PAGE_SIZE,
        }
        if reply["hasMore"]:
            reply["paginationToken"] = token = str(uuid4())
            self.pages[token] = query, offset + PAGE_SIZE
        return Reply(reply)

    def _certificate_status(self, request: ocsp.OCSPRequest) -> Reply:
        signer = (
            self.leaf if request.serial_number == self.leaf.certificate.serial_number else self.leaf.issuer
        )
        issuer, now = signer.issuer, datetime.now(UTC)
        status = ocsp.OCSPCertStatus.GOOD, now, now + timedelta(hours=1), None, None
        builder = ocsp.OCSPResponseBuilder().responder_id(ocsp.OCSPResponderEncoding.HASH, issuer.certificate)
        builder = builder.add_response(signer.certificate, issuer.certificate, SHA256(), *status)
        return Reply(builder.sign(issuer.key, SHA256()).public_bytes(Encoding.DER))
