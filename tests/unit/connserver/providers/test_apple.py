"""`AppStore` over HTTP, with Apple's verifier and a test chain."""

from __future__ import annotations

import time
from collections.abc import Iterator
from unittest.mock import ANY

import jwt
import pytest

from connserver.parts import Refund, Transaction
from connserver.plugin.providers import ProviderError
from connserver.plugin.secrets import use_secrets
from connserver.providers.apple import AppStore
from tests.support.providers.apple import (
    INTERMEDIATE_OID,
    LEAF_OID,
    AppleServer,
    Signer,
    claims,
    error,
    now_ms,
)
from tests.support.providers.checks import all_refunds, refused
from tests.support.providers.server import Fault, Reply

OCSP_TRY_LATER = bytes.fromhex("30030a0103")


@pytest.fixture
def apple() -> Iterator[AppleServer]:
    with AppleServer() as server:
        previous = use_secrets(server.secrets.get)
        yield server
        use_secrets(previous)


@pytest.fixture
def store(apple: AppleServer) -> AppStore:
    return AppStore(**apple.options)


def test_a_purchase_has_its_current_state(apple: AppleServer, store: AppStore) -> None:
    receipt = apple.buy("gems", account="abc", quantity=3, purchaseDate=1500)
    id = claims(receipt)["transactionId"]
    assert store.verify(receipt, True) == Transaction(
        id=id, product="gems", quantity=3, account="abc", at=1.5
    )
    apple.refund(receipt)
    assert store.verify(receipt, False).refunded == 3
    assert [request.path for request in apple.requests].count("/ocsp") == 2  # once for each certificate


def test_invalid_receipts_cost_no_request(apple: AppleServer, store: AppStore) -> None:
    receipt = apple.buy("gems")
    fields, chain = claims(receipt), apple.leaf.chain
    stranger = Signer(apple.url, Signer(apple.url, Signer(apple.url), INTERMEDIATE_OID), LEAF_OID)
    chains = (stranger.chain, [*stranger.chain[:2], chain[2]], chain, [], None, [1, 2, 3], "é" * 3)
    for invalid in (
        *("", "a.b.c", "\ud800", fields["transactionId"], receipt[:-8]),
        *(jwt.encode(fields, stranger.key, "ES256", {"x5c": x5c}) for x5c in chains),
        *(
            jwt.encode(fields | {"environment": environment}, None, "none", {"x5c": chain})
            for environment in ("Production", "Sandbox", "Xcode", "LocalTesting")
        ),
        apple.buy("gems", environment="Xcode"),
        apple.buy("gems", bundleId="com.example.other"),
        apple.buy("gems" * 5000),
        apple.leaf.sign({"bundleId": fields["bundleId"], "environment": "Production"}),
    ):
        with refused("bad_receipt"):
            store.verify(invalid, True)
    for kind in ("Auto-Renewable Subscription", "Non-Renewing Subscription"):
        with refused("bad_receipt", "subscriptions are not supported"):
            store.verify(apple.buy("pass", type=kind), True)
    assert not apple.requests


def test_only_apples_root_is_trusted_by_default(apple: AppleServer) -> None:
    (root,) = apple.options.pop("roots")
    with refused("bad_receipt"):
        AppStore(**apple.options).verify(apple.buy("gems"), False)
    with pytest.raises(ValueError, match="list of SHA-256"):
        AppStore(**apple.options, roots=root)


def test_the_sandbox_is_separate(apple: AppleServer, store: AppStore) -> None:
    receipt = apple.buy("gems", sandbox=True)
    with refused("sandbox"):
        store.verify(receipt, False)
    assert not apple.requests
    transaction = store.verify(receipt, True)
    assert transaction.is_sandbox and transaction.id.startswith("sandbox-")
    apple.refund(receipt)
    assert all_refunds(store) == []
    assert all_refunds(store, days=60, sandbox=True) == [Refund(transaction.id, quantity=1, at=ANY)]


def test_a_restored_purchase_keeps_its_id(apple: AppleServer, store: AppStore) -> None:
    receipt = apple.buy("hat", type="Non-Consumable")
    restored, id = apple.restore(receipt), store.verify(receipt, False).id
    assert store.verify(restored, False).id == id != claims(restored)["transactionId"]
    apple.refund(restored)
    assert store.verify(restored, False).refunded == 1
    assert all_refunds(store) == [Refund(id, quantity=1, at=ANY)]


def test_family_sharing_is_granted_and_revoked(apple: AppleServer, store: AppStore) -> None:
    receipt = apple.buy("hat", account="buyer", type="Non-Consumable", inAppOwnershipType="FAMILY_SHARED")
    transaction = store.verify(receipt, False)
    assert transaction.account == ""
    apple.refund(receipt)
    assert all_refunds(store) == [Refund(transaction.id, quantity=1, at=ANY)]


def test_a_receipt_outlives_its_certificate(apple: AppleServer, store: AppStore) -> None:
    expired = Signer(apple.url, apple.leaf.issuer, LEAF_OID, days_left=-1)
    receipt = expired.sign(claims(apple.buy("hat")) | {"signedDate": now_ms() - 2 * 86_400_000})
    assert store.verify(receipt, False).product == "hat"


def test_prorated_refunds_are_rounded_up(apple: AppleServer, store: AppStore) -> None:
    for quantity, percent in ((1, 10), (3, 66.667), (10, 41)):
        apple.refund(apple.buy("gems", quantity=quantity), percent)
    assert [refund.quantity for refund in all_refunds(store)] == [1, 2, 5]


@pytest.mark.slow
def test_refunds_are_paged_past_bad_notifications(apple: AppleServer, store: AppStore) -> None:
    apple.notify("REFUND", apple.buy("gems", revocationDate=1)[:-8])
    apple.notify("REFUND", apple.buy("gems", revocationDate=1, bundleId="com.example.other"))
    apple.notifications.append(("Production", "REFUND", now_ms(), "garbage"))
    receipts = [apple.buy("gems") for _ in range(45)]
    for receipt in receipts:
        apple.refund(receipt)
    expected = [Refund(claims(receipt)["transactionId"], quantity=1, at=ANY) for receipt in receipts]
    assert all_refunds(store, days=400) == all_refunds(store, days=-0.5) == expected
    _, page = store.refunds(0, time.time(), "", False)
    apple.pages.clear()
    with refused("provider_unavailable"):
        store.refunds(0, time.time(), page, False)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    ("path", "reply"),
    [
        *(("/ocsp", reply) for reply in ("drop", 503, Reply(OCSP_TRY_LATER), Reply(b"<html>"))),
        *(("/inApps", reply) for reply in ("drop", Reply({}), Reply(b"<html>", 403))),
        *(("/inApps", error(code)) for code in (4040002, 4040004, 4040006, 4040010, 5000001)),
    ],
)
def test_an_outage_is_not_a_bad_receipt(apple: AppleServer, store: AppStore, path: str, reply: Reply) -> None:
    receipt = apple.buy("gems")
    apple.fail_next(Fault(reply), path)
    with refused("provider_unavailable"):
        store.verify(receipt, False)
    assert store.verify(receipt, False).state == "paid"


def test_a_rate_limit_pauses_one_endpoint_until_its_unix_time(apple: AppleServer, store: AppStore) -> None:
    apple.quota, apple.retry_after_s = 0, 1000
    for _ in range(2):
        with refused("provider_unavailable") as raised:
            store.verify(apple.buy("gems", sandbox=True), True)
        assert 100_000 < raised.value.retry_after_ms <= 1_000_000
    assert len(apple.requests) == 1
    apple.quota = 100
    assert store.verify(apple.buy("gems"), True).state == "paid"
    assert all_refunds(store, sandbox=True) == []


def test_a_wrong_key_is_named_but_not_shown(
    apple: AppleServer, store: AppStore, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG")
    receipt, old = apple.buy("gems"), apple.secrets["APP_STORE_KEY"]
    apple.replace_key()
    for key in (old, old[:120]):
        apple.secrets["APP_STORE_KEY"] = key
        with pytest.raises(ProviderError, match="secret APP_STORE_KEY") as raised:
            store.verify(receipt, False)
        assert raised.value.__context__ is None
        for text in (old[80:90], apple.requests[0].headers["Authorization"][-20:]):
            assert text not in repr(raised.value) + caplog.text
    apple.replace_key()
    assert store.verify(receipt, False).state == "paid"
