"""`AppStore` over HTTP, with Apple's verifier and a test chain."""

from __future__ import annotations

import json
import threading
import time
from base64 import b64encode
from collections.abc import Iterator
from dataclasses import replace
from textwrap import fill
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
from tests.support.providers.server import Fault, Reply, Request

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


def id_of(jws: str) -> str:
    return claims(jws)["transactionId"]


def godot_event(transaction_id: str, app_receipt: str, product: str = "gems") -> str:
    event = {"type": "purchase", "result": "ok", "product_id": product, "transaction_id": transaction_id}
    return json.dumps(event | {"receipt": {"receipt": app_receipt, "sdk": 18}})


def unity_receipt(transaction_id: str, app_receipt: str) -> str:
    return json.dumps({"Payload": app_receipt, "Store": "AppleAppStore", "TransactionID": transaction_id})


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
    chains = (stranger.chain, [], None, [1, 2, 3], "é" * 3)
    for unreadable in (
        *("", "a.b.c", "\ud800", "1/../2", "{", '{"receipt":' * 5000, '{"transaction_id": [1]}'),
        *(jwt.encode(fields, stranger.key, "ES256", {"x5c": x5c}) for x5c in chains),
        apple.buy("gems" * 5000),
    ):
        with refused("unsupported_receipt"):
            store.verify(unreadable, True)
    for invalid in (
        *(
            jwt.encode(fields, stranger.key, "ES256", {"x5c": x5c})
            for x5c in (chain, [*stranger.chain[:2], chain[2]])
        ),
        *(
            jwt.encode(fields | {"environment": environment}, None, "none", {"x5c": chain})
            for environment in ("Production", "Sandbox", "Xcode", "LocalTesting")
        ),
        apple.buy("gems", environment="Xcode"),
        apple.leaf.sign({"bundleId": fields["bundleId"], "environment": "Production"}),
    ):
        with refused("bad_receipt"):
            store.verify(invalid, True)
    for kind in ("Auto-Renewable Subscription", "Non-Renewing Subscription"):
        with refused("unsupported_receipt", "subscriptions are not supported"):
            store.verify(apple.buy("pass", type=kind), True)
    assert not apple.requests


def test_only_apples_root_is_trusted_by_default(apple: AppleServer) -> None:
    (root,) = apple.options.pop("roots")
    with refused("unsupported_receipt", "roots"):
        AppStore(**apple.options).verify(apple.buy("gems"), False)
    with pytest.raises(ProviderError, match="roots"):
        AppStore(**apple.options).verify(id_of(apple.buy("gems")), False)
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
    assert transaction.account == "" and transaction.is_shared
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


@pytest.mark.parametrize("sandbox", [False, True])
def test_the_receipts_of_engine_plugins(apple: AppleServer, store: AppStore, sandbox: bool) -> None:
    before, jws, after = (apple.buy("gems", sandbox=sandbox) for _ in range(3))
    app_receipt, expected = apple.app_receipt(before, jws, after), store.verify(jws, sandbox)
    for receipt in (
        f" {jws}\r\n",
        json.dumps({"jws_representation": jws, "transactionId": int(id_of(before))}),
        godot_event(id_of(jws), app_receipt),
        unity_receipt(id_of(jws), app_receipt),
        json.dumps(unity_receipt(id_of(jws), app_receipt)),
        fill(apple.app_receipt(jws), 64),
    ):
        assert store.verify(receipt, sandbox) == expected
    with refused("unsupported_receipt", "lists 3 purchases"):
        store.verify(app_receipt, sandbox)


def test_an_id_is_guessable_unless_a_verified_receipt_lists_it(apple: AppleServer, store: AppStore) -> None:
    jws, other = (apple.buy("gems", type="Non-Consumable") for _ in range(2))
    id, expected = id_of(jws), replace(store.verify(jws, False), is_guessable=True)
    for receipt in (
        id,
        id_of(apple.restore(jws)),
        unity_receipt(id, ""),
        godot_event(id, apple.app_receipt(jws)[:-8]),
        godot_event(id, apple.app_receipt(other)),
    ):
        assert store.verify(receipt, True) == expected
    same_number = apple.buy("gems", sandbox=True, transactionId=id, originalTransactionId=id)
    with refused("provider_unavailable"):
        store.verify(godot_event(id, apple.app_receipt(same_number)), True)


def test_restoring_with_storekit_1(apple: AppleServer, store: AppStore) -> None:
    hat, gems = apple.buy("hat", type="Non-Consumable"), apple.buy("gems")
    copy, app_receipt = apple.restore(hat), apple.app_receipt(gems, hat)
    for receipt in (
        unity_receipt(id_of(copy), app_receipt),
        unity_receipt(id_of(copy), apple.app_receipt(copy)),
        godot_event("99", app_receipt, "hat"),
        json.dumps({"product_id": "hat", "receipt": unity_receipt("99", app_receipt)}),
    ):
        assert store.verify(receipt, False) == store.verify(hat, False)
    apple.refund(hat)
    assert store.verify(unity_receipt(id_of(copy), app_receipt), False).refunded == 1
    for product in ("gems", "hat"):  # a new purchase with a stale receipt is not the earlier one
        with refused("unknown_receipt"):
            store.verify(godot_event("99", app_receipt, product), False)


def test_failures_of_verify_receipt(apple: AppleServer, store: AppStore) -> None:
    receipt = apple.app_receipt(apple.buy("gems"))
    for status in (21005, 21009, 21150, 0, None):
        apple.fail_next(Fault(Reply({"status": status})))
        with refused("provider_unavailable"):
            store.verify(receipt, False)
    with refused("unsupported_receipt", "subscriptions"):
        store.verify(apple.app_receipt(apple.buy("pass", type="Non-Renewing Subscription")), False)
    apple.shared_secret = apple.secrets["SHARED"] = "ab" * 16
    with refused("unsupported_receipt", "shared_secret"):
        store.verify(receipt, False)
    assert AppStore(**apple.options, shared_secret="SHARED").verify(receipt, False).state == "paid"
    with pytest.raises(ValueError, match="not its value"):
        AppStore(**apple.options, shared_secret=apple.shared_secret)


def test_the_sandbox_works_before_the_first_release(apple: AppleServer, store: AppStore) -> None:
    apple.is_released = False
    jws = apple.buy("gems", sandbox=True)
    for receipt in (jws, id_of(jws), apple.app_receipt(jws)):
        assert store.verify(receipt, True).is_sandbox
    with refused("provider_unavailable", "first release"):
        all_refunds(store)


def test_unknown_ids_leave_quota_for_signed_receipts(
    apple: AppleServer, store: AppStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("connserver.providers.apple.UNPROVEN_BURST", 2)
    monkeypatch.setattr("connserver.providers.apple.UNPROVEN_SPACING_S", 3600)
    for code in ("unknown_receipt", "unknown_receipt", "provider_unavailable"):
        with refused(code):
            store.verify("99", False)
    assert len(apple.requests) == 2
    assert store.verify(apple.app_receipt(apple.buy("gems")), False).state == "paid"


@pytest.mark.parametrize("storekit", [1, 2])
def test_only_a_wrong_bundle_id_is_an_incident(apple: AppleServer, store: AppStore, storekit: int) -> None:
    apple.apps.add("com.example.beta")
    receipts = (apple.buy("gems", bundleId=f"com.example.{app}") for app in ("game", "beta", "stranger"))
    ours, beta, strangers = map(apple.app_receipt, receipts) if storekit == 1 else receipts
    for bundle_id in ("com.example.Game", "com.example.beta"):
        mistaken = AppStore(**apple.options | {"bundle_id": bundle_id})
        with pytest.raises(ProviderError, match=bundle_id):
            mistaken.verify(ours, False)
    with pytest.raises(ProviderError, match="rejected"):
        AppStore(**apple.options | {"bundle_id": "com.example.Game"}).verify(strangers, False)
    with refused("unsupported_receipt", "bundle_id"):
        mistaken.verify(ours, False)
    with refused("bad_receipt", "stranger"):
        store.verify(strangers, False)
    store.verify(ours, False)
    with refused("unsupported_receipt", "beta"):
        store.verify(beta, False)


def test_a_reversal_is_dated_after_its_refund(apple: AppleServer, store: AppStore) -> None:
    receipt = apple.buy("gems")
    for change in (apple.refund, apple.reverse_refund, apple.refund):
        change(receipt)
    assert [refund.quantity for refund in sorted(all_refunds(store), key=lambda each: each.at)] == [1, 0, 1]


def test_real_sales_are_listed_and_found(apple: AppleServer, store: AppStore) -> None:
    receipt, test = apple.buy("gems", account="abc"), apple.buy("gems", sandbox=True)
    subscription = apple.buy("pass", type="Non-Renewing Subscription")
    sale, number = store.verify(receipt, False), apple.order_number(receipt)
    assert store.list_sales(0, time.time() + 1, "") == ([sale], "")
    assert store.find_order(sale.id) == [sale]
    assert store.find_order(f" {number.lower()}\n") == [replace(sale, order_number=number)]
    for unknown in ("", "../a", "M1", id_of(test), id_of(subscription), apple.order_number(subscription)):
        assert store.find_order(unknown) == []


@pytest.mark.slow
def test_a_stalled_ocsp_responder_is_not_awaited(apple: AppleServer) -> None:
    resumed = threading.Event()

    def stall(request: Request) -> None:
        if request.path == "/ocsp":
            resumed.wait(10)

    apple.fault = stall
    with refused("provider_unavailable"):
        AppStore(**apple.options, timeout_s=0.5).verify(apple.buy("gems"), False)
    resumed.set()


def test_keys_and_ids_work_as_pasted(apple: AppleServer) -> None:
    apple.options["key_id"] = f"SubscriptionKey_{apple.options['key_id']}.p8"
    ids = {name: f' "{apple.options[name]}"\u200b\n' for name in ("bundle_id", "key_id", "issuer_id")}
    store, key = AppStore(**apple.options | ids), apple.secrets["APP_STORE_KEY"]
    for pasted in (
        *(key.replace("\n", line_break) for line_break in ("", " ", "\r\n", "\n  ", r"\r\n", r"\\n")),
        json.dumps(key),
        key.split("-----")[2],
        b64encode(key.encode()).decode(),
    ):
        apple.secrets["APP_STORE_KEY"] = pasted
        assert store.verify(apple.buy("gems"), False).state == "paid"


def test_the_production_check_asks_for_a_decision_on_the_sandbox() -> None:
    options = {"bundle_id": "com.example.game", "key_id": "K", "issuer_id": "I"}
    assert "App Review" in AppStore(**options).development_settings()[0]
    assert not AppStore(**options, sandbox_access="testers").development_settings()
