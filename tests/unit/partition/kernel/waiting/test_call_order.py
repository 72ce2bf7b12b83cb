"""Which calls queue behind one that is retried. The simulator adds loans, crashes and splits."""

from collections import Counter

import pytest

from connserver import Context, Object, Plugin
from connserver.world import Avatar, Entity, TileMap, World
from partition.kernel.handlers.deadline import HandlerTimeout
from partition.kernel.waiting import backlog
from tests.support.assembled import assembled_world
from tests.unit.partition.features.transactions.market import login_in

plugin, SCRIPT, TIMEOUTS, DONE = Plugin("game", "1"), [], Counter(), []
land = World(plugin, "land", TileMap.from_text("@" + "." * 511, objects={"@": "start"}))


def attempt(number):
    if TIMEOUTS[number]:
        TIMEOUTS[number] -= 1
        raise HandlerTimeout
    DONE.append(number)


@plugin.kind("player")
class Player(Object):
    gold: int = 0


@plugin.kind("stall", reuse_names=True)
class Stall(Object):
    pass


@land.avatar("hero")
class Hero(Avatar):
    pass


@land.entity("cart")
class Cart(Entity):
    def load(self, ctx: Context, number: int) -> None:
        attempt(number)

    def depart(self, ctx: Context, number: int) -> None:
        self.walk_to(self.position[0] + 1, 0.5)

    def on_arrive(self, ctx: Context) -> None:
        raise KeyError

    def report(self, ctx: Context, number: int) -> None:
        ctx.call(ctx.objects.named(Stall, "s"), offer, number=number)
        if number == 2:
            self.remove()


@plugin.method("game.run")
def run(ctx: Context, me: Player) -> None:
    SCRIPT[-1](ctx)


@plugin.internal(create=True)
def offer(ctx: Context, me: Stall, number: int) -> None:
    attempt(number)


@plugin.internal(create=True)
def close(ctx: Context, me: Stall, number: int) -> None:
    ctx.objects.delete(me)
    attempt(number)


@plugin.internal(create=True)
def sell(ctx: Context, me: Stall, buyer: Player, number: int) -> None:
    buyer.gold -= 1
    attempt(number)


@plugin.internal
def deposit(ctx: Context, me: Stall, donor: Player, number: int) -> None:
    attempt(number)


@pytest.fixture
def world():
    TIMEOUTS.clear()
    DONE.clear()
    world = assembled_world([plugin], 2)
    yield world
    world.incidents.clear()
    world.check()


def call(client, method, number, *, timeouts=0, to=None, **arguments):
    TIMEOUTS[number] = timeouts
    SCRIPT[:] = [
        lambda ctx: ctx.call(to or ctx.objects.named(Stall, "s"), method, number=number, **arguments)
    ]
    assert client.call("game.run")["status"] == 0


def done_after(world, seconds):
    world.advance(seconds)
    return DONE


def test_only_the_same_sender_waits(world):
    ann = world.login("ann")
    call(ann, offer, 1, timeouts=4)
    call(ann, close, 2)
    call(ann, offer, 3)
    call(world.login("bob"), offer, 4)
    assert done_after(world, 1) == [4]
    assert done_after(world, 5) == [4, 1, 2, 3] and world.all(Stall) and not world.discarded


def test_a_parked_call_is_overtaken(world):
    ann = world.login("ann")
    call(ann, offer, 1, timeouts=5)
    call(ann, offer, 2)
    assert done_after(world, 8) == [2] and len(world.parked) == 1


def test_an_endless_loop_soon_makes_way_however_many_call_it(world):
    players = [world.login(f"p{number}") for number in range(30)]
    for number, player in enumerate(players):
        call(player, offer, number, timeouts=5)
    call(players[-1], offer, 100)
    call(players[-1], sell, 101, buyer=players[0].oid)
    assert done_after(world, 10) == [100, 101]


def test_a_series_of_endless_loops_makes_way_and_runs_in_order_after_a_fix(world):
    ann = world.login("ann")
    for number in range(50):
        call(ann, offer, number, timeouts=100)
    call(ann, sell, 50, buyer=ann.oid)
    assert done_after(world, 8) == [50] and 50 * 100 - TIMEOUTS.total() < 20
    for number in range(51, 60):
        call(ann, sell, number, buyer=ann.oid)
        assert DONE[-1] == number
        world.advance(1)
    TIMEOUTS.clear()
    world.use([plugin])
    assert done_after(world, 1)[10:] == list(range(50))


def test_a_strangers_parked_call_costs_nobody_their_order(world):
    call(world.login("eve"), offer, 0, timeouts=5)
    world.advance(6)
    call(ann := world.login("ann"), offer, 1, timeouts=3)
    call(ann, close, 2)
    assert done_after(world, 6) == [1, 2]


def test_a_transaction_waits_for_the_call_that_creates_its_target(world):
    call(ann := world.login("ann"), offer, 1, timeouts=1)
    call(ann, deposit, 2, donor=ann.oid)
    assert done_after(world, 1) == [1, 2]


@pytest.mark.parametrize("group", [0, 1])
def test_transactions_queue_without_their_loans(world, group):
    ann = login_in(world, group, "ann")
    for number, timeouts in enumerate([2, 0, 1, 0]):
        call(ann, sell, number, timeouts=timeouts, buyer=ann.oid)
    assert done_after(world, 6) == [0, 1, 2, 3] and world.fields(ann)["gold"] == -4


@pytest.mark.parametrize("x", [100, 200, 300, 400])
def test_the_queue_follows_an_entity(world, x):
    ann, cart = world.login("ann"), world.spawn(Cart, at=(1.5, 0.5))
    call(ann, Cart.load, 1, timeouts=2, to=cart)
    call(ann, Cart.load, 2, to=cart)
    world.place(cart, at=(x + 0.5, 0.5))
    call(ann, Cart.load, 3, to=cart)
    assert done_after(world, 5) == [1, 2, 3]


def test_an_entity_is_the_same_sender_wherever_it_is(world):
    ann, cart = world.login("ann"), world.spawn(Cart, at=(1.5, 0.5))
    call(ann, Cart.report, 1, timeouts=3, to=cart)
    world.place(cart, at=(400.5, 0.5))
    call(ann, Cart.report, 2, to=cart)
    assert done_after(world, 5) == [1, 2]


def test_queued_calls_neither_refuse_their_sender_nor_get_lost_at_the_limit(world, monkeypatch):
    monkeypatch.setattr(backlog, "PARKED_REFUSAL_BYTES", 1_000)
    monkeypatch.setattr(backlog, "PARKED_BYTES_PER_USER", 1_500)
    ann = world.login("ann")
    for number in range(4):
        call(ann, offer, number, timeouts=not number)
    assert done_after(world, 1) == [3, 0, 1, 2]


def test_a_player_who_queues_too_much_is_refused(world, monkeypatch):
    monkeypatch.setattr(backlog, "QUEUED_REFUSAL_BYTES", 1_000)
    call(ann := world.login("ann"), offer, 0, timeouts=1)
    assert [ann.call("game.run").get("code") for _ in range(4)][::3] == [None, "backlog"]


@pytest.mark.parametrize("x", [100, 200, 300, 400])
def test_the_parked_arrival_of_a_removed_entity_is_listed(world, x):
    ann, cart = world.login("ann"), world.spawn(Cart, at=(1.5, 0.5))
    world.place(cart, at=(100.5, 0.5))
    call(ann, Cart.depart, 1, to=cart)
    world.advance(3)
    world.place(cart, at=(x + 0.5, 0.5))
    call(ann, Cart.report, 2, to=cart)
    if x != 100:  # a former zone may learn of the removal only with the next attempt
        world.use([plugin])
    world.advance(1)
    assert [row.method for row in world.discarded] == ["game.cart._cs_arrive"] and not world.parked
