"""`SteamSignIn` and `SteamStore` against a local Steamworks Web API."""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Iterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from connserver import Refused
from connserver.parts import Order, Product, Refund, Transaction
from connserver.plugin.providers import ProviderError, ProviderUnavailable
from connserver.providers import steam as module
from connserver.providers import steam_api
from connserver.providers.steam import SteamSignIn, SteamStore
from tests.support.providers.server import Fault, Reply
from tests.support.providers.steam import APP_ID, KEY, SteamOrder, SteamServer, failure, success

NOW = 1_800_000_000
ANN, BOB = "76561197972751825", "76561197972751827"
ID = str(2**63 - 1)
GEMS = Product(title="100 gems & ★", prices={"EUR": 179, "USD": 199, "JPY": 30_000})
ORDER = Order(id=ID, product=GEMS, product_id="7", quantity=3, buyer=ANN, language="de", is_sandbox=False)


@pytest.fixture
def steam(monkeypatch: pytest.MonkeyPatch) -> Iterator[SteamServer]:
    monkeypatch.setenv("STEAM_KEY", KEY)
    with SteamServer(lambda: NOW) as server:
        yield server


@pytest.fixture
def sign_in(steam: SteamServer) -> SteamSignIn:
    return SteamSignIn(APP_ID, url=steam.url)


@pytest.fixture
def store(steam: SteamServer) -> SteamStore:
    return SteamStore(APP_ID, url=steam.url)


@pytest.fixture
def approved(steam: SteamServer) -> None:
    steam.orders[ID] = SteamOrder(ID, ANN, NOW, quantity=3, status="Approved")


def outcome(function: Callable[..., Any], *arguments: Any) -> Any:
    """Return a result, the state of a transaction, the code of a refusal, or "incident"."""
    try:
        result = function(*arguments)
    except Refused as refused:
        return refused.code
    except ProviderError:
        return "incident"
    return result.state if isinstance(result, Transaction) else result


def all_refunds(store: SteamStore, until: float = NOW + 100, sandbox: bool = False) -> list[Refund]:
    refunds: list[Refund] = []
    page = ""
    for _ in range(100):
        batch, page = store.refunds(NOW + 0.5, until, page, sandbox)
        assert len(batch) <= module.PAGE_SIZE
        refunds += batch
        if not page:
            return refunds
    raise AssertionError("the pages do not end")


def test_accepts_only_tickets_for_this_app_and_identity(steam: SteamServer, sign_in: SteamSignIn) -> None:
    for token in ("", "abc", "xy", "ab\n", "ab" * 2561):
        assert outcome(sign_in.subject, token) == "bad_token"
    assert not steam.requests
    for token in ("ab", steam.ticket(ANN, identity="forum"), steam.ticket(ANN, app_id=480)):
        assert outcome(sign_in.subject, token) == "bad_token"
    assert sign_in.subject(steam.ticket(ANN).upper()) == ANN


def test_family_sharing_and_bans(steam: SteamServer, sign_in: SteamSignIn) -> None:
    steam.users[ANN].borrowed_from = BOB
    assert sign_in.subject(steam.ticket(ANN)) == ANN
    strict = SteamSignIn(APP_ID, url=steam.url, family_sharing=False)
    assert [outcome(strict.subject, steam.ticket(user)) for user in (ANN, BOB)] == ["borrowed_game", BOB]
    steam.users[BOB].is_banned = True
    assert outcome(sign_in.subject, steam.ticket(BOB)) == "publisher_banned"


def test_an_outage_does_not_blame_the_ticket(steam: SteamServer, sign_in: SteamSignIn) -> None:
    unconfirmed = Reply({"response": {"params": {"steamid": ANN}}})
    for reply in (503, failure(4), Reply({}), success(), success(steamid="0"), unconfirmed, 429):
        steam.fail_next(Fault(reply))
        assert outcome(sign_in.subject, steam.ticket(ANN)) == "provider_unavailable"


def test_a_wrong_key_is_paused_and_a_corrected_one_works(
    steam: SteamServer, sign_in: SteamSignIn, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 100.0
    monkeypatch.setattr(steam_api, "time", SimpleNamespace(monotonic=lambda: now))
    for key in ("a pasted\nkey", "0123456789ABCDEF"):
        monkeypatch.setenv("STEAM_KEY", key)
        for _ in range(10):
            now += 10
            with pytest.raises(ProviderError, match=r"secret set STEAM_KEY.*General permission"):
                sign_in.subject("ab")
    assert len(steam.requests) == 2
    monkeypatch.setenv("STEAM_KEY", f"{KEY}\n")
    assert sign_in.subject(steam.ticket(ANN)) == ANN


@pytest.mark.parametrize(
    "reply", ["drop", 403, Reply(KEY.encode(), 400), failure(1001, KEY), success(time=KEY)]
)
def test_the_key_is_only_in_its_header(
    steam: SteamServer, store: SteamStore, caplog: pytest.LogCaptureFixture, reply: Any
) -> None:
    caplog.set_level(logging.DEBUG)
    steam.fail_next(Fault(reply))
    with pytest.raises((ProviderError, ProviderUnavailable)) as caught:
        store.verify(ID, False)
    assert caught.value.__context__ is None
    assert KEY not in repr((caught.value, vars(store._api), caplog.text, steam.requests[0].query))


def test_options() -> None:
    assert SteamStore(APP_ID).development_settings() == []
    assert len(SteamSignIn(480, url="http://127.0.0.1").development_settings()) == 2
    invalid: list[dict[str, Any]] = [{"app_id": KEY}, {"key_secret": KEY}, {"identity": ""}]
    for options in invalid:
        with pytest.raises(ValueError, match=next(iter(options))) as caught:
            SteamSignIn(**({"app_id": APP_ID} | options))
        assert KEY not in str(caught.value)


@pytest.mark.parametrize(
    ("item", "changes", "problem"),
    [
        *((item, {}, "item ID") for item in ("gems", "07", str(2**32))),
        *(("7", {"title": title}, "title") for title in ("", "x" * 129)),
        *(("7", {"prices": {"USD": price}}, "hundredths") for price in (0, 2.0, True, 2**60)),
        ("7", {"prices": {}}, "no price"),
        ("7", {"prices": {"usd": 1}}, "ISO 4217"),
        ("7", {"prices": {"UAH": 1050}}, "steps of 100$"),
        ("7", {"prices": {"KRW": 1600}}, "steps of 1000$"),
    ],
)
def test_checks_products(item: str, changes: dict[str, Any], problem: str) -> None:
    SteamStore(APP_ID).check_product("7", GEMS)
    with pytest.raises(ValueError, match=problem):
        SteamStore(APP_ID).check_product(item, replace(GEMS, **changes))


@pytest.mark.parametrize("sandbox", [False, True])
def test_a_purchase_stays_in_its_environment(steam: SteamServer, store: SteamStore, sandbox: bool) -> None:
    store.create_order(replace(ORDER, is_sandbox=sandbox))
    assert store.verify(ID, sandbox).state == "pending"
    steam.approve(ID)
    paid = Transaction(
        id=ID, product="7", quantity=3, order_number=str(2**63), at=NOW, is_sandbox=sandbox, buyer=ANN
    )
    assert store.verify(ID, sandbox) == store.verify(ID, sandbox) == paid
    assert [order.amount for order in steam.charged(ANN)] == ([] if sandbox else [597])
    steam.refund(ID)
    assert all_refunds(store, sandbox=sandbox) == [Refund(ID, buyer=ANN)]
    assert all(("Sandbox" in request.path) == sandbox for request in steam.requests)
    assert outcome(store.verify, ID, not sandbox) == outcome(store.verify, "gems", sandbox) == "bad_receipt"


@pytest.mark.usefixtures("approved")
def test_a_rejection_by_the_sandbox_does_not_stop_sales(steam: SteamServer, store: SteamStore) -> None:
    steam.fail_next(Fault(403))
    assert [outcome(store.verify, ID, sandbox) for sandbox in (True, False)] == ["incident", "paid"]


@pytest.mark.parametrize(
    ("wallet", "prices", "language", "sent"),
    [
        ("JPY", GEMS.prices, "pt-BR", ["JPY", "90000", "pt-BR"]),
        ("PLN", GEMS.prices, "de-AT", ["USD", "597", "de"]),
        ("PLN", {"EUR": 100, "GBP": 90}, "eo", ["EUR", "300", "en"]),
    ],
)
def test_currency_and_language(
    steam: SteamServer, store: SteamStore, wallet: str, prices: dict[str, int], language: str, sent: list[str]
) -> None:
    steam.users[ANN].currency = wallet
    store.create_order(replace(ORDER, product=replace(GEMS, prices=prices), language=language))
    form = steam.requests[-1].form
    assert [form["currency"], form["amount[0]"], form["language"]] == sent
    assert form["description[0]"] == GEMS.title


def test_orders_that_are_not_created(steam: SteamServer, store: SteamStore) -> None:
    assert outcome(store.create_order, replace(ORDER, quantity=2**15)) == "bad_quantity"
    assert outcome(store.create_order, replace(ORDER, buyer="ann")) == "incident"
    steam.users[ANN].is_online = False
    assert outcome(store.create_order, ORDER) == "store_offline"
    steam.users[ANN].status = "Locked from purchasing"
    assert outcome(store.create_order, ORDER) == "cannot_buy"
    store.create_order(replace(ORDER, id="1", buyer=BOB))
    assert outcome(store.create_order, replace(ORDER, buyer=BOB)) == "order_pending"
    steam.deny("1")
    assert store.verify("1", False).state == "cancelled"
    assert list(steam.orders) == ["1"]


@pytest.mark.parametrize(
    ("codes", "creating", "charging"),
    [
        ([2, 4, 6, 9], "provider_unavailable", "provider_unavailable"),
        ([3, 1001], "incident", "incident"),
        ([12, 13, 14, 15, 16, 106], "incident", "incident"),
        ([5], "incident", "pending"),
        ([7], "store_offline", "pending"),
        ([8], "wrong_currency", "pending"),
        ([10], "cannot_buy", "cancelled"),
        ([11, 102, 103, 104], "cannot_buy", "pending"),
        ([100, 105], "no_funds", "pending"),
        ([101], "incident", "cancelled"),
        ([107], "order_pending", "pending"),
    ],
)
@pytest.mark.usefixtures("approved")
def test_error_codes(
    steam: SteamServer, store: SteamStore, codes: list[int], creating: str, charging: str
) -> None:
    for code in codes:
        steam.fail_next(Fault(failure(code)), "InitTxn")
        assert outcome(store.create_order, replace(ORDER, id="1")) == creating
        steam.fail_next(Fault(failure(code)), "FinalizeTxn")
        assert outcome(store.verify, ID, False) == charging


@pytest.mark.parametrize("after_effect", [False, True])
@pytest.mark.parametrize("reply", ["drop", 500, pytest.param("hang", marks=pytest.mark.slow)])
def test_lost_replies(steam: SteamServer, reply: Any, after_effect: bool) -> None:
    store = SteamStore(APP_ID, url=steam.url, timeout_s=1)
    steam.fail_next(Fault(reply, after_effect), "InitTxn")
    assert [outcome(store.create_order, ORDER) for _ in range(2)] == ["provider_unavailable", None]
    steam.approve(ID)
    steam.fail_next(Fault(reply, after_effect), "FinalizeTxn")
    assert [outcome(store.verify, ID, False) for _ in range(2)] == ["provider_unavailable", "paid"]
    assert len(steam.charged()) == 1


def test_an_outage_during_a_repeated_order_is_no_incident(steam: SteamServer, store: SteamStore) -> None:
    steam.one_open_order = False
    store.create_order(ORDER)
    steam.fail_next(Fault(503), "QueryTxn")
    assert outcome(store.create_order, ORDER) == "provider_unavailable"


@pytest.mark.usefixtures("approved")
def test_an_existing_order_is_not_refused(steam: SteamServer, store: SteamStore) -> None:
    for method in ("GetUserInfo", "InitTxn"):
        steam.fail_next(Fault(failure(7)), method)
        store.create_order(ORDER)
    steam.fault = lambda request: Fault(failure(2 if "QueryTxn" in request.path else 7))
    assert outcome(store.create_order, ORDER) == "store_offline"  # a failed query does not hide the cause
    assert outcome(store.verify, ID, False) == "provider_unavailable"


@pytest.mark.parametrize("code", [4, 6, 101])
@pytest.mark.usefixtures("approved")
def test_a_concurrent_attempt_has_charged(steam: SteamServer, store: SteamStore, code: int) -> None:
    steam.fail_next(Fault(failure(code), after_effect=True), "FinalizeTxn")
    assert store.verify(ID, False).state == "paid"


@pytest.mark.usefixtures("approved")
def test_an_unknown_status_is_an_incident(steam: SteamServer, store: SteamStore) -> None:
    steam.orders[ID].status = "Frozen"
    assert outcome(store.verify, ID, False) == "incident"


@pytest.mark.parametrize(
    ("status", "refund"),
    [
        ("Refunded", Refund(ID, buyer=ANN)),
        ("RefundedSuspectedFraud", Refund(ID, buyer=ANN)),
        ("RefundedFriendlyFraud", Refund(ID, buyer=ANN)),
        ("Chargedback", Refund(ID, "chargeback", buyer=ANN)),
        ("PartialRefund", Refund(ID, quantity=2, buyer=ANN)),
    ],
)
@pytest.mark.usefixtures("approved")
def test_reversals(steam: SteamServer, store: SteamStore, status: str, refund: Refund) -> None:
    paid = store.verify(ID, False)
    steam.refund(ID, refund.quantity, status)
    assert store.verify(ID, False) == replace(paid, refunded=refund.quantity or 3)
    assert all_refunds(store) == [refund]


@pytest.mark.parametrize(
    ("scale", "per_second", "report_limit"),
    [
        (200, [], 50),
        (200, [3, 0, 4, 5, 1], 50),
        (200, [2, 60, 2], 250),
        (200, [2, 3, 2, 3], 3),
        (200, [2, 60, 60], 90),
        pytest.param(1, [900, 2500, 1], 50_000, marks=pytest.mark.slow),
    ],
)
def test_pages_have_every_refund_once(
    steam: SteamServer,
    store: SteamStore,
    monkeypatch: pytest.MonkeyPatch,
    scale: int,
    per_second: list[int],
    report_limit: int,
) -> None:
    monkeypatch.setattr(module, "REPORT_SIZES", [size // scale for size in module.REPORT_SIZES])
    monkeypatch.setattr(module, "PAGE_SIZE", max(module.PAGE_SIZE // scale, 25))
    steam.report_limit = report_limit
    chance = random.Random(1)
    for second, count in enumerate(per_second):
        for index in range(count):
            order_id, status = str(chance.getrandbits(63)), "Refunded" if index % 4 else "Succeeded"
            steam.orders[order_id] = SteamOrder(order_id, ANN, NOW + second, status=status)
    expected = sorted(order.id for order in steam.orders.values() if order.status == "Refunded")
    assert sorted(refund.id for refund in all_refunds(store, NOW + len(per_second) - 1)) == expected


def test_paging_skips_store_sales_and_stops_at_the_end(steam: SteamServer, store: SteamStore) -> None:
    steam.orders = {str(n): SteamOrder(str(n), ANN, NOW + 1 + n, status="Refunded") for n in range(9)}
    steam.report_limit = 2
    assert all_refunds(store, until=NOW + 3) == [Refund("1", buyer=ANN), Refund("2", buyer=ANN)]
    steam.fail_next(Fault(failure(4)))
    assert outcome(all_refunds, store) == "provider_unavailable"


def test_only_real_paid_orders_are_sales(steam: SteamServer, store: SteamStore) -> None:
    for number, status in enumerate(("Succeeded", "Succeeded", "Refunded", "Init", "Approved", "Failed")):
        steam.orders[str(number)] = SteamOrder(str(number), ANN, NOW, status=status)
    steam.orders["9"] = SteamOrder("9", ANN, NOW, status="Succeeded", is_sandbox=True)
    assert store.list_sales(NOW, NOW, "") == ([store.verify("1", False), store.verify("2", False)], "")
    reported = steam.orders["2"].json() | {"timecreated": "1970-01-01T00:00:05Z"}
    steam.fault = lambda request: Fault(success(orders=[reported]))
    assert store.list_sales(NOW, NOW, "")[0][0].at == 5


@pytest.mark.usefixtures("approved")
def test_finding_an_order_does_not_charge(steam: SteamServer, store: SteamStore) -> None:
    for number in steam.orders[ID].ids().values():
        (order,) = store.find_order(f" {number}\n")
        assert (order.id, order.state, order.buyer) == (ID, "pending", ANN)
    assert store.find_order("5") == store.find_order("GPA.1") == steam.charged() == []


def test_the_wallets_currency(steam: SteamServer, store: SteamStore) -> None:
    steam.users[ANN].currency = "JPY"
    steam.fail_next(Fault(failure(7)))
    assert [store.wallet_currency(buyer, False) for buyer in (ANN, ANN, "ann")] == ["", "JPY", ""]


def test_the_key_and_the_app_id_work_as_pasted(steam: SteamServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STEAM_KEY", f' "{KEY}"\r\n')
    assert SteamSignIn(f"{APP_ID}\r\n", url=steam.url).subject(steam.ticket(ANN)) == ANN
