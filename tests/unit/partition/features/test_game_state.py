"""Game-wide state: what handlers and clients see, also while groups fail, split and reload."""

from dataclasses import dataclass, field
from typing import Any

import msgpack
import pytest

from connserver import GameState, Object, Plugin, shared, transient
from connserver.errors import ClientError, PluginLoadError
from connserver.limits import GAME_STATE_BYTES, GAME_STATE_DELAY_S, STALLED_LOAN_S
from connserver.testing import TestWorld
from connserver.world import Avatar, TileMap, World, WorldState
from partition.features import state_events
from partition.features.states import RETRY_S
from partition.loading.assembly import assemble

LIVE = "live:live"


@dataclass
class Sale:
    items: list[list[str]] = field(default_factory=list)
    extra: Any = None


def shop(*, schema=1, shares_cost=False, on_start=lambda ctx, cls: None):
    plugin = Plugin("game", "1")

    @plugin.state("live", schema=schema)
    class Live(GameState):
        price: int = shared(1)
        news: list[str] = shared([])
        cost: int = shared(3) if shares_cost else 3
        sale: Sale = Sale()

        def on_start(self, ctx):
            on_start(ctx, Live)
            self.price += 9

        def announce(self, ctx, text: str):
            self.news.append(text)

    if schema == 2:
        plugin.migrate("live", to=2)(lambda fields: {**fields, "price": fields["price"] * 100})
        plugin.migrate("live", to=1, down=True)(lambda fields: {**fields, "price": fields["price"] // 100})

    @plugin.method("shop.price")
    def price(ctx, me):
        return ctx.state(Live).price

    @plugin.method("shop.announce")
    def announce(ctx, me, text: str):
        return ctx.call(ctx.state(Live).ref, Live.announce, text=text)

    @plugin.method("shop.borrow")
    def borrow(ctx, me, text: str):
        return ctx.call(me, write, live=ctx.state(Live), text=text)

    @plugin.internal
    def write(ctx, me, live: Live, text: str):
        live.announce(ctx, text)

    @plugin.method("shop.tamper")
    def tamper(ctx, me, assign: bool = False):
        live = ctx.state(Live)
        live.news.append("fake")
        live.sale.items[0].clear()
        live.sale.extra.clear()
        if assign:
            live.price = 0
        return [live.news, live.sale]

    return plugin


def stateless():
    """An earlier version of `shop`, in which `live` is an ordinary kind."""
    plugin = Plugin("game", "1")

    @plugin.kind("live")
    class Live(Object):
        price: int = 1

    @plugin.internal(create=True)
    def store(ctx, me: Live, price: int):
        me.price = price

    @plugin.method("shop.set")
    def set_price(ctx, me, price: int):
        return ctx.call(ctx.objects.named(Live, "live"), store, price=price)

    return plugin


def play(plugin, **options):
    """Return a cluster and its clients. The first is outside the state's group, and the last inside."""
    world = TestWorld([plugin], **options)
    clients = [world.login(f"p{number}") for number in range(12)]
    return world, sorted(clients, key=lambda client: client.group == world.group_of(LIVE))


def prices(clients):
    """What the clients have received, and what handlers read in their groups."""
    received = {client.game_state("live")["price"] for client in clients}
    return received | {client.call("shop.price")["result"] for client in clients}


def switch(world, plugin, *groups):
    for number in groups:
        world._cluster.groups[number].use(assemble([plugin]))
    world._cluster.settle()


def test_clients_get_the_shared_fields_and_then_only_their_changes():
    world, clients = play(shop())
    event = {"msg": "session.state", "state": "live"}
    world.put(LIVE, cost=4)
    world.put(LIVE, price=7)
    for client in clients:
        assert client.events() == [
            {**event, "set": {"price": 10, "news": []}, "all": True},
            {**event, "set": {"price": 7}},
        ]
    assert prices(clients) == {7}
    world.check()


@pytest.mark.parametrize("gateway", [False, True])
@pytest.mark.parametrize("name", ["shop.announce", "shop.borrow"])
def test_a_change_reaches_each_client_once_despite_a_crash(name, gateway):
    world, clients = play(shop())
    news = [f"old news {number}" for number in range(20)]  # long enough for a splice
    world.put(LIVE, news=news)
    for step in world.steps_of(lambda: clients[0].call(name, text="sale"), gateway=gateway):
        assert all(client.game_state("live")["news"] == [*news, "sale"] for client in clients), step
    world.check()


def test_it_follows_splits_resumes_and_restarts():
    world, clients = play(shop())
    world.put(LIVE, price=7)
    with world.hold():
        world._cluster.split(clients[0].group)
        assert prices(clients) == {7}
    world._cluster.split(world.group_of(LIVE))
    world.drop(clients[0])
    world.put(LIVE, price=6)
    world.resume(clients[0])
    assert prices(clients) == {6} and len({client.group for client in clients}) == 4
    with world.hold():
        world.restart(1)
        assert prices([*clients, world.login("ann")]) == {6}
    world.check()


def test_a_change_costs_the_same_with_offline_players(monkeypatch):
    def cost():
        turns, commit = [], world._cluster._commit
        with monkeypatch.context() as patch:
            patch.setattr(world._cluster, "_commit", lambda *each: turns.append(each[1]) or commit(*each))
            world.put(LIVE, price=world.fields(LIVE)["price"] + 1)
        outputs = [len(targets) for turn in turns for batch in turn.outputs for targets in batch.targets]
        return sum(len(turn.entry.images) for turn in turns if turn.entry), outputs

    world, clients = play(shop())
    images, outputs = cost()
    assert len(outputs) == 2 and sum(outputs) == len(clients)
    for number in range(100):
        world.drop(world.login(f"offline{number}"))
    assert cost() == (images, outputs)


@pytest.fixture
def crowded(monkeypatch):
    """A game with so many clients that its next changes are merged. Its news are long enough for splices."""
    monkeypatch.setattr(state_events, "GAME_STATE_EVENTS_PER_S", 1)
    plugin = shop()

    @plugin.state("doors")
    class Doors(GameState):
        is_open: bool = shared(True)

    world, clients = play(plugin)
    for price in (1, 2, 3):
        world.put(LIVE, price=price, news=[f"old news {number}" for number in range(20)])
    assert prices(clients) == {3}
    for client in clients:
        client.events()
    return world, clients


def are_current(world, clients):
    shared_fields = {name: world.fields(LIVE)[name] for name in ("price", "news")}
    return all(client.game_state("live") == shared_fields for client in clients)


def test_frequent_changes_are_merged_for_clients_but_not_for_handlers(crowded):
    world, clients = crowded
    for price in range(4, 20):
        world.put(LIVE, price=price)
        assert clients[0].call("shop.price")["result"] == price
    world.advance(GAME_STATE_DELAY_S)
    for client in clients:
        assert client.events() == [{"msg": "session.state", "state": "live", "set": {"price": 19}}]


def test_a_busy_state_does_not_delay_another(crowded):
    world, clients = crowded
    world.put(LIVE, price=4)
    world.put("doors:doors", is_open=False)
    assert not any(client.game_state("doors")["is_open"] for client in clients)


@pytest.mark.parametrize("name", ["shop.announce", "shop.borrow"])
@pytest.mark.parametrize("is_reverted", [False, True])
def test_authors_and_newcomers_see_a_merged_change_at_once(crowded, name, is_reverted):
    world, clients = crowded
    news = world.fields(LIVE)["news"]
    for author in (clients[0], clients[-1]):
        author.call(name, text="sale")
        assert are_current(world, [author])
    newcomer = world.login("ann")
    assert are_current(world, [newcomer]) and not clients[1].events()
    if is_reverted:
        world.put(LIVE, news=news)
    world.advance(GAME_STATE_DELAY_S)
    assert are_current(world, [*clients, newcomer])


@pytest.mark.parametrize("event", ["failover", "split", "reload"])
def test_merged_changes_survive(crowded, event):
    world, clients = crowded
    clients[0].call("shop.announce", text="sale")
    if event == "failover":
        world._cluster._crash(clients[0].group, [])
    elif event == "split":
        world._cluster.split(clients[0].group)
    else:
        switch(world, shop(), 0, 1)
    world.advance(GAME_STATE_DELAY_S)
    assert are_current(world, clients)
    world.check()


@pytest.mark.filterwarnings("ignore:Released clients", "ignore:kind live. .* is no longer declared")
def test_clients_follow_reloads_and_rollbacks():
    world, clients = play(stateless())
    for plugin, expected in [
        (shop(), {"price": 10, "news": []}),
        (shop(schema=2, shares_cost=True), {"price": 1000, "news": [], "cost": 3}),
        (shop(), {"price": 10, "news": []}),
        (stateless(), {}),
    ]:
        world.drop(clients[1])
        world.use([plugin], allow_harm=True)
        world.resume(clients[1])
        world.put(LIVE, price=world.fields(LIVE)["price"])
        assert all(client.game_state("live") == expected for client in clients)
    world.check()


def test_a_new_primary_finishes_a_reload_for_its_clients():
    world, clients = play(shop())
    cluster = world._cluster
    cluster._deploy(assemble([shop(shares_cost=True)]))
    cluster._crash(clients[0].group, [])
    cluster.settle()
    assert clients[0].game_state("live")["cost"] == 3


@pytest.mark.parametrize("former", [stateless, shop])
def test_handlers_wait_for_the_first_replica_instead_of_reading_other_values(former):
    world, clients = play(former())
    switch(world, stateless(), 0, 1)
    clients[0].call("shop.set", price=7)
    with world.hold():
        switch(world, shop(), 0, 1)
        overdue = clients[0].start("shop.price")
        world.advance(STALLED_LOAN_S + 1)
        assert overdue()["code"] == "busy" and "the state live has not arrived" in overdue()["reason"]
        switch(world, shop(), 0, 1)
        waiting = clients[0].start("shop.price")
    assert waiting()["result"] == 7 and prices(clients) == {7}
    world.check()


@pytest.mark.parametrize("stored", [None, 7])
def test_a_canary_can_introduce_a_state_of_another_group(stored):
    world, clients = play(stateless())
    if stored:
        clients[0].call("shop.set", price=stored)
    switch(world, shop(), clients[0].group)
    assert prices(clients[:1]) == {stored or 1}
    switch(world, shop(), clients[-1].group)
    assert prices(clients) == {stored or 10}
    world.check()


def test_a_group_keeps_a_readable_value_through_a_failover_during_a_canary():
    world, clients = play(shop())
    switch(world, shop(schema=2), clients[-1].group)
    world.put(LIVE, price=700)
    world._cluster._crash(clients[0].group, [])
    assert prices(clients[:1]) == {10}
    switch(world, shop(schema=2), clients[0].group)
    assert prices(clients) == {700}
    world.check()


def test_a_failing_start_leaves_the_defaults_until_it_succeeds():
    divisors = [0]
    world, clients = play(shop(on_start=lambda ctx, cls: 1 / divisors[-1]))
    assert world.incidents and prices(clients) == {1}
    divisors.append(1)
    world.advance(RETRY_S + 0.1)
    assert prices(clients) == {10}


def test_on_start_does_not_wait_for_its_own_state():
    _, clients = play(shop(on_start=lambda ctx, cls: ctx.state(cls)))
    assert prices(clients) == {10}


def test_handlers_cannot_change_the_copy_at_any_depth():
    world, (ann, *_) = play(shop())
    sale = {"items": [["hat"]], "extra": {"a": 1}}
    world.put(LIVE, sale=sale)
    assert ann.call("shop.tamper")["result"] == [[], sale]
    incident = ann.call("shop.tamper", assign=True)["incident"]
    assert "ctx.call(ctx.state(Live), Live.method)" in world.incidents[incident]


def test_its_size_is_limited():
    world = TestWorld([shop()])
    world.put(LIVE, news=["x" * (GAME_STATE_BYTES - 100)])
    with pytest.raises(ClientError, match=f"at most {GAME_STATE_BYTES}"):
        world.put(LIVE, news=["x" * GAME_STATE_BYTES])


def test_a_renamed_state_keeps_its_values_and_its_name_for_clients():
    def version(name):
        plugin = Plugin("game", "1")

        @plugin.state(name)
        class Live(GameState):
            price: int = shared(1)

        return plugin

    world, clients = play(version("live"))
    world.put(LIVE, price=7)
    renamed = version("shop")
    renamed.migrate(kinds={"live": "shop"})
    world.use([renamed])
    assert world.fields("shop:live") == clients[0].game_state("live") == {"price": 7}


def with_worlds(plugin):
    @plugin.kind("sky")
    class Sky(WorldState):
        day: int = shared(0)

    for name in ("live", "moon"):
        world = World(plugin, name, TileMap.empty(8, 8), state=Sky)
        world.avatar(f"{name}-hero")(type("Hero", (Avatar,), {}))
    return plugin


def test_worlds_keep_their_own_states_beside_it():
    world, clients = play(with_worlds(shop()))
    world.put("sky:live", day=5)
    assert [clients[0].world(name).state for name in ("live", "moon")] == [{"day": 5}, {"day": 0}]
    assert prices(clients) == {10}


def test_the_states_of_worlds_keep_their_stored_form():
    world = TestWorld([with_worlds(Plugin("game", "1"))])
    (image,) = world._cluster.groups[0].store.images("cs.world.states")
    stored = msgpack.unpackb(image.data)
    assert list(stored) == ["replicas"]
    assert list(stored["replicas"]["moon"]) == ["world", "oid", "version", "schema", "data"]
    assert not world.login("ann").events()


@pytest.mark.parametrize(
    ("base", "body", "message"),
    [
        (Object, {"price": 0}, r"write class Live\(GameState\)"),
        (GameState, {}, "'price' needs a default"),
        (GameState, {"price": transient(0)}, "cannot be transient"),
        (GameState, {"price": shared(0, roles=["staff"])}, "gets all of its shared fields"),
    ],
)
def test_a_class_that_cannot_work_is_refused(base, body, message):
    plugin = Plugin("game", "1")
    with pytest.raises(PluginLoadError, match=message):
        plugin.state("live")(type("Live", (base,), {"__annotations__": {"price": int}, **body}))
        assemble([plugin])


def test_other_mistakes_name_their_remedy():
    with pytest.raises(PluginLoadError, match="needs a name"):
        Plugin("game", "1").state(GameState)
    world = TestWorld([shop(on_start=lambda ctx, cls: ctx.state("live"))])
    assert "needs a class with @plugin.state, not 'live'" in world.incidents.popitem()[1]
