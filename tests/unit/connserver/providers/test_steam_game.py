"""A game with `Accounts` and `Purchases` that talks to a local Steam over HTTP."""

from collections.abc import Iterator
from typing import Any

import pytest

from connserver import Context, Object, Plugin
from connserver.parts import Accounts, Product, Purchases
from connserver.providers.steam import SteamSignIn, SteamStore
from connserver.testing import Client, TestWorld
from tests.support.accounts import DAY_S, ask, open_as, outcome, stored_bytes
from tests.support.providers.server import Fault
from tests.support.providers.steam import APP_ID, KEY, SteamServer

ANN = "76561197972751825"
GEMS = Product(goods={"gems": 100}, title="100 gems", prices={"USD": 199}, ids={"steam": 1})


@pytest.fixture
def steam() -> Iterator[SteamServer]:
    with SteamServer() as server:
        yield server


@pytest.fixture
def world(steam: SteamServer) -> TestWorld:
    plugin = Plugin("game", "1.0")

    @plugin.kind("player")
    class Player(Object):
        gems: int = 0
        last_refund: str = ""

    @plugin.method("game.gems")
    def gems(ctx: Context, me: Player) -> int:
        return me.gems

    def deliver(ctx: Context, me: Player, purchase: dict[str, Any]) -> None:
        me.gems += purchase["goods"]["gems"] * purchase["quantity"]

    def take_back(ctx: Context, me: Player, purchase: dict[str, Any]) -> None:
        me.gems -= purchase["goods"]["gems"] * purchase["quantity"]
        me.last_refund = purchase["reason"]

    accounts = Accounts(plugin, "account", providers=[SteamSignIn(APP_ID, url=steam.url)])
    Purchases(
        plugin,
        "shop",
        catalog={"gems": GEMS},
        stores=[SteamStore(APP_ID, url=steam.url)],
        deliver=deliver,
        on_refund=take_back,
        buyer=accounts.subject,
    )
    world = TestWorld([plugin], secrets={"STEAM_KEY": KEY})
    steam.clock = lambda: world.now
    return world


@pytest.fixture
def ann(world: TestWorld, steam: SteamServer) -> Iterator[Client]:
    client = open_as(world, "ann")
    assert connect(world, client, steam.ticket(ANN)) == client.user
    yield client
    world.check()


def connect(world: TestWorld, client: Client, ticket: str) -> str:
    return outcome(ask(world, client, "connect", provider="steam", token=ticket))


def order(client: Client, quantity: int = 1) -> str:
    reply = client.call("shop.order", store="steam", product="gems", quantity=quantity)
    return reply.get("receipt") or outcome(reply)


def redeem(client: Client, receipt: str) -> str:
    return outcome(client.call("shop.redeem", store="steam", receipt=receipt))


def test_another_device_gets_the_same_player(world: TestWorld, steam: SteamServer, ann: Client) -> None:
    deck, ticket = open_as(world, "deck"), steam.ticket(ANN)
    assert connect(world, deck, steam.ticket(ANN, identity="forum")) == "bad_token"
    steam.fail_next(Fault(503))
    assert open_as(world, "ann").oid == ann.oid
    assert [connect(world, deck, ticket) for _ in range(2)] == ["provider_unavailable", ann.user]
    assert ticket.encode() not in stored_bytes(world)


def test_a_wrong_key_is_an_incident_without_the_key(world: TestWorld, steam: SteamServer) -> None:
    ann = open_as(world, "ann")
    world.secrets["STEAM_KEY"] = wrong = KEY[::-1]
    reply = ask(world, ann, "connect", provider="steam", token=steam.ticket(ANN))
    assert "cs-cluster secret set STEAM_KEY" in str((reply, world.incidents))
    assert wrong not in str((reply, world.incidents, world.logged))
    world.secrets["STEAM_KEY"] = KEY
    assert connect(world, ann, steam.ticket(ANN)) == ann.user


def test_only_an_approved_order_is_delivered(world: TestWorld, steam: SteamServer, ann: Client) -> None:
    steam.deny(denied := order(ann))
    receipt, bob = order(ann, 2), open_as(world, "bob")
    assert [redeem(ann, denied), redeem(ann, receipt), order(ann)] == [
        "cancelled",
        "pending",
        "order_pending",
    ]
    steam.approve(receipt)
    assert [order(bob), redeem(bob, receipt)] == ["not_linked", "unknown_receipt"]
    assert [redeem(ann, receipt), redeem(ann, receipt)] == ["ok", "already_redeemed"]
    assert world.fields(ann)["gems"] == 200
    assert [charge.amount for charge in steam.charged(ANN)] == [398]


def test_delivers_without_the_client_after_lost_replies(
    world: TestWorld, steam: SteamServer, ann: Client
) -> None:
    for method in ("InitTxn", "FinalizeTxn"):
        steam.fail_next(Fault("drop", after_effect=True), method)
    assert order(ann) == "provider_unavailable"
    steam.approve(*steam.orders)  # which is cancelled, and must not be charged
    steam.approve(order(ann))
    world.advance(60)
    assert (world.fields(ann)["gems"], len(steam.charged())) == (100, 1)


@pytest.mark.slow
def test_a_crash_at_any_step_delivers_once(world: TestWorld, steam: SteamServer, ann: Client) -> None:
    def buy() -> None:
        steam.orders.clear()
        steam.approve(receipt := order(ann))
        redeem(ann, receipt)

    for step in world.steps_of(buy, gateway=True):
        world.advance(60)
        assert (world.fields(ann)["gems"], len(steam.charged()), len(steam.orders)) == (100, 1, 1), step


@pytest.mark.slow
def test_refunds_arrive_once_even_after_downtime(world: TestWorld, steam: SteamServer, ann: Client) -> None:
    steam.approve(receipt := order(ann, 3))
    redeem(ann, receipt)
    steam.refund(receipt, units=1)
    world.advance(1300)
    assert world.fields(ann) == {"gems": 200, "last_refund": "refund"}
    steam.charge_back(receipt)
    steam.fail_next(Fault(503), "GetReport")
    world.restart(40 * DAY_S)
    world.advance(1300)
    assert world.fields(ann) == {"gems": 0, "last_refund": "chargeback"}
