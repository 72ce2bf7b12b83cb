"""In-app purchases on Apple's App Store.

Invariant: transaction IDs can be guessed, so `verify` sets `is_guessable` unless the client has presented
something that Apple signed and that contains this purchase.
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from math import ceil
from typing import Any, Final, NoReturn

from connserver import telemetry
from connserver.errors import Refused
from connserver.parts.purchases.stores import Refund, SandboxAccess, Store, Transaction
from connserver.plugin.providers import ProviderError, ProviderUnavailable
from connserver.plugin.secrets import is_secret_name
from connserver.providers.apple_api import TITLE, AppReceipt, NotReleased, ServerApi
from connserver.providers.apple_signatures import MALFORMED, Payload, Signatures, unverified_claims
from connserver.providers.http import TIMEOUT_S
from connserver.providers.pasted import trim
from connserver.providers.receipts import unwrap
from connserver.runtime.rate_limits import Buckets

APPLE_ROOT_CA_G3: Final = "63343abfb89a6a03ebb57e9b3f5fa7be7c4f5c756f3017b3a8c488c3653e9179"
ONE_TIME_TYPES: Final = ("Consumable", "Non-Consumable")
REFUND_KINDS: Final = ("REFUND", "REVOKE", "REFUND_REVERSED")
FULLY_REVOKED: Final = 100_000
"""Apple's `revocationPercentage` is in thousandths of a percent."""
UNPROVEN_BURST: Final = 60
UNPROVEN_SPACING_S: Final = 2.0

is_transaction_id: Final = re.compile(r"[0-9]{1,20}").fullmatch
is_app_receipt: Final = re.compile(r"MI[A-Za-z0-9+/]{100,}=*").fullmatch
log = telemetry.get_logger(__name__)


class AppStore(Store):
    """The store `"apple"`. It accepts [receipts of StoreKit 1 and 2](app-store.md#the-client).

    * `key_id`, `issuer_id`: identify an In-App Purchase key from App Store Connect.
    * `key_secret`: names the secret with the key's `.p8` file.
    * `sandbox_access`: who can make test purchases, by default testers. App Review needs `"everyone"`.
    * `shared_secret`: names the secret with the app's shared secret. Apple requires it for StoreKit 1
      receipts that also contain a subscription.
    * `roots`: the SHA-256 fingerprints of the trusted root certificates, in hexadecimal.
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
        shared_secret: str = "",
        roots: Sequence[str] = (APPLE_ROOT_CA_G3,),
        url: str = "",
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        looks_like_value = shared_secret and re.fullmatch("[0-9a-f]{32}", shared_secret)
        is_invalid_name = shared_secret and not is_secret_name(shared_secret)
        if looks_like_value or is_invalid_name:
            raise ValueError("AppStore: shared_secret must be the name of a secret, and not its value")
        self.secrets = (key_secret, shared_secret) if shared_secret else (key_secret,)
        self.sandbox_access = sandbox_access
        self._receipt_scope = f"apple {bundle_id}"
        self._shared_secret = shared_secret
        self._url = url.rstrip("/")
        self._api = ServerApi(bundle_id, key_id, issuer_id, key_secret, self._url, timeout_s)
        self._signatures = Signatures(roots, timeout_s)
        self._may_report_bundle_id = True  # until a purchase confirms it, or it has been reported
        self._unproven = Buckets[str]()
        self._unproven_lock = threading.Lock()

    def development_settings(self) -> list[str]:
        problems = []
        if self._url:
            problems.append("`url` is a test server; remove that option")
        if self.sandbox_access is None:
            problems.append('guests cannot buy in App Review; set sandbox_access="everyone"')
        return problems

    def verify(self, receipt: str, sandbox: bool) -> Transaction:
        fields = unwrap(receipt)
        data = "".join((fields.get("jwsrepresentation") or fields["receipt"]).split())
        if unverified_claims(data):  # StoreKit 2 sends a signed transaction
            return self._verify_jws(data, sandbox)
        if is_transaction_id(data):  # the client has sent a bare number
            fields.setdefault("transactionid", data)
        transaction_id = fields.get("transactionid", "")
        if is_app_receipt(data):  # StoreKit 1 sends one receipt for the whole app
            contents = self._api.verify_app_receipt(data, self._shared_secret)
            if contents is not None:
                return self._verify_app_receipt(
                    contents, transaction_id, fields.get("productid", ""), sandbox
                )
        if is_transaction_id(transaction_id):
            return self._verify_id(transaction_id, sandbox)
        raise Refused(
            "unsupported_receipt",
            "this is not a signed transaction, a transaction ID or a StoreKit 1 receipt that the App Store "
            "confirms; send the purchase plugin's receipt unchanged",
        )

    def refunds(self, since: float, until: float, page: str, sandbox: bool) -> tuple[Sequence[Refund], str]:
        records, page = self._api.notifications(REFUND_KINDS, since, until, page, sandbox)
        refunds = []
        for kind, at, transaction in self._read_notifications(records):
            if kind == "REFUND_REVERSED":
                refunds.append(Refund(transaction.id, quantity=0, at=at))
            elif transaction.refunded:
                refunds.append(Refund(transaction.id, quantity=transaction.refunded, at=at))
        return refunds, page

    def list_sales(self, since: float, until: float, page: str) -> tuple[Sequence[Transaction], str]:
        records, page = self._api.notifications(("ONE_TIME_CHARGE",), since, until, page, sandbox=False)
        return [transaction for _, _, transaction in self._read_notifications(records)], page

    def find_order(self, order_number: str) -> Sequence[Transaction]:
        number = trim(order_number).upper()
        signed = self._look_up(number, is_sandbox=False)
        if signed is not None:  # the number is a transaction's ID, and not that of an invoice
            if signed.rawType not in ONE_TIME_TYPES:
                return []
            return [_transaction(self._original(signed))]
        if not re.fullmatch("[0-9A-Z]{1,40}", number):
            return []
        items = map(self._confirm, self._api.order(number))
        return [
            replace(_transaction(item), order_number=number)
            for item in items
            if item.rawType in ONE_TIME_TYPES
        ]

    def _verify_jws(self, jws: str, sandbox: bool) -> Transaction:
        if unverified_claims(jws).get("environment") in ("Xcode", "LocalTesting"):
            raise Refused("bad_receipt", "this is from StoreKit testing in Xcode; use the sandbox instead")
        if not self._signatures.trusted_root(jws):  # Apple may have a new root
            raise Refused(
                "unsupported_receipt",
                "this transaction's root certificate is not in AppStore's roots; if Apple has replaced its "
                "root, list the old and new fingerprints there",
            )
        if (signed := self._signatures.verify(jws)) is None:
            raise Refused("bad_receipt", "this is not a transaction that the App Store has signed")
        original_id = str(signed.originalTransactionId)
        is_sandbox = _is_sandbox(signed)
        if signed.bundleId != self._api.bundle_id:
            self._refuse_other_app(str(signed.bundleId), original_id, is_sandbox)
        _check_accepted(signed, sandbox)
        return _transaction(self._current(original_id, is_sandbox))  # it may have been refunded since

    def _verify_id(self, transaction_id: str, sandbox: bool) -> Transaction:
        self._count_unproven("transaction IDs")
        signed = None
        with suppress(NotReleased):
            signed = self._look_up(transaction_id, is_sandbox=False)
        if signed is None and sandbox:
            signed = self._look_up(transaction_id, is_sandbox=True)
        if signed is None:
            raise Refused("unknown_receipt", f"the App Store does not know transaction {transaction_id} yet")
        _check_accepted(signed, sandbox)
        return replace(_transaction(self._original(signed)), is_guessable=True)

    def _verify_app_receipt(
        self, receipt: AppReceipt, transaction_id: str, product: str, sandbox: bool
    ) -> Transaction:
        originals = {item.original_transaction_id for item in receipt.in_app}
        if receipt.bundle_id != self._api.bundle_id:
            self._refuse_other_app(receipt.bundle_id, min(originals, default="0"), receipt.is_sandbox)
        if transaction_id or product:
            signed = self._find_purchase(receipt, transaction_id)
            if signed is None:
                signed = self._find_unlock(receipt, product)
        elif len(originals) == 1:
            signed = self._current(min(originals), receipt.is_sandbox)
        else:
            raise Refused(
                "unsupported_receipt",
                f"this StoreKit 1 receipt lists {len(originals)} purchases; send it with a transaction_id",
            )
        if signed is None:
            raise Refused(
                "unknown_receipt", "this StoreKit 1 receipt does not list that transaction; refresh it"
            )
        _check_accepted(signed, sandbox)
        # A client can send its own receipt together with the ID of a stranger's purchase.
        is_in_receipt = signed.originalTransactionId in originals
        return replace(_transaction(signed), is_guessable=not is_in_receipt)

    def _find_purchase(self, receipt: AppReceipt, transaction_id: str) -> Payload | None:
        for item in receipt.in_app:
            if transaction_id in (item.transaction_id, item.original_transaction_id):
                return self._current(item.original_transaction_id, receipt.is_sandbox)
        # Restoring creates a transaction whose ID the receipt need not list.
        self._count_unproven("restored transactions")
        signed = self._look_up(transaction_id, receipt.is_sandbox)
        return self._original(signed) if signed else None

    def _find_unlock(self, receipt: AppReceipt, product: str) -> Payload | None:
        """Match by product. An earlier consumable must not match, or the client would finish a new one."""
        for item in receipt.in_app:
            if item.product_id == product and not item.cancellation_date:
                signed = self._current(item.original_transaction_id, receipt.is_sandbox)
                if signed.rawType != "Non-Consumable" or signed.revocationDate:
                    return None
                return signed
        return None

    def _refuse_other_app(self, bundle_id: str, transaction_id: str, is_sandbox: bool) -> NoReturn:
        """Tell a wrong `bundle_id` from a stranger's receipt, by the apps for which Apple accepts the key."""
        self._count_unproven("other apps' receipts")
        self._api.check_settings()
        problem = f"this purchase is from {bundle_id}, but AppStore's bundle_id is {self._api.bundle_id}"
        try:
            is_same_developer = self._api.transaction(transaction_id, is_sandbox, bundle_id) is not None
        except ProviderError:
            raise Refused("bad_receipt", problem) from None
        if is_same_developer and self._may_report_bundle_id:
            self._may_report_bundle_id = False
            raise ProviderError(f"{problem}; correct it, unless that app is not meant to use this server")
        raise Refused("unsupported_receipt", problem)

    def _count_unproven(self, what: str) -> None:
        """Limit the look-ups that cost a client no purchase, so that they cannot use up Apple's quota."""
        with self._unproven_lock:
            now = time.monotonic()
            capacity_s = UNPROVEN_BURST * UNPROVEN_SPACING_S
            level = self._unproven.level(what, capacity_s, now) + UNPROVEN_SPACING_S
            if level > capacity_s:
                raise ProviderUnavailable(TITLE, f"is being asked about too many {what}")
            self._unproven.fill(what, level, now)

    def _original(self, signed: Payload) -> Payload:
        """Return the purchase of which a transaction may be a restored copy. Only it shows a refund."""
        if signed.transactionId == signed.originalTransactionId:
            return signed
        return self._current(str(signed.originalTransactionId), _is_sandbox(signed))

    def _current(self, transaction_id: str, is_sandbox: bool) -> Payload:
        """Look up a transaction that is known to exist."""
        if signed := self._look_up(transaction_id, is_sandbox):
            return signed
        raise ProviderUnavailable(TITLE, "has signed this purchase, but does not list it yet")

    def _look_up(self, transaction_id: str, is_sandbox: bool) -> Payload | None:
        if not is_transaction_id(transaction_id):
            return None
        jws = self._api.transaction(transaction_id, is_sandbox)
        if jws is None:
            return None
        return self._confirm(jws)

    def _confirm(self, jws: str) -> Payload:
        """Verify a transaction that the API has just signed."""
        if unverified_claims(jws) and not self._signatures.trusted_root(jws):
            raise ProviderError(f"{TITLE} signs with an unknown root certificate; add it to AppStore's roots")
        signed = self._signatures.verify_online(jws)
        if signed is None:  # the verifier reports most OCSP outages like an invalid signature
            raise ProviderUnavailable(TITLE, "or its OCSP responder has not confirmed the purchase")
        if signed.bundleId != self._api.bundle_id:
            self._refuse_other_app(str(signed.bundleId), str(signed.transactionId), _is_sandbox(signed))
        self._may_report_bundle_id = False
        return signed

    def _read_notifications(self, records: Sequence[Any]) -> Iterator[tuple[str, float, Transaction]]:
        """Yield the kind, the time and the transaction of each notification about a one-time purchase."""
        for record in records:
            signed = None
            with suppress(*MALFORMED):
                notification = unverified_claims(record["signedPayload"])  # its transaction is signed too
                kind = notification["notificationType"]
                at = notification["signedDate"] / 1000
                signed = self._signatures.verify(notification["data"]["signedTransactionInfo"])
            if signed is None or signed.bundleId != self._api.bundle_id:
                log.warning("purchases.refund_unreadable", store=self.name)
            elif signed.rawType in ONE_TIME_TYPES:
                yield kind, at, _transaction(signed)


def _check_accepted(signed: Payload, sandbox: bool) -> None:
    if _is_sandbox(signed) and not sandbox:
        raise Refused("sandbox", "AppStore's sandbox_access does not let this player redeem test purchases")
    if signed.rawType not in ONE_TIME_TYPES:
        raise Refused(
            "unsupported_receipt",
            f"subscriptions are not supported (transaction {signed.transactionId} for {signed.productId})",
        )


def _is_sandbox(signed: Payload) -> bool:
    return signed.rawEnvironment == "Sandbox"


def _transaction(signed: Payload) -> Transaction:
    assert signed.originalTransactionId and signed.productId
    quantity = signed.quantity or 1
    refunded = 0
    if signed.revocationDate:
        revoked = signed.revocationPercentage or FULLY_REVOKED
        refunded = ceil(round(quantity * revoked / FULLY_REVOKED, 3))  # 66.667 % of three units are two
    is_sandbox = _is_sandbox(signed)
    prefix = "sandbox-" if is_sandbox else ""  # the numbers of the two environments could collide
    is_shared = signed.rawInAppOwnershipType == "FAMILY_SHARED"
    account = signed.appAccountToken or ""
    if is_shared:
        account = ""  # a family member is not the buyer
    return Transaction(
        id=prefix + signed.originalTransactionId,
        product=signed.productId,
        quantity=quantity,
        refunded=refunded,
        account=account,
        at=signed.purchaseDate / 1000 if signed.purchaseDate else None,
        is_sandbox=is_sandbox,
        is_shared=is_shared,
    )
