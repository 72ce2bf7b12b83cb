"""A game sells on the App Store and Google Play, over HTTP."""

import time
from collections.abc import Iterator
from typing import Any

import pytest

from connserver import Context, Object, Plugin
from connserver.parts import Product, Purchases, Store
from connserver.providers.apple import AppStore
from connserver.providers.google import GooglePlay
from connserver.testing import TestWorld
from tests.support.providers.apple import AppleServer
from tests.support.providers.google import GoogleServer
from tests.support.providers.server import Fault

pytestmark = pytest.mark.slow

STORES = {"apple": (AppleServer, AppStore), "google": (GoogleServer, GooglePlay)}
google_only = pytest.mark.parametrize("game", ["google"], indirect=True)


def shop_plugin(store: Store) -> Plugin:
    plugin = Plugin("game", "1.0")

    @plugin.kind("player")
    class Player(Object):
        ledger: str = ""

    @plugin.method("game.ledger")
    def ledger(ctx: Context, me: Player) -> list[str]:
        return me.ledger.splitlines()

    def record(ctx: Context, me: Player, purchase: dict[str, Any]) -> None:
        me.ledger += f"{purchase.get('reason', 'deliver')} {purchase['quantity']} {purchase['product']}\n"

    catalog = {"gems": Product(), "hat": Product(permanent=True)}
    Purchases(
        plugin, "shop", catalog=catalog, stores=[store], deliver=record, on_refund=record, tester_role="qa"
    )
    return plugin


class Game:
    def __init__(self, server: Any, store: Store) -> None:
        self.server, self.store = server, store.name
        # An hour early, so that advancing the game's clock does not take it past the store's.
        self.world = TestWorld([shop_plugin(store)], secrets=server.secrets, now=time.time() - 3600)
        self.ann = self.world.login("ann")

    def redeem(self, receipt: str, player: Any = None) -> str:
        reply = (player or self.ann).call("shop.redeem", store=self.store, receipt=receipt)
        return reply.get("code") or reply.get("error", "delivered")

    def ledger(self, after_s: float = 0) -> list[str]:
        self.world.advance(after_s)
        return self.ann.call("game.ledger")["result"]


@pytest.fixture(params=STORES)
def game(request: pytest.FixtureRequest) -> Iterator[Game]:
    server_class, store_class = STORES[request.param]
    with server_class() as server:
        game = Game(server, store_class(**server.options | {"sandbox_access": None}))
        yield game
        assert not game.world.incidents


def test_one_delivery_and_one_refund_despite_outages(game: Game) -> None:
    account = game.ann.call("shop.catalog", store=game.store)["account"]
    receipt = game.server.buy("gems", account=account.upper(), quantity=2)
    assert game.redeem(receipt, game.world.login("bob")) == "receipt_taken"
    game.server.fail_next(Fault(503))
    assert [game.redeem(receipt) for _ in range(3)] == [
        "provider_unavailable",
        "delivered",
        "already_redeemed",
    ]
    game.server.refund(receipt)
    game.server.fail_next(Fault("drop"))
    game.world.restart(700)
    assert game.ledger(after_s=1300) == ["deliver 2 gems", "refund 2 gems"]
    assert game.redeem(receipt) == "refunded"


def test_receipts_that_deliver_nothing(game: Game) -> None:
    refunded, test = game.server.buy("gems"), game.server.buy("gems", sandbox=True)
    game.server.refund(refunded)
    forged = game.server.buy("gems", environment="Xcode") if game.store == "apple" else "forged"
    assert list(map(game.redeem, (refunded, test, forged))) == ["refunded", "sandbox", "bad_receipt"]
    assert game.ledger() == []


def test_a_tester_can_try_a_refund(game: Game) -> None:
    receipt, tester = game.server.buy("gems", sandbox=True), game.world.login("bob", roles=["qa"])
    assert game.redeem(receipt, tester) == "delivered"
    game.server.refund(receipt)
    game.world.advance(601)
    assert tester.call("game.ledger")["result"] == ["deliver 1 gems", "refund 1 gems"]


def test_another_receipt_for_the_same_purchase(game: Game) -> None:
    receipt = game.server.buy("hat")
    copy = game.server.restore(receipt) if game.store == "apple" else receipt.upper()
    assert [game.redeem(copy), game.redeem(receipt)] == ["delivered", "already_redeemed"]
    bob = game.world.login("bob")
    assert game.redeem(receipt, bob) == "delivered" and not bob.call("game.ledger")["result"]
    game.server.refund(receipt)
    assert game.ledger(after_s=601) == ["deliver 1 hat", "refund 1 hat"]


@google_only
def test_a_pending_purchase_is_delivered_once_under_its_final_id(game: Game) -> None:
    receipt = game.server.buy("gems", quantity=5, pending=True)
    assert game.redeem(receipt) == game.redeem(receipt.upper()) == "pending"
    game.server.pay(receipt)
    assert game.ledger(after_s=11) == ["deliver 5 gems"]
    assert game.server.acknowledged == {receipt: "consume"}
    game.server.refund(receipt, 2)
    game.world.advance(601)
    game.server.charge_back(receipt)
    assert game.ledger(after_s=601) == ["deliver 5 gems", "refund 2 gems", "chargeback 3 gems"]


@google_only
def test_a_paid_purchase_keeps_its_record_and_survives_a_lost_acknowledgement(game: Game) -> None:
    receipt = game.server.buy("hat", pending=True)
    assert game.redeem(receipt) == "pending"
    game.server.pay(receipt)
    game.server.fail_next(Fault("drop", after_effect=True), ":acknowledge")
    assert game.redeem(receipt) == "delivered"
    assert game.ledger(after_s=60) == ["deliver 1 hat"]
    (record,) = game.world.all("shop-purchase").values()
    assert record["is_acknowledged"] and record["order_number"] == game.server.purchases[receipt]["orderId"]
    assert game.server.acknowledged == {receipt: "acknowledge"}
