"""Which calls queue behind one that is retried or parked. The simulator adds loans, crashes and splits."""

from collections import Counter
from itertools import count as count_from

import pytest

from connserver import Context, Object, Plugin, Ref, Reply, Result
from connserver.parts import Profiles
from connserver.protocol.ids import named_id, partition_of
from connserver.testing import TestWorld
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


@plugin.kind("purse")
class Purse(Object):
    gold: int = 0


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


@plugin.method("game.ask")
def ask(ctx: Context, me: Player, number: int) -> Reply:
    return ctx.call(ctx.objects.named(Stall, "s"), offer, number=number)


@plugin.internal
def note(ctx: Context, me: Player, result: Result) -> None:
    me.gold += result.ok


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


@plugin.internal
def peek(ctx: Context, me: Player, purse: Ref[Purse], number: int) -> None:
    """Uses the player's purse, without borrowing it."""
    ctx.objects.get(purse).gold += 1
    attempt(number)


@plugin.internal
def count(ctx: Context, me: Player, number: int) -> None:
    attempt(number)


@plugin.internal(create=True)
def fill(ctx: Context, me: Purse, number: int) -> None:
    pass


@plugin.internal
def rob(ctx: Context, me: Player, purse: Purse, number: int) -> None:
    purse.gold -= 1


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


def park(world, client, method, number, **arguments):
    call(client, method, number, timeouts=1_000, **arguments)
    world.advance(8)


def release(world, how):
    TIMEOUTS.clear()
    if how == "reload":
        world.use([plugin])
    else:
        oid = int(world.parked[0].call, 16)
        (group,) = (each for each in world._cluster.groups if oid in each.retries.entries)
        if how == "retry":
            group.retry_call(oid)
        else:
            group.abandon_call(oid, world.now)


@pytest.mark.parametrize("how", ["reload", "retry", "remove"])
@pytest.mark.parametrize("event", ["nothing", "restart", "split", "restore"])
def test_calls_wait_behind_a_parked_one_until_it_is_released(world, event, how):
    ann = world.login("ann")
    park(world, ann, offer, 1)
    call(ann, offer, 2)
    call(ann, offer, 3, then=note)
    call(world.login("bob"), offer, 4)
    if event == "restart":
        world.restart(1)
    elif event == "split":
        world._cluster.split(0)
        world._cluster.split(1)
    elif event == "restore":
        world.restore(world.backup())
    assert done_after(world, 60) == [4]
    assert [row.waiting for row in world.parked] == [2]
    release(world, how)
    assert done_after(world, 1) == ([4, 2, 3] if how == "remove" else [4, 1, 2, 3])
    assert world.fields(ann)["gold"] == 1


@pytest.mark.parametrize("group", [0, 1])
@pytest.mark.parametrize("how", ["reload", "retry"])
def test_a_parked_transaction_keeps_its_place_while_it_borrows_again(world, group, how):
    ann = login_in(world, group, "ann")
    park(world, ann, sell, 1, buyer=ann.oid)
    call(ann, offer, 2)
    release(world, how)
    assert done_after(world, 1) == [1, 2]


def test_a_transaction_that_ends_elsewhere_loses_its_place(world):
    ann = world.login("ann")
    for group in (0, 1):
        guest = login_in(world, group, f"guest{group}")
        park(world, ann, sell, 10 + group, buyer=guest.oid)
        call(ann, offer, group)
        SCRIPT[:] = [lambda ctx, guest=guest: ctx.objects.delete(ctx.objects.get(guest.oid))]
        guest.call("game.run")
        release(world, "reload")
        world.advance(31)
    assert DONE == [0, 1] and len(world.discarded) == 2


def test_a_call_keeps_its_place_while_another_object_is_lent(world):
    ann, bob = login_in(world, 0, "ann"), login_in(world, 1, "bob")
    names = (f"p{number}" for number in count_from())
    name = next(name for name in names if partition_of(named_id("purse", name)) == int(ann.oid, 16) >> 48)
    purse = Ref(named_id("purse", name), name)
    call(ann, fill, 0, to=purse)
    with world.hold(1):
        call(ann, rob, 0, to=bob.oid, purse=purse)
        call(ann, peek, 1, to=ann.oid, purse=purse)
        call(ann, count, 2, to=ann.oid)
        assert 2 not in DONE
    assert done_after(world, 1) == [1, 1, 2], "the first attempt is rolled back"


def test_a_request_is_refused_instead_of_waiting_behind_a_parked_call(world):
    ann = world.login("ann")
    call(ann, offer, 1, timeouts=5)
    early = ann.start("game.ask", number=2)
    world.advance(8)
    assert early()["code"] == ann.call("game.ask", number=3)["code"] == "backlog"
    assert world.login("bob").call("game.ask", number=4)["status"] == 0
    release(world, "reload")
    assert done_after(world, 1) == [4, 1] and not world.discarded


def test_a_series_of_endless_loops_runs_in_order_after_a_fix(world):
    ann = world.login("ann")
    for number in range(50):
        call(ann, offer, number, timeouts=100)
    call(ann, sell, 50, buyer=ann.oid)
    assert done_after(world, 60) == [] and 50 * 100 - TIMEOUTS.total() == 5
    release(world, "reload")
    assert done_after(world, 1) == list(range(51))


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


@pytest.mark.parametrize("x", [100, 400])
def test_a_parked_call_follows_an_entity(world, x):
    ann, cart = world.login("ann"), world.spawn(Cart, at=(1.5, 0.5))
    park(world, ann, Cart.load, 1, to=cart)
    world.place(cart, at=(x + 0.5, 0.5))
    call(ann, Cart.load, 2, to=cart)
    assert done_after(world, 8) == []
    release(world, "reload")
    assert done_after(world, 1) == [1, 2]


def test_an_entity_is_the_same_sender_wherever_it_is(world):
    ann, cart = world.login("ann"), world.spawn(Cart, at=(1.5, 0.5))
    call(ann, Cart.report, 1, timeouts=3, to=cart)
    world.place(cart, at=(400.5, 0.5))
    call(ann, Cart.report, 2, to=cart)
    assert done_after(world, 5) == [1, 2]


def test_queued_calls_neither_refuse_their_sender_nor_overtake_at_the_limit(world, monkeypatch):
    monkeypatch.setattr(backlog, "PARKED_REFUSAL_BYTES", 1_000)
    monkeypatch.setattr(backlog, "PARKED_BYTES_PER_USER", 1_500)
    ann = world.login("ann")
    for number in range(4):
        call(ann, offer, number, timeouts=not number)
    assert done_after(world, 1) == [0, 1, 2]
    release(world, "reload")
    assert done_after(world, 1) == [0, 1, 2, 3]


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


def test_a_parked_call_does_not_refuse_the_request_of_a_part():
    game = Plugin("game", "1")
    Profiles(game, "profile", unique=True)

    @game.internal
    def crash(ctx: Context, me: Object) -> None:
        raise KeyError

    @game.method("game.crash")
    def start(ctx: Context, me: Object) -> None:
        ctx.call(me, crash)

    world = TestWorld([game])
    ann = world.login("ann")
    ann.call("game.crash")
    assert world.parked
    assert ann.call("profile.set", name="Annabel")["status"] == 0
