"""`GooglePlay` over HTTP, with google-auth."""

from __future__ import annotations

import json
import time
from base64 import b64encode
from collections.abc import Iterator

import pytest

from connserver.parts import Refund, Transaction
from connserver.plugin.providers import ProviderError
from connserver.plugin.secrets import use_secrets
from connserver.providers.google import GooglePlay
from tests.support.providers.checks import all_refunds, refused
from tests.support.providers.google import GoogleServer, error
from tests.support.providers.server import Fault, Reply

pytestmark = pytest.mark.slow  # RSA keys are slow to generate and to load


@pytest.fixture
def google() -> Iterator[GoogleServer]:
    with GoogleServer() as server:
        previous = use_secrets(server.secrets.get)
        yield server
        use_secrets(previous)


@pytest.fixture
def store(google: GoogleServer) -> GooglePlay:
    return GooglePlay(**google.options)


def test_a_purchase_has_its_current_state(google: GoogleServer, store: GooglePlay) -> None:
    def state(receipt: str) -> tuple[str, int]:
        transaction = store.verify(receipt, False)
        return transaction.state, transaction.refunded

    receipt, unpaid = (google.buy("gems", account="abc", quantity=3, pending=True) for _ in range(2))
    google.cancel(unpaid)
    assert [state(receipt), state(unpaid)] == [("pending", 0), ("cancelled", 0)]
    google.pay(receipt)
    google.purchases[receipt] |= {
        "orderId": "GPA.1",
        "purchaseCompletionTime": "1970-01-01T00:00:01.500000000Z",
    }
    expected = Transaction(id="GPA.1", token=receipt, product="gems", quantity=3, account="abc", at=1.5)
    assert store.verify(receipt, True) == expected
    google.refund(receipt, 1)
    assert state(receipt) == ("paid", 1)
    google.refund(receipt)
    assert state(receipt) == ("cancelled", 3)
    assert store.verify(google.buy("gems", sandbox=True), False).is_sandbox


@pytest.mark.parametrize("promo_code", [False, True])
def test_a_paid_purchase_has_one_id(google: GoogleServer, store: GooglePlay, promo_code: bool) -> None:
    receipt, other = google.buy("gems", pending=True), google.buy("gems", pending=True)
    google.pay(receipt, promo_code)
    google.pay(other, promo_code)
    transaction = store.verify(receipt, False)
    assert (transaction.state, transaction.refunded) == ("paid", 0)
    assert store.verify(receipt.upper(), False).id == transaction.id != store.verify(other, False).id
    google.refund(receipt)
    assert all_refunds(store) == [Refund(transaction.id)]


def test_invalid_receipts(google: GoogleServer, store: GooglePlay) -> None:
    receipt, rental = google.buy("gems"), google.buy("gems")
    suffixes = ("?a", "#", "/", "\na", " a", "%00", ":consume", "é", "a" * 3000)
    for invalid in (
        "",
        "GPA.1",
        "{}",
        ".",
        "..",
        f"a/../{receipt}",
        *(receipt + suffix for suffix in suffixes),
    ):
        with refused("unsupported_receipt"):
            store.verify(invalid, False)
    assert not google.requests
    google.purchases[receipt]["productLineItem"] *= 2
    google.offer(rental)["rentOfferDetails"] = {}
    for invalid in (receipt[:-8], google.buy("gems", package="com.example.other"), receipt, rental):
        with refused("unsupported_receipt"):
            store.verify(invalid, False)
    with refused("bad_receipt"):
        store.verify("unknown", False)


@pytest.mark.parametrize("action", ["consume", "acknowledge"])
def test_acknowledging_is_idempotent(google: GoogleServer, store: GooglePlay, action: str) -> None:
    receipt, refunded, permanent = google.buy("gems"), google.buy("gems"), action == "acknowledge"
    for reply in (error(400, "invalidPurchaseState"), error(409, "concurrentUpdate"), "drop"):
        google.fail_next(Fault(reply, after_effect=reply == "drop"), f":{action}")
        with refused("provider_unavailable"):
            store.acknowledge(receipt, "gems", permanent)
    store.acknowledge(receipt, "gems", permanent)
    google.refund(refunded)
    store.acknowledge(refunded, "gems", permanent)
    assert google.acknowledged == {receipt: action}


def test_partial_refunds_add_up(google: GoogleServer, store: GooglePlay) -> None:
    receipt = google.buy("gems", quantity=10)
    id = store.verify(receipt, False).id
    for units, total in ((2, 2), (3, 5), (5, None)):
        google.voided.clear()
        google.refund(receipt, units)
        assert all_refunds(store) == [Refund(id, quantity=total)]


def test_chargebacks_are_paged_within_googles_time_limits(google: GoogleServer, store: GooglePlay) -> None:
    assert all_refunds(store, days=-0.5) == []
    for _ in range(1002):
        google.charge_back(google.buy("gems"))
    del google.voided[0]["orderId"], google.voided[0]["purchaseToken"]
    google.voided[1]["voidedReason"] = "7"  # Google's guide shows a string, and its API description a number
    assert all_refunds(store, days=60) == [
        Refund(each["orderId"], "chargeback") for each in google.voided[1:]
    ]
    with refused("provider_unavailable"):
        store.refunds(0, time.time(), "expired", False)


def test_the_quota_of_refunds_does_not_pause_purchases(google: GoogleServer, store: GooglePlay) -> None:
    for reply in (error(403, "quotaExceeded"), google.rate_limited):
        google.fail_next(Fault(reply), "voided")
        with refused("provider_unavailable", "limiting"):
            all_refunds(store)
    assert store.verify(google.buy("gems"), False).state == "paid"


def test_an_outage_is_not_a_bad_receipt(google: GoogleServer, store: GooglePlay) -> None:
    receipt = google.buy("gems")
    for path in ("/token", "productsv2"):
        for reply in ("drop", 503, Reply({}), Reply(b"<html>", 404)):
            google.fail_next(Fault(reply), path)
            with refused("provider_unavailable"):
                store.verify(receipt, False)
    assert store.verify(receipt, False).state == "paid"


def test_the_access_token_is_cached_and_nothing_else_is_requested(
    google: GoogleServer, store: GooglePlay
) -> None:
    def requests() -> list[str]:
        google.requests.clear()
        store.verify(google.buy("gems"), False)
        return ["api" if "productsv2" in request.path else request.path for request in google.requests]

    assert [requests(), requests()] == [["/token", "api"], ["api"]]
    google.access_tokens.clear()
    assert requests() == ["api", "/token", "api"]
    google.replace_key()
    google.token_lifetime_s = 120  # within google-auth's margin
    assert requests() == requests() == ["/token", "api"]


def test_a_wrong_configuration_is_named_without_keys(
    google: GoogleServer, store: GooglePlay, caplog: pytest.LogCaptureFixture
) -> None:
    def assert_fails(store: GooglePlay, problem: str) -> None:
        with pytest.raises(ProviderError, match=problem) as raised:
            store.verify(google.buy("gems"), False)
        assert raised.value.__context__ is None
        for text in (file["private_key"][100:120], *google.access_tokens, "eyJ"):
            assert text not in repr(raised.value) + caplog.text

    caplog.set_level("DEBUG")
    file = json.loads(old := google.secrets["GOOGLE_PLAY_KEY"])
    assert_fails(GooglePlay("com.example.typo", url=google.url), "check the package name")
    google.fault = lambda request: Fault(error(401, "permissionDenied")) if request.method == "GET" else None
    assert_fails(store, "manage orders")
    for key in (old[:-5], "[]", '{"type": "external_account"}', old.replace("MII", "")):
        google.secrets["GOOGLE_PLAY_KEY"] = key
        assert_fails(store, "GOOGLE_PLAY_KEY is not a service account")
    google.replace_key()
    google.secrets["GOOGLE_PLAY_KEY"] = old
    assert_fails(store, "GOOGLE_PLAY_KEY was rejected")


def test_the_receipts_of_engine_plugins(google: GoogleServer, store: GooglePlay) -> None:
    token = google.buy("gems")
    original = json.dumps({"orderId": "GPA.0", "productId": "hat", "quantity": 9, "purchaseToken": token})
    godot = {"order_id": None, "purchase_token": token, "original_json": original, "product_ids": ["hat"]}
    payload = json.dumps({"json": original, "signature": "c2ln", "skuDetails": ["{}"]})
    unity = {"Payload": payload, "Store": "GooglePlay", "TransactionID": token}
    wrapped = {"product_id": "hat", "receipt": json.dumps(unity)}
    for receipt in (f" {token}\r\n", original, payload, *map(json.dumps, (godot, unity, wrapped))):
        assert store.verify(receipt, False) == store.verify(token, False)


def test_a_lagging_api_loses_no_purchase(google: GoogleServer, store: GooglePlay) -> None:
    token = google.buy("gems")
    google.fault = lambda request: (
        Fault(error(404, "purchaseTokenNotFound")) if token in request.path else None
    )
    with refused("unknown_receipt"):
        store.verify(token, False)
    with refused("provider_unavailable"):
        store.acknowledge(token, "gems", False)


def test_the_package_of_a_sibling_app_is_reported_once(google: GoogleServer, store: GooglePlay) -> None:
    google.apps.add("com.example.beta")
    ours, beta, strangers = (
        json.dumps({"package_name": package, "purchase_token": google.buy("gems", package=package)})
        for package in ("com.example.game", "com.example.beta", "com.example.stranger")
    )
    mistaken = GooglePlay("com.example.beta", url=google.url)
    with refused("unsupported_receipt"):
        mistaken.verify(strangers, False)
    with pytest.raises(ProviderError, match="correct it"):
        mistaken.verify(ours, False)
    store.verify(ours, False)
    for verifier, receipt in ((mistaken, ours), (store, beta)):
        with refused("unsupported_receipt", "package"):
            verifier.verify(receipt, False)


def test_a_real_order_is_found_with_its_token(google: GoogleServer, store: GooglePlay) -> None:
    sale, test = (
        store.verify(google.buy("gems", account="abc", sandbox=each), True) for each in (False, True)
    )
    assert store.find_order(f" {sale.id.lower()}\n") == [sale]
    for unknown in ("", "../a", "GPA.1", test.id):
        assert store.find_order(unknown) == []


def test_the_key_and_the_package_work_as_pasted(google: GoogleServer) -> None:
    store = GooglePlay(" com.example.game\n", url=google.url)
    key = json.dumps(json.loads(google.secrets["GOOGLE_PLAY_KEY"]), indent=2) + "\n"
    for pasted in (
        *(key.replace(r"\n", line_break) for line_break in ("\r\n", " ", r"\\n")),
        f"```json\n{key}```",
        *(f"'{key}'", f'"{key}"', json.dumps(key), b64encode(key.encode()).decode()),
    ):
        google.secrets["GOOGLE_PLAY_KEY"] = pasted
        assert store.verify(google.buy("gems"), False).state == "paid"
